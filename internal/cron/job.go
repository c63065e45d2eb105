package cron

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"strings"
	"time"
	_ "time/tzdata" // where the machine has no zones
)

// Job is one command that runs by the clock.
type Job struct {
	Name     string // for people
	Named    bool   // by the ini; else it comes from the command
	Command  string
	Legion   string // runs where this legion's lord is, once in the whole cluster; empty: on every node
	Schedule Schedule
	Zone     *time.Location
	Jitter   time.Duration // begins up to this much later, each node and time by itself
	Unique   bool          // does not begin while it runs
	RunOnce  bool          // a time that was missed is made up for, the latest of them
	Limit    time.Duration // after which it is ended; 0: never
	Where    string        // file:line, for messages
}

// Check says what is wrong with a job as a whole.
func (j Job) Check() error {
	if j.Jitter == 0 {
		return nil
	}
	// The times of a year show how near to each other they can be, and a hundred of them nearly always do.
	at := j.Schedule.Next(time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC), time.UTC)
	for range 100 {
		next := j.Schedule.Next(at, time.UTC)
		if next.IsZero() {
			return nil
		}
		if apart := next.Sub(at); apart <= j.Jitter {
			return fmt.Errorf("jitter=%v leads into the next run: they are %v apart", j.Jitter, apart)
		}
		at = next
	}
	return nil
}

// Key is how nodes know a job of a legion among each other: by its name where the ini gives it one, else by what it does and
// when. The same job may be another line of another node's ini.
func (j Job) Key() string {
	if j.Named {
		return j.Name
	}
	sum := sha256.Sum256([]byte(strings.Join([]string{j.Legion, j.Schedule.String(), j.Zone.String(), j.Command}, "\x00")))
	return hex.EncodeToString(sum[:8])
}

// jitterDelay is how much later than its time a run begins on a node. It is always the same for one time, whoever asks and when.
func (j Job) jitterDelay(at time.Time, node string) time.Duration {
	if j.Jitter == 0 {
		return 0
	}
	if j.Legion != "" {
		node = "" // whoever becomes lord meanwhile waits for the same moment
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%s %s %d", j.Key(), node, at.Unix())
	return time.Duration(h.Sum64() % uint64(j.Jitter))
}

// startWindow is how long a time stays good: who starts, or becomes lord, within its minute still runs the job, as in uWSGI.
const startWindow = time.Minute

// due is the time that the job is to begin for now, if it ran last for another one; zero if there is none. late says that its
// minute is over.
func (j Job) due(last, now time.Time, node string) (at time.Time, late bool) {
	at = j.Schedule.Latest(last, now, j.Zone)
	if at.IsZero() {
		return at, false
	}
	delay := j.jitterDelay(at, node)
	if now.Before(at.Add(delay)) {
		return time.Time{}, false
	}
	return at, now.Sub(at) >= startWindow+delay
}

package cron

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"strings"
	"time"
	_ "time/tzdata" // for hosts without a time zone database

	"github.com/cohortd/cohort/daemons"
)

// Job is the configuration of a command that runs on a schedule.
type Job struct {
	Name     string // shown in logs and status
	Named    bool   // Name was configured, not derived from the command
	Command  string
	ProcAttr daemons.ProcAttr
	Legion   string // if set, the job runs once per cluster, on this legion's lord; otherwise on every node
	Schedule Schedule
	Zone     *time.Location
	Jitter   time.Duration // maximum start delay, which varies by node and scheduled time
	Unique   bool          // do not start while a previous run is still running
	CatchUp  bool          // run once for the latest missed time instead of skipping it
	Timeout  time.Duration // the run is stopped after this long; 0 means no timeout
	Where    string        // file:line of the definition, for error messages

	// FormerName is the name that earlier releases derive from the command, if it differs from Name. Their nodes and the runs
	// that they have started use it. No other job has it as either name.
	FormerName string
}

// BackgroundTimeout is how long the background work of a job without a Timeout may run after its command has exited.
const BackgroundTimeout = time.Hour

// Check returns an error if the job's jitter is not shorter than the interval between its runs.
func (j Job) Check() error {
	if j.Jitter == 0 {
		return nil
	}

	// Finding the shortest interval exactly would take a year of scheduled times. The first 100 are almost always
	// enough.
	at := j.Schedule.Next(time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC), time.UTC)
	for range 100 {
		next := j.Schedule.Next(at, time.UTC)
		if next.IsZero() {
			return nil
		}
		if apart := next.Sub(at); apart <= j.Jitter {
			return fmt.Errorf("jitter=%v must be shorter than the interval between runs (%v)", j.Jitter, apart)
		}
		at = next
	}
	return nil
}

// Key returns the identifier of the job across the cluster: its name if one is configured, otherwise a hash of its
// legion, schedule, time zone and command. It does not depend on the position in the configuration file, which may
// differ between nodes.
func (j Job) Key() string {
	if j.Named {
		return j.Name
	}
	sum := sha256.Sum256([]byte(strings.Join([]string{j.Legion, j.Schedule.String(), j.Zone.String(), j.Command}, "\x00")))
	return hex.EncodeToString(sum[:8])
}

// UsesMachineZone reports whether the times at which the job is due depend on the machine's time zone.
func (j Job) UsesMachineZone() bool { return j.Schedule.every == 0 && j.Zone == time.Local }

// scheduleID identifies the times at which the job is due.
func (j Job) scheduleID() uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, j.Schedule.String(), " ", j.Zone.String())
	return h.Sum64()
}

// jitterDelay returns how long after its scheduled time a run starts on a node. The delay is a deterministic function
// of the job, the time and the node.
func (j Job) jitterDelay(at time.Time, node string) time.Duration {
	if j.Jitter == 0 {
		return 0
	}
	if j.Legion != "" {
		node = "" // all nodes use the same delay, so that a failover does not change it
	}
	h := fnv.New64a()
	fmt.Fprintf(h, "%s %s %d", j.Key(), node, at.Unix())
	return time.Duration(h.Sum64() % uint64(j.Jitter))
}

// startWindow is how long after its scheduled time a run may still start. As in uWSGI, a node that starts or becomes
// lord within that minute runs the job.
const startWindow = time.Minute

// due returns the latest scheduled time after last, if it is due now, or else the zero time. late reports that its
// start window has passed.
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

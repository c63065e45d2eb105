package health

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/daemons"
)

const (
	// stableUptime is how long a run must last before its exit no longer counts as a failed run.
	stableUptime = 60 * time.Second
	// crashLoopRuns is the number of consecutive failed runs that make a daemon unhealthy.
	crashLoopRuns = 3
	// maxRestartDelay limits the backoff between the runs of a daemon that never becomes healthy.
	maxRestartDelay = 30 * time.Second
	// downAfter is how long a daemon that exited by itself must stay down before that is reported.
	downAfter = 3 * time.Second
	// briefRun is the uptime below which a run does not interrupt the time for which a daemon is down.
	briefRun = time.Second
)

// daemonRecord is the health of one daemon. A legion's daemon gets a new record in each epoch. A run is the time from
// one start of the daemon to its exit.
type daemonRecord struct {
	Epoch      uint64 `json:"epoch"`
	FailedRuns int    `json:"failed_runs"`          // consecutive
	Problem    string `json:"problem"`              // why the daemon is unhealthy; it persists across runs until one is healthy
	Kind       string `json:"kind"`                 // of Problem, if there is one: DaemonCrashLoop or DaemonUnhealthy
	LoadError  string `json:"load_error,omitempty"` // why its application failed to load; it persists until a run serves

	// The current or latest run.
	Started    time.Time `json:"started"` // identifies the run
	Running    bool      `json:"running"`
	Dir        string    `json:"dir"`   // where its check runs; see checkDir
	Check      tracker   `json:"check"` // zero if the daemon has no check
	WasHealthy bool      `json:"was_healthy"`
	Counted    bool      `json:"counted"` // it is already included in FailedRuns

	exitsSeen    int  // Status.UnplannedExits at the last observation; both restart at zero after an upgrade
	guardianDied bool // at the last observation
	notServing   bool // likewise; see Deps.Serving

	downSince time.Time // of the first unplanned exit after which there were only brief runs; zero if there is none
	downError string    // set while the daemon awaits its restart, once downAfter has passed
}

// observe applies the daemon's status, and returns the number of new unplanned exits. c is nil if the daemon has no
// check.
func (d *daemonRecord) observe(s daemons.Status, c *Check, now time.Time) (exits int) {
	if s.UnplannedExits < d.exitsSeen { // the guardian was replaced
		d.exitsSeen = 0
	}

	for ; d.exitsSeen < s.UnplannedExits; d.exitsSeen++ {
		d.recordExit(s, c)
		exits++
	}

	if s.State == daemons.Failed && !d.guardianDied {
		exits++
	}

	d.guardianDied = s.State == daemons.Failed
	d.observeDowntime(s, now)
	d.Running = s.State == daemons.Running
	if !d.Running {
		return exits
	}

	if !s.Since.Equal(d.Started) {
		d.Started = s.Since
		d.Check = tracker{}
		d.WasHealthy = false
		d.Counted = false
	}

	switch {
	case c == nil:
		d.Check = tracker{}
	case c.Target != d.Check.Target: // a new run, or a reload changed the check
		d.Check = newTracker(*c, now)
	}

	if now.Sub(s.Since) >= stableUptime && (c == nil || d.Check.State == Healthy) {
		d.FailedRuns = 0
		d.Problem = ""
	}
	return exits
}

// fault returns the kind and the description of what is wrong with the daemon, or empty strings. The death of its
// guardian is a fault, but not a Problem: it ends a lordship in any case, and must not cause a hold-down.
func (d *daemonRecord) fault() (kind, text string) {
	switch {
	case d.Problem != "":
		return d.Kind, d.Problem
	case d.guardianDied:
		return DaemonUnhealthy, guardianDied
	case d.LoadError != "":
		return DaemonUnhealthy, d.LoadError
	}
	return "", ""
}

// observeServing applies a result of Deps.Serving. A load error causes no restart, because the server may have other
// applications that work.
func (d *daemonRecord) observeServing(serving bool, err error) {
	d.notServing = !serving
	if serving {
		d.LoadError = ""
	} else if err != nil {
		d.LoadError = err.Error()
	}
}

// observeDowntime detects a daemon that stays down, even if its exits are not failed runs. A restart by cohort does not
// count, however long it takes, because it has no backoff.
func (d *daemonRecord) observeDowntime(s daemons.Status, now time.Time) {
	d.downError = ""
	switch {
	case s.State == daemons.Running && now.Sub(s.Since) >= briefRun:
		d.downSince = time.Time{}
	case s.State != daemons.Backoff:
	case d.downSince.IsZero():
		d.downSince = now
	case now.Sub(d.downSince) >= downAfter:
		d.downError = fmt.Sprintf("not running (%s); waiting to restart", s.LastExit)
	}
}

// recordExit accounts for an exit that cohort did not request.
func (d *daemonRecord) recordExit(s daemons.Status, c *Check) {
	switch {
	case d.Counted:
	case s.ExitedSuccessfully(), s.LastUptime >= stableUptime && (c == nil || d.WasHealthy):
		d.FailedRuns = 0
		if d.Check.State != Unhealthy {
			d.Problem = ""
		}
	default:
		d.recordFailedRun(s.LastExit)
	}

	d.Check = tracker{}
	d.WasHealthy = false
	d.Counted = false
}

func (d *daemonRecord) recordFailedRun(cause string) {
	d.FailedRuns++
	if d.FailedRuns >= crashLoopRuns {
		d.Kind = DaemonCrashLoop
		d.Problem = fmt.Sprintf("%d failed runs in a row (%s)", d.FailedRuns, cause)
	}
}

// recordProbe applies the result of a probe of the current run, and reports whether the state of the check changed.
func (d *daemonRecord) recordProbe(c Check, now time.Time, err error) (changed bool) {
	if !d.Check.record(c, now, err) {
		return false
	}

	switch {
	case d.Check.State == Healthy:
		d.WasHealthy = true
		d.Problem = ""
	case d.WasHealthy:
		d.Kind = DaemonUnhealthy
		d.Problem = "health check failed: " + d.Check.Error
	case !d.Counted:
		d.Counted = true
		d.recordFailedRun("never became healthy: " + d.Check.Error)
	}
	return true
}

// restartDelay returns how long the check must have been Unhealthy before the daemon is restarted.
func (d *daemonRecord) restartDelay() time.Duration {
	if d.FailedRuns < crashLoopRuns {
		return 0
	}
	return min(time.Second<<min(d.FailedRuns-crashLoopRuns, 5), maxRestartDelay)
}

// retrying reports whether the current run has not failed so far. The first handoverWait of a run does not count, so
// that the legion has time to act on a failure even if the daemon is restarted at once.
func (d *daemonRecord) retrying(now time.Time) bool {
	return d.Running && d.Check.State != Unhealthy && now.Sub(d.Started) >= handoverWait
}

// recovering reports whether the only fault of a daemon without a check is an earlier crash loop, and its current run has
// lasted for handoverWait.
func (d *daemonRecord) recovering(now time.Time) bool {
	kind, _ := d.fault()
	return kind == DaemonCrashLoop && d.Check.Target == "" && !d.notServing && d.retrying(now)
}

func (d *daemonRecord) state() State {
	switch {
	case d.Problem != "":
		return Unhealthy
	case d.Running && !d.notServing && (d.Check.Target == "" || d.Check.State == Healthy):
		return Healthy
	}
	return Starting
}

package health

import "time"

// State is the health of a check or a daemon. The values appear in status and in a Snapshot.
type State string

// Values of State.
const (
	Starting  State = "starting" // not healthy yet
	Healthy   State = "healthy"
	Unhealthy State = "unhealthy"
)

// tracker is the rise, fall and start state machine of one check.
type tracker struct {
	Target    string        `json:"target"`     // of the check that produced this state
	Inherited string        `json:"inherited"`  // likewise
	Timeout   time.Duration `json:"timeout_ns"` // likewise
	State     State         `json:"state"`
	Since     time.Time     `json:"since"`     // when State was entered
	Passed    bool          `json:"passed"`    // a probe has succeeded, which ends the start period
	Successes int           `json:"successes"` // consecutive
	Failures  int           `json:"failures"`
	Error     string        `json:"error"` // of the last probe; empty if it succeeded
}

func newTracker(c Check, now time.Time) tracker {
	return tracker{Target: c.Target, Inherited: c.Inherited, Timeout: c.Timeout, State: Starting, Since: now}
}

// appliesTo reports whether the state from before a reload holds for the check c of the machine. A required check counts as new
// after any change that can break it, so that a rollout waits for its verdict.
func (t tracker) appliesTo(c Check) bool {
	return t.Target == c.Target && (!c.Required || (t.Inherited == c.Inherited && t.Timeout == c.Timeout))
}

// record applies the result of one probe, and reports whether State changed.
func (t *tracker) record(c Check, now time.Time, err error) (changed bool) {
	next := t.State
	if err == nil {
		t.Passed = true
		t.Error = ""
		t.Successes++
		if t.Successes >= c.Rise {
			next = Healthy
		}
		if next == Healthy { // not earlier, or a check that alternates would remain Starting forever
			t.Failures = 0
		}
	} else {
		t.Successes = 0
		t.Error = err.Error()
		if t.State != Starting || t.Passed || now.Sub(t.Since) >= c.Start {
			t.Failures++
		}
		if t.Failures >= c.Fall {
			next = Unhealthy
		}
	}

	if next == t.State {
		return false
	}

	t.State = next
	t.Since = now
	return true
}

// Package lord implements the replicated state machine that records which node holds the lease of each legion. A legion
// is a named group of nodes. Its lease is the right, for a limited time, to be its lord: the one node that runs the
// legion's singleton daemons. Package legion decides which commands to propose, and this package applies them on every
// replica of the control group, the raft group that stores leases. fsm.go describes the life cycle of a lease.
//
// Every command has a precondition. A command that is late, duplicated or from a deposed leader fails it, changes
// nothing and returns op.Refused. The state machine reads no clock. Expiry is detected by the granter, the part of
// package legion that proposes grants. It counts on its own clock, from when it saw the last renewal applied. Its
// Expire command names that renewal, so a newer renewal takes precedence. docs/internals/lease.md defines the rules
// that are cited here as R1, R2 and so on.
//
// Three other kinds of state are stored beside the leases:
//
//   - The runs of cron jobs that must start at most once in the cluster; see [AddRun].
//   - What an election must remember across restarts: which members rank last for a while because they failed as lord
//     (hold-downs), and which member an operator has chosen; see [Standing].
//   - The locks of `cohort lock`, which are leases with a queue of waiters; see [Lock].
//
// One goroutine applies commands. Other goroutines may read the state concurrently.
package lord

import (
	"math"
	"time"
)

// LeaseTiming holds the timing parameters of one lease grant. The holder and its guardian use the parameters of the
// grant, never their local configuration, so that differently configured nodes agree on when a lease expires. The
// letters are the symbols used in docs/internals/lease.md.
type LeaseTiming struct {
	Lease     time.Duration `json:"lease"`      // L: a renewal sent at t is valid until t+L
	Renew     time.Duration `json:"renew"`      // R: interval between renewals
	Retry     time.Duration `json:"retry"`      // interval between retries of an unconfirmed renewal
	Soft      time.Duration `json:"soft"`       // G: this long before expiry the holder stops being lord and stops its daemons
	Kill      time.Duration `json:"kill"`       // K: this long before expiry the daemons get SIGKILL
	Stall     time.Duration `json:"stall"`      // S: maximum scheduling delay of the process that sends SIGKILL
	Reap      time.Duration `json:"reap"`       // Kd: maximum time from SIGKILL until a process is reaped
	Grace     time.Duration `json:"grace"`      // crash-grace: SIGTERM to SIGKILL after the main process died
	StopGrace time.Duration `json:"stop_grace"` // stop-grace: SIGTERM to SIGKILL in a graceful stop
	Offer     time.Duration `json:"offer"`      // offer-timeout: maximum time from a grant to its first renewal
	Cleanup   time.Duration `json:"cleanup"`    // C: how long unlord hooks may run, and the next lord waits, beyond the lease
	MaxDrift  float64       `json:"max_drift"`  // maximum clock rate error, as a fraction
}

// Defaults returns the lease timing for ordinary hosts. With it the lord keeps its lease through raft elections and
// stalls of one second.
func Defaults() LeaseTiming {
	return LeaseTiming{
		Lease:     5 * time.Second,
		Renew:     500 * time.Millisecond,
		Retry:     100 * time.Millisecond,
		Soft:      1500 * time.Millisecond,
		Kill:      time.Second,
		Stall:     700 * time.Millisecond,
		Reap:      200 * time.Millisecond,
		Grace:     500 * time.Millisecond,
		StopGrace: 10 * time.Second,
		Offer:     500 * time.Millisecond,
		MaxDrift:  0.01,
	}
}

// WithDefaults returns t with zero fields set to their defaults.
func (t LeaseTiming) WithDefaults() LeaseTiming {
	d := Defaults()
	for _, f := range []struct{ have, want *time.Duration }{
		{&t.Lease, &d.Lease},
		{&t.Renew, &d.Renew},
		{&t.Retry, &d.Retry},
		{&t.Soft, &d.Soft},
		{&t.Kill, &d.Kill},
		{&t.Stall, &d.Stall},
		{&t.Reap, &d.Reap},
		{&t.Grace, &d.Grace},
		{&t.StopGrace, &d.StopGrace},
		{&t.Offer, &d.Offer},
	} {
		if *f.have == 0 {
			*f.have = *f.want
		}
	}

	if t.MaxDrift == 0 {
		t.MaxDrift = d.MaxDrift
	}
	return t
}

// ExpiryWait returns W, the time that the granter waits on its own clock after it saw the last renewal applied. The
// holder's lease and its cleanup time have ended by then, even if both clocks drift by MaxDrift in the worst direction.
func (t LeaseTiming) ExpiryWait() time.Duration {
	return time.Duration(math.Ceil(float64(t.Lease+t.Cleanup) * (1 + t.MaxDrift) / (1 - t.MaxDrift)))
}

const (
	maxDuration   = time.Hour
	maxDriftLimit = 0.5 // largest clock rate error accepted in a grant
)

// valid reports whether the timing is within the bounds that the state machine enforces on untrusted commands. Stricter
// rules, which involve the raft timeouts, are checked when the configuration is loaded.
func (t LeaseTiming) valid() bool {
	for _, d := range []time.Duration{t.Lease, t.Renew, t.Retry, t.Kill, t.Offer} {
		if d < time.Millisecond || d > maxDuration {
			return false
		}
	}
	for _, d := range []time.Duration{t.Soft, t.Stall, t.Reap, t.Grace, t.StopGrace, t.Cleanup} {
		if d < 0 || d > maxDuration {
			return false
		}
	}
	return t.MaxDrift >= 0 && t.MaxDrift <= maxDriftLimit && t.Kill < t.Soft && t.Soft < t.Lease && t.Renew < t.Lease && t.Retry <= t.Renew
}

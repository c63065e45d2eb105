package legion

import (
	"errors"
	"fmt"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

// RaftTimeouts holds the timeouts of the control group, the raft group that commits leases.
type RaftTimeouts struct{ Heartbeat, Election, LeaderLease time.Duration }

// ReelectionTime estimates how long raft needs to replace a lost leader: in 99 % of cases a new leader has committed an
// entry by then. docs/internals/lease.md calls this time E.
func (r RaftTimeouts) ReelectionTime() time.Duration { return 3 * max(r.Heartbeat, r.Election) }

// Default returns a Config with the default quorum, timeouts and lease timing.
func Default() Config {
	return Config{
		Quorum:           1,
		HookTimeout:      30 * time.Second,
		LordErrorBackoff: 3 * time.Second,
		PreemptDelay:     10 * time.Second,
		AnnounceInterval: time.Second,
		Timing:           lord.Defaults(),
	}
}

// WithDefaults returns c with zero fields set to their defaults. PreemptDelay is left unchanged, because zero means
// immediate preemption.
func (c Config) WithDefaults() Config {
	d := Default()
	if c.Quorum == 0 {
		c.Quorum = d.Quorum
	}

	if c.HookTimeout == 0 {
		c.HookTimeout = d.HookTimeout
	}
	if c.LordErrorBackoff == 0 {
		c.LordErrorBackoff = d.LordErrorBackoff
	}
	if c.AnnounceInterval == 0 {
		c.AnnounceInterval = d.AnnounceInterval
	}

	c.Timing = c.Timing.WithDefaults()
	return c
}

const (
	stopMargin  = 300 * time.Millisecond // minimum time from SIGTERM at the soft deadline to SIGKILL
	timingSlack = 500 * time.Millisecond
)

// Check validates the configuration and returns all errors joined. Besides invalid fields, it rejects lease timing that
// could allow two lords at once, or that would lose the lease needlessly given the raft timeouts.
func (c Config) Check(raft RaftTimeouts) error {
	c = c.WithDefaults()
	return errors.Join(c.checkFields(), checkTiming(c.Timing, raft))
}

func (c Config) checkFields() error {
	var errs []error
	must := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("legion %s: "+format, append([]any{c.Name}, args...)...))
		}
	}

	must(c.Name != "" && len(c.Name) <= 255, "name must be 1 to 255 bytes long")
	must(c.Valor >= 0 && c.Valor <= maxValor, "valor %d is not between 0 and %d", c.Valor, maxValor)
	must(c.Quorum >= 0, "quorum %d is negative", c.Quorum)
	must(len(c.Scroll) <= maxScroll, "scroll is %d bytes long; the maximum is %d", len(c.Scroll), maxScroll)
	must(c.AnnounceInterval >= 100*time.Millisecond && c.AnnounceInterval <= time.Minute,
		"announce interval %v is not between 100ms and 1m", c.AnnounceInterval)
	must(c.HookTimeout > 0, "hook timeout %v must be positive", c.HookTimeout)
	must(c.LordErrorBackoff > 0, "suspension after a failed lord hook (%v) must be positive", c.LordErrorBackoff)
	must(c.PreemptDelay >= 0, "preempt delay %v is negative", c.PreemptDelay)
	return errors.Join(errs...)
}

func checkTiming(timing lord.LeaseTiming, raft RaftTimeouts) error {
	var errs []error
	must := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("lease: "+format, args...))
		}
	}

	reelection := raft.ReelectionTime()
	must(timing.MaxDrift > 0 && timing.MaxDrift <= 0.1, "clock rate error %g is not between 0 and 0.1", timing.MaxDrift)
	must(timing.Stall+timing.Reap <= timing.Kill,
		"stall %v + reap %v must be at most kill %v: otherwise daemons could outlive the lease", timing.Stall, timing.Reap, timing.Kill)
	must(timing.Kill+stopMargin <= timing.Soft,
		"kill %v + %v must be at most soft %v: otherwise daemons have no time to exit between SIGTERM and SIGKILL", timing.Kill, stopMargin, timing.Soft)
	must(timing.Lease-timing.Soft >= timing.Renew+timing.Retry+reelection+timingSlack,
		"lease %v - soft %v must be at least renew %v + retry %v + raft election %v + %v: "+
			"otherwise the lord can lose its lease in every raft election",
		timing.Lease, timing.Soft, timing.Renew, timing.Retry, reelection, timingSlack)

	must(timing.Renew <= (timing.Lease-timing.Soft)/4,
		"renew %v must be at most a quarter of lease %v - soft %v", timing.Renew, timing.Lease, timing.Soft)
	must(timing.Lease-timing.Renew >= timing.Soft+timingSlack,
		"lease %v - renew %v must be at least soft %v + %v", timing.Lease, timing.Renew, timing.Soft, timingSlack)
	must(timing.Retry > 0 && timing.Retry <= timing.Renew, "retry %v must be above zero and at most renew %v", timing.Retry, timing.Renew)
	must(timing.Grace >= 0 && timing.StopGrace >= 0, "crash-grace %v and stop-grace %v must not be negative", timing.Grace, timing.StopGrace)
	must(timing.Offer >= 50*time.Millisecond && timing.Offer <= timing.Lease, "offer-timeout %v is not between 50ms and lease %v", timing.Offer, timing.Lease)
	must(timing.Lease <= time.Hour && timing.StopGrace <= time.Hour, "lease %v and stop-grace %v must be at most an hour", timing.Lease, timing.StopGrace)
	must(timing.Cleanup >= 0 && timing.Cleanup <= time.Hour, "cleanup %v is not between 0 and an hour", timing.Cleanup)
	must(raft.LeaderLease == raft.Heartbeat,
		"raft's leader lease %v must equal its heartbeat timeout %v", raft.LeaderLease, raft.Heartbeat)
	return errors.Join(errs...)
}

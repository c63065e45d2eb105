package lock

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// notHeldAfter is how long a required lock may be without a running holder.
const notHeldAfter = 30 * time.Second

// noStandbyAfter is how long the holder of a required lock may run without a waiter on another node.
const noStandbyAfter = 30 * time.Second

// The problems of the locks in lock-required. Other locks have none, because any application can create a lock.
var (
	NotHeld   = host.DefineClusterProblem("lock-not-held", host.Advisory)
	Failing   = host.DefineClusterProblem("lock-failing", host.Advisory)
	NoStandby = host.DefineClusterProblem("lock-no-standby", host.Advisory)
)

// NodeStopping means that a node has closed its listeners, and that its shutdown waits for lock holders.
var NodeStopping = host.DefineProblem("node-stopping", host.DisablesNode)

// activity is the latest evidence of a running holder. The JSON form is part of the upgrade handoff.
type activity struct {
	Epoch uint64        `json:"epoch"`
	Seq   uint64        `json:"seq"`
	At    clock.Reading `json:"at"` // when this node saw it

	Alone time.Duration `json:"alone_ns"` // how long this holder has been renewing without a standby
}

// observe records a renewal, unless it is an earlier one from a replay of the log.
func (a *activity) observe(now clock.Reading, epoch, seq uint64, alone bool) {
	if epoch > a.Epoch || (epoch == a.Epoch && seq > a.Seq) {
		next := activity{Epoch: epoch, Seq: seq, At: now}
		if alone && epoch == a.Epoch {
			next.Alone = a.Alone + now.MinSince(a.At)
		}
		*a = next
	}
}

// idleFor returns how long a required lock has had no running holder. It follows renewals instead of the lock's state,
// because a dead holder keeps a long lease for minutes. The health monitor calls it every second.
func (s *Service) idleFor(name string) time.Duration {
	l := s.Leases.Lock(name)
	last := s.Leases.LastExit(name)
	alone := len(s.host.Members()) > 1 && !s.hasStandby(l)
	leaderless := s.Group.Leader() == ""
	now := s.Clock.Now()

	s.mu.Lock()
	defer s.mu.Unlock()
	a, known := s.activity[name]
	if !known {
		a.At = now
	}
	a.observe(now, last.Epoch, 0, false) // a holder that ran between two calls
	if stateOf(l) == api.LockRunning {
		a.observe(now, l.Epoch, l.RenewSeq, alone)
		if leaderless { // this replica receives no renewals, which is another problem
			a.At = now
		}
	}
	s.activity[name] = a
	return now.MinSince(a.At)
}

// hasStandby reports whether a waiter on another node than the holder's could be offered l.
func (s *Service) hasStandby(l lord.Lock) bool {
	return slices.ContainsFunc(s.waitingMembers(l), func(m host.Member) bool { return m.ID != l.Holder })
}

// waitingMembers returns the nodes with a waiter that could be offered l.
func (s *Service) waitingMembers(l lord.Lock) (members []host.Member) {
	if len(l.Waiters) == 0 {
		return nil
	}

	for _, m := range s.host.LiveMembers() {
		if slices.ContainsFunc(l.Waiters, func(w lord.Waiter) bool { return w.Node == m.ID && !w.Paused }) {
			members = append(members, m)
		}
	}
	return members
}

// lacksStandby reports whether a required lock has the problem NoStandby.
func (s *Service) lacksStandby(name string) bool {
	if s.idleFor(name) >= notHeldAfter || stateOf(s.Leases.Lock(name)) != api.LockRunning {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.activity[name].Alone >= noStandbyAfter
}

func (s *Service) problems() (problems []host.Problem) {
	for _, name := range s.Required {
		if idle := s.idleFor(name); idle >= notHeldAfter {
			problems = append(problems, host.Problem{
				Kind:    NotHeld,
				Subject: name,
				Cause:   fmt.Sprintf("required lock %s has had no running holder for %v", name, idle.Round(time.Second)),
				Remedy:  s.notHeldRemedy(name),
			})
		}

		if s.lacksStandby(name) {
			problems = append(problems, host.Problem{
				Kind:    NoStandby,
				Subject: name,
				Cause:   fmt.Sprintf("required lock %s is held on %s, but has no waiter on another node", name, s.host.Name(s.Leases.Lock(name).Holder)),
				Remedy:  "start the service that runs `cohort lock " + name + "` on another node that is not drained",
			})
		}

		if last := s.Leases.LastExit(name); last.Failures >= lord.FailingAfter {
			problems = append(problems, host.Problem{
				Kind:    Failing,
				Subject: name,
				Cause: fmt.Sprintf("%d consecutive holders of required lock %s each exited or lost it within a minute; last holder: %v",
					last.Failures, name, s.describeExit(last)),
				Remedy: "read the program's log on " + s.host.Name(last.Node) + ", and fix the program or what it depends on",
			})
		}
	}

	if s.stopping.Load() {
		problems = append(problems, s.shutdownProblems()...)
	}
	return problems
}

// notHeldRemedy returns the remedy of NotHeld. Starting the service helps only if the lock can be granted.
func (s *Service) notHeldRemedy(name string) string {
	table := s.Leases.Locks()
	l := table.Locks[name]
	switch state := stateOf(l); {
	case table.EraIndex != 0:
		return "wait: " + eraWaitReason
	case state == api.LockInHold:
		return "end its --min-hold with `cohort locks stop " + name + "`"
	case state != api.LockFree:
		return fmt.Sprintf("the holder on %s is stopping or no longer renews the lock; wait until it exits or its lease of %v expires",
			s.host.Name(l.Holder), l.Timing.Lease)
	}
	return "see `cohort locks`, and start the service that runs `cohort lock " + name + "` on a node that is not drained"
}

// shutdownProblems returns NodeStopping if a client of this node still holds a lock.
func (s *Service) shutdownProblems() []host.Problem {
	const maxNamed = 5
	var holders []string
	for _, l := range s.localLocks() {
		if s.hasClient(l) {
			holders = append(holders, fmt.Sprintf("%s (pid %d, --stop-grace %v)", l.Legion, l.Run.PID, l.Timing.StopGrace))
		}
	}
	if len(holders) == 0 {
		return nil
	}
	if len(holders) > maxNamed {
		holders = append(holders[:maxNamed], fmt.Sprintf("and %d more", len(holders)-maxNamed))
	}

	self := s.host.Name(s.host.ID())
	return []host.Problem{{
		Kind:   NodeStopping,
		Cause:  self + " is stopping and serves no requests; it waits for the holder of lock " + strings.Join(holders, ", "),
		Remedy: "wait until the program exits, or kill it on " + self,
	}}
}

func (s *Service) collectRequiredMetrics(m host.Metrics) {
	for _, name := range s.Required {
		m.Gauge("cohort_lock_not_held", "Whether the required lock has had no running holder for 30 s.",
			host.Bool(s.idleFor(name) >= notHeldAfter), "lock", name)
		m.Gauge("cohort_lock_no_standby", "Whether the required lock has had a holder but no waiter on another node for 30 s.",
			host.Bool(s.lacksStandby(name)), "lock", name)
		m.Gauge("cohort_lock_failing", "Whether three consecutive holders of the required lock each failed within a minute.",
			host.Bool(s.Leases.LastExit(name).Failures >= lord.FailingAfter), "lock", name)
	}
}

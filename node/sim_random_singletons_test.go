// Simulation harness: the legion, cron and lock workloads of the random fault schedules.

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/legion/lock"
)

// watchHealth fails the test if a node reports a healthy cluster although work has run nowhere for longer than delay.
func (s *faultSchedule) watchHealth(work string, delay time.Duration, idleSince func() time.Duration) {
	s.repeat(time.Second, func(_ *rand.Rand, b *simMachine, n *Node) {
		since := idleSince()
		if s.now()-since <= delay || b.responsive() != n || s.t.Failed() || !s.reportsHealthy(n, work) {
			return
		}

		// Status shows a new holder once its first renewal is committed, and the work starts when that is confirmed.
		time.Sleep(time.Second)
		if idleSince() == since && b.responsive() == n && s.reportsHealthy(n, work) {
			s.t.Errorf("at %v: %s reports a healthy cluster, but %s has run nowhere since %v", s.now(), b.name, work, since)
		}
	})
}

func (s *faultSchedule) reportsHealthy(n *Node, idleWork string) bool {
	s.checked("status without " + idleWork)
	return withoutLockFailing(n.clusterHealth.Current()).State == api.Healthy
}

// addLegion makes every machine a member of a legion, unless it is one already.
func (s *faultSchedule) addLegion(name string) {
	rng := fork(s.rng)
	l := s.legion
	l.Name = name
	l.Quorum = 1 + rng.IntN(2)

	s.configure(func(c *config.Config) {
		for _, other := range c.Legions {
			if other.Name == name {
				return
			}
		}
		l.Valor = 1 + rng.Int64N(60)
		c.Legions = append(c.Legions, l)
	})
}

// legionWorkload runs two legions while an operator moves their lords. simCluster checks that their epochs do not overlap.
type legionWorkload struct{ *faultSchedule }

var legionNames = []string{"blue", "green"}

func addLegions(s *faultSchedule) workload {
	for _, name := range legionNames {
		s.addLegion(name)
	}

	variant := s.rng.IntN(4)
	s.ignoreSIGTERM.Store(variant%2 == 0)
	if variant < 2 {
		s.options = append(s.options, requireVolume("green"))
	} else {
		s.options = append(s.options, s.flappingRole("green"))
	}
	return legionWorkload{s}
}

func (w legionWorkload) start() {
	w.flapVolumes("green")
	for _, name := range legionNames {
		w.watchHealth("a legion", detectionTime, func() time.Duration { return w.workloads.idleSince(name) })
	}

	w.repeat(time.Second, func(rng *rand.Rand, b *simMachine, n *Node) {
		if rng.IntN(20) > 0 || b.responsive() == nil {
			return
		}

		name := oneOf(rng, legionNames...)
		if rng.IntN(2) == 0 {
			n.legion(name).SetValor(1 + rng.Int64N(60))
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		_ = n.legionAdmin().StepDown(ctx, name, "") // only the invariants matter
	})
}

func (w legionWorkload) check() {
	w.restoreVolumes()
	for _, name := range legionNames {
		w.eventually(recoveryTime, "the legion "+name+" has a lord that runs its daemons", func() bool {
			isLord := func(b *simMachine) bool { return b.running().legion(name).IsLord() }
			return slices.ContainsFunc(w.machines(), isLord) && w.workloads.idleSince(name) == w.now()
		})
	}
}

const cronInterval, cronDuration = 3 * time.Second, time.Second

// cronWorkload runs a legion's job. Each due time must have one outcome, which agrees with what was started.
type cronWorkload struct {
	*faultSchedule
	records outcomeLog
	first   time.Time
}

func addCron(s *faultSchedule) workload {
	s.addLegion("blue")
	s.hasCron = true
	jobs := s.withJobs(fmt.Sprintf("@every %v x", cronInterval))
	jobs.duration = cronDuration
	return &cronWorkload{faultSchedule: s, records: outcomeLog{jobs, cronInterval, map[int64]string{}}}
}

func (w *cronWorkload) start() {
	// Outcomes are recorded from the first lord on.
	w.eventually(recoveryTime, "the job has a record", func() bool { return len(w.machine(1).cronHistory()) > 0 })
	w.first = time.Now().Truncate(cronInterval).Add(cronInterval)
	w.repeat(2*time.Second, func(_ *rand.Rand, b *simMachine, _ *Node) {
		if b.responsive() != nil {
			w.records.collect(b)
		}
	})
}

func (w *cronWorkload) check() {
	b := w.machines()[0]
	last := time.Now().Truncate(cronInterval)
	w.eventually(recoveryTime, "the job succeeds again, and its earlier runs have ended", func() bool {
		time.Sleep(cronDuration / 2)
		runs := b.cronHistory()
		w.records.collect(b)
		return slices.ContainsFunc(runs, func(r api.CronRun) bool { return r.Success && r.Scheduled.After(last) }) &&
			!slices.ContainsFunc(runs, func(r api.CronRun) bool { return !r.Finished })
	})

	w.records.check(w.first, last)
	for _, outcome := range w.records.outcomes {
		w.checked("cron outcomes")
		w.total.add("event: cron outcome " + outcome)
	}
}

// lockNotHeldDelay is the documented 30 s, plus the time that the health reports take.
const lockNotHeldDelay = 35 * time.Second

const maxRandomLease = 12 * time.Second

// lockWorkload runs clients with different leases that compete for a required lock. lockUsers checks that their commands do
// not overlap.
type lockWorkload struct {
	*faultSchedule
	users *lockUsers
}

func addLocks(s *faultSchedule) workload {
	s.options = append(s.options, requireJobLock, withLongLeases)
	return lockWorkload{s, &lockUsers{w: s.simCluster, name: "job"}}
}

func (w lockWorkload) start() {
	w.watchStatus()
	for range 3 {
		w.repeat(time.Second, func(rng *rand.Rand, b *simMachine, _ *Node) { w.runClient(rng, b) })
	}
}

func (w lockWorkload) watchStatus() {
	// The delay starts again when a node starts or has no leader.
	type incarnationTerm struct {
		node *Node
		term uint64
	}

	seen := map[incarnationTerm]bool{}
	var restarted time.Duration
	w.watchHealth("a required lock", lockNotHeldDelay, func() time.Duration {
		for _, n := range w.responsiveNodes() {
			current := incarnationTerm{n, n.control.Signals().Term}
			if !seen[current] || n.control.Leader() == "" {
				restarted = w.now()
			}
			seen[current] = true
		}
		return max(restarted, w.users.idleSince())
	})
}

// runClient waits for the lock and runs one command. After the last fault, it must be served within recoveryTime.
func (w lockWorkload) runClient(rng *rand.Rand, b *simMachine) {
	o := lock.Options{Lease: oneOf(rng, 0, 0, 8*time.Second, maxRandomLease), StopGrace: between(rng, 0, 2*time.Second)}
	runFor := between(rng, time.Millisecond, oneOf(rng, time.Second, 15*time.Second))
	u := w.users.start(b, fmt.Sprintf("the client on %s from %v", b.name, w.now()), runFor, o)
	disconnects := rng.IntN(8) == 0

	deadline := w.now() + recoveryTime
	for {
		select {
		case <-u.done:
			if u.result.Outcome == lock.NotAcquired && slices.Contains(w.machines(), b) {
				w.t.Errorf("at %v: %s was not served: %+v", w.now(), u.label, u.result)
			}
			w.total.add(fmt.Sprint("event: lock ", u.result.Outcome))
			return
		case <-time.After(250 * time.Millisecond):
		}

		if !w.stopping.Load() {
			deadline = w.now() + recoveryTime
		}

		switch {
		case u.running() && w.stopping.Load():
			u.exit()
		case u.running() && disconnects:
			u.disconnect()
		case w.now() > deadline || !slices.Contains(w.machines(), b):
			u.cancel()
		}
	}
}

// check sometimes adds a phase of faults without lock clients. With clients, the lock is hardly ever free for long enough.
func (w lockWorkload) check() {
	if w.rng.IntN(4) > 0 { // the phase is longer than the rest of the schedule
		return
	}

	w.logf("phase without lock clients")
	w.stopping.Store(false)
	w.watchStatus()
	time.Sleep(lockNotHeldDelay)
	witnesses := w.responsiveNodes() // the delay starts again on a node that restarts
	for b, n := range witnesses {
		w.wantNotHeld(b, n)
	}

	w.repeat(time.Second, func(_ *rand.Rand, b *simMachine, n *Node) {
		if witnesses[b] == n && b.responsive() == n && !w.t.Failed() {
			w.checked("lock-not-held during faults")
			w.wantNotHeld(b, n)
		}
	})

	w.injectFaults(w.faults)
	w.awaitHealth(recoveryTime, w.machines(), func(h api.Health) bool {
		h = withoutLockFailing(h)
		return len(h.Problems) == 1 && isNotHeld(h.Problems[0])
	})
	w.stopClients()
}

// withoutLockFailing removes lock-failing from h. The commands of lockWorkload all exit within a minute, so that problem is
// expected, and would hide the absence of others.
func withoutLockFailing(h api.Health) api.Health {
	others := slices.DeleteFunc(slices.Clone(h.Problems), func(p api.Problem) bool { return p.Kind == string(lock.Failing) })
	if len(h.Problems) > 0 && len(others) == 0 {
		h.State = api.Healthy
	}
	h.Problems = others
	return h
}

func isNotHeld(p api.Problem) bool { return p.Kind == string(lock.NotHeld) }

// wantNotHeld looks for the problem itself, because a fault also makes the cluster unhealthy.
func (w lockWorkload) wantNotHeld(b *simMachine, n *Node) {
	if h := n.clusterHealth.Current(); h.State == api.Healthy || !slices.ContainsFunc(h.Problems, isNotHeld) {
		w.t.Errorf("at %v: the required lock has no client, but %s reports %s with %+v", w.now(), b.name, h.State, h.Problems)
	}
}

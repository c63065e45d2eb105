// Simulation harness: the execution of the random fault schedules.

package node

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/host"
)

// faultsPerSchedule is the number of faults that a schedule tries to inject.
const faultsPerSchedule = 12

// faultSchedule runs clients while it injects a random sequence of faults, which may overlap. Only the test's goroutine
// injects and repairs faults, and uses rng.
type faultSchedule struct {
	*simCluster
	rng     *rand.Rand
	options []machineOption // of every machine, including replacements
	total   *occurrences
	steps   []string // printed after a failure

	midnight     time.Duration // since the start of the test
	faultyClocks bool          // clocks may run up to 1 % fast or slow
	hasCron      bool
	hasQuota     bool
	faults       []faultKind // the kinds that the seed has selected

	members   atomic.Pointer[[]*simMachine] // without the machines that were replaced
	active    []*fault
	replacing bool // a new disk or machine may not be a voter yet
	addresses int  // number of address changes

	clients  sync.WaitGroup
	stopping atomic.Bool // the clients send no new requests
	flapping atomic.Bool // see flapVolumes
}

func newFaultSchedule(w *simCluster, seed uint64) *faultSchedule {
	s := &faultSchedule{simCluster: w, rng: rand.New(rand.NewPCG(seed, 7)), total: new(occurrences)}
	w.t.Cleanup(func() {
		for _, b := range w.all() {
			b.resume()
			b.resumeDisk()
		}
		s.stopClients()
		if w.t.Failed() {
			w.t.Logf("schedule of seed %d:\n%s", seed, strings.Join(s.steps, "\n"))
		}
	})
	return s
}

func (s *faultSchedule) logf(format string, args ...any) {
	step := fmt.Sprintf("at %v: %s", s.now().Round(time.Millisecond), fmt.Sprintf(format, args...))
	s.steps = append(s.steps, step)
	s.log.Info(step)
}

// configure changes the configuration of every machine.
func (s *faultSchedule) configure(change func(*config.Config)) {
	s.options = append(s.options, func(b *simMachine) { change(b.cfg) })
}

func (s *faultSchedule) startCluster(voters int) {
	s.net.Seed(s.rng.Uint64())
	s.expect = voters
	s.options = append(s.options, withDisk)
	all := s.start(voters, s.options...)
	s.members.Store(&all)
	s.eventually(30*time.Second, "all are voters of both groups", func() bool { return s.voters(all...) == voters })
	s.setNormalDelay()
}

// startClient adds a machine with cluster-role = client. It has the workloads of the voters, and can become lord.
func (s *faultSchedule) startClient() {
	b := s.add(len(s.all())+1, s.options...)
	b.cfg.Cluster.Client = true
	s.logf("%s joins as a client", b.name)
	b.start()

	members := append(slices.Clone(s.machines()), b)
	s.members.Store(&members)
}

func (s *faultSchedule) setNormalDelay() {
	s.net.Loss(0)
	s.net.Delay(time.Millisecond, 4*time.Millisecond)
}

func (s *faultSchedule) machines() []*simMachine { return *s.members.Load() }

// voterMachines returns the machines without those that have cluster-role = client.
func (s *faultSchedule) voterMachines() []*simMachine {
	return slices.DeleteFunc(slices.Clone(s.machines()), func(b *simMachine) bool { return b.cfg.Cluster.Client })
}

func (s *faultSchedule) responsiveNodes() map[*simMachine]*Node {
	nodes := map[*simMachine]*Node{}
	for _, b := range s.machines() {
		if n := b.responsive(); n != nil {
			nodes[b] = n
		}
	}
	return nodes
}

// repeat starts a client that calls step with a random running node, and then pauses for up to maxPause.
func (s *faultSchedule) repeat(maxPause time.Duration, step func(*rand.Rand, *simMachine, *Node)) {
	rng := fork(s.rng)
	s.clients.Go(func() {
		for !s.stopping.Load() {
			b := oneOf(rng, s.machines()...)
			if n := b.running(); n != nil {
				step(rng, b, n)
			}
			time.Sleep(between(rng, 0, maxPause))
		}
	})
}

func (s *faultSchedule) stopClients() {
	s.stopping.Store(true)
	s.clients.Wait()
}

// injectFaults injects faults of the given kinds, and returns when the cluster has recovered from all of them.
func (s *faultSchedule) injectFaults(kinds []faultKind) {
	for range faultsPerSchedule {
		s.advance(s.nextGap())
		kind := oneOf(s.rng, kinds...)
		f := &fault{faultSchedule: s, name: kind.name, rng: fork(s.rng)}
		if kind.losesDisk || (s.replacing && kind.name == "leave") {
			s.waitUntilHealthy()
		}

		f.duration = between(f.rng, 0, oneOf(f.rng, time.Second, 4*time.Second, 15*time.Second))
		f.target = f.pickTarget(kind.role)
		if f.target == nil {
			continue
		}

		s.logf("%s: %s", f.name, f.target.name)
		kind.inject(f)
		if f.skipped {
			continue
		}

		s.total.add("fault: " + f.name)
		if len(s.active) > 0 {
			s.total.add("event: overlapping faults")
		}
		if f.repair != nil || f.partition != nil {
			f.end = s.now() + f.duration
			s.active = append(s.active, f)
		}
	}

	for len(s.active) > 0 {
		s.advance(time.Second)
	}
	s.waitUntilHealthy()
}

// nextGap returns the time until the next fault. Some faults hit around the time at which a cron job starts or exits.
func (s *faultSchedule) nextGap() time.Duration {
	if !s.hasCron || s.rng.IntN(2) == 0 {
		return between(s.rng, 0, 6*time.Second)
	}
	spread := oneOf(s.rng, 10*time.Millisecond, 100*time.Millisecond)
	offset := oneOf(s.rng, 0, cronDuration) + between(s.rng, -spread, 2*spread)
	return time.Until(time.Now().Truncate(cronInterval).Add(cronInterval + offset))
}

// advance sleeps for d, and repairs the faults that end meanwhile.
func (s *faultSchedule) advance(d time.Duration) {
	until := s.now() + d
	slices.SortFunc(s.active, func(a, b *fault) int { return cmp.Compare(a.end, b.end) })
	for len(s.active) > 0 && s.active[0].end <= until {
		time.Sleep(s.active[0].end - s.now())
		s.repairFirst()
	}
	time.Sleep(until - s.now())
}

func (s *faultSchedule) repairFirst() {
	f := s.active[0]
	s.active = s.active[1:]
	s.logf("end of %s: %s", f.name, f.target.name)

	if f.partition != nil {
		s.net.Heal()
		for _, other := range s.active {
			if other.partition != nil {
				other.partition()
			}
		}
	}

	if f.repair != nil {
		f.repair()
	}
}

// waitUntilHealthy repairs all faults, and waits until all machines vote and see each other.
func (s *faultSchedule) waitUntilHealthy() {
	for len(s.active) > 0 {
		s.repairFirst()
	}
	s.undrain()
	s.eventually(recoveryTime, "all machines vote and see each other", func() bool {
		return !slices.ContainsFunc(s.machines(), func(b *simMachine) bool { return !s.seesAllVote(b) })
	})
	s.replacing = false
	s.forgetReplacedClients()
}

// forgetReplacedClients saves the 5 minutes until their removal. A client that can be lord degrades the cluster while it is down.
func (s *faultSchedule) forgetReplacedClients() {
	operator := s.voterMachines()[0].running()
	for _, b := range s.all() {
		if !b.cfg.Cluster.Client || slices.Contains(s.machines(), b) {
			continue
		}
		s.eventually(recoveryTime, b.name+" is removed", func() bool {
			_ = operator.members.Forget(context.Background(), b.name) // fails until gossip has detected its death
			return !slices.ContainsFunc(operator.host.Members(), func(m host.Member) bool { return m.Name == b.name })
		})
	}
}

// seesAllVote reports whether b knows a leader of both groups, and exactly the schedule's voters as their live voters. The
// clients must be live members that have joined.
func (s *faultSchedule) seesAllVote(b *simMachine) bool {
	if b.hasExited() {
		s.t.Fatalf("at %v: %s has exited: %v", s.now(), b.name, b.err)
	}

	alive := b.running().aliveMembers()
	for _, g := range raftGroups(b.running()) {
		voters, _ := g.Members()
		isMissing := func(o *simMachine) bool {
			isMember := slices.Contains(voters, o.id) || (o.cfg.Cluster.Client && g.IsClient(o.id))
			return !alive[o.id].Alive || !isMember
		}
		if g.Leader() == "" || len(voters) != len(s.voterMachines()) || slices.ContainsFunc(s.machines(), isMissing) {
			return false
		}
	}
	return !b.running().readiness.Joining()
}

func (s *faultSchedule) undrain() {
	for _, n := range s.responsiveNodes() {
		if n.draining.Load() {
			_ = n.Drain(context.Background(), false) // takes effect even if a stalled disk cannot record it
		}
	}
}

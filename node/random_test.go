package node

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var (
	seeds  = flag.Int("seeds", 2, "how many random schedules to run")
	faults = flag.Duration("faults", 30*time.Second, "duration of each schedule, not counting its disk faults")
	seed   = flag.Uint64("seed", 0, "run this schedule only, and print what it does")
)

// Random faults are injected into a cluster under load. At all times there is at most one lord, and workloads of
// different epochs never overlap or run in decreasing order. Afterwards the cluster converges, and no acknowledged increment is missing.
func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	first, last := uint64(1), uint64(*seeds)
	if *seed > 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last; s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) {
			runSim(t, func(w *simCluster) { newFaultSchedule(w, s).run() })
		})
	}
}

// faultSchedule is a reproducible random sequence of faults.
type faultSchedule struct {
	*simCluster
	rng     *rand.Rand
	all     []*simMachine
	address int
	seed    uint64
}

func newFaultSchedule(w *simCluster, seed uint64) *faultSchedule {
	return &faultSchedule{simCluster: w, seed: seed, rng: rand.New(rand.NewPCG(seed, 7))}
}

func (s *faultSchedule) run() {
	n := 3
	if s.rng.IntN(3) == 0 {
		n = 5
	}
	s.net.Seed(s.rng.Uint64())
	s.expect, s.legion.Quorum = n, 1+s.rng.IntN(2)
	s.all = s.startReady(n, withDisk, func(b *simMachine) {
		b.clock.SetRate(0.99 + 0.02*s.rng.Float64())
	})
	stop := s.flood(2*n, "n", s.all...)
	diskFaults := []func(*simMachine){s.rollBackDisk, s.loseDisk, s.corruptDisk, s.stallDisk}
	for _, i := range s.rng.Perm(len(diskFaults)) {
		for until := time.Now().Add(*faults / time.Duration(len(diskFaults))); time.Now().Before(until); {
			s.sleep(0, 3*time.Second)
			s.injectFault()
		}
		s.waitUntilHealthy() // the cluster tolerates the loss of one disk at a time
		diskFaults[i](s.victim())
	}
	s.healAll()
	s.eventually(40*time.Second, "one cluster with one lord again", func() bool {
		return len(s.lords()) == 1 && s.allVote()
	})
	time.Sleep(2 * time.Second)
	t := stop()
	s.t.Log(t)
	for _, b := range s.all {
		t.check(s.simCluster, s.count(b, "n"))
	}
	if s.t.Failed() {
		s.t.Logf("to reproduce: go test ./node -run RandomFaults -seed N -v\n%s", s.state())
	}
}

// allVote reports whether the voters of both groups are exactly the machines of the schedule.
func (s *faultSchedule) allVote() bool {
	for _, b := range s.all {
		n := b.running()
		control, _ := n.control.Members()
		cache, _ := n.cache.Members()
		if len(control) != len(s.all) || len(cache) != len(s.all) {
			return false
		}
		for _, o := range s.all {
			if !slices.Contains(control, o.id) || !slices.Contains(cache, o.id) {
				return false
			}
		}
	}
	return true
}

// logf logs a step if a single schedule was selected with -seed.
func (s *faultSchedule) logf(what string, args ...any) {
	if *seed > 0 {
		s.t.Logf("at %v: %s", s.now(), fmt.Sprintf(what, args...))
	}
}

func (s *faultSchedule) sleep(lower, upper time.Duration) {
	time.Sleep(lower + time.Duration(s.rng.Int64N(int64(upper-lower))))
}

// victim picks a machine. Half of the time it prefers the lord or the raft leader.
func (s *faultSchedule) victim() *simMachine {
	switch s.rng.IntN(4) {
	case 0:
		for _, b := range s.all {
			if b.isLord() {
				return b
			}
		}
	case 1:
		if b := s.leader("control"); b != nil {
			return b
		}
	}
	return s.all[s.rng.IntN(len(s.all))]
}

// injectFault injects or repairs one random fault.
func (s *faultSchedule) injectFault() {
	b, other := s.victim(), s.all[s.rng.IntN(len(s.all))]
	switch k := s.rng.IntN(15); {
	case b.running() == nil:
		s.restart(b)
	case k < 3:
		s.logf("%s is killed", b.name)
		b.kill()
		if s.rng.IntN(2) == 0 {
			s.sleep(0, 400*time.Millisecond)
			s.restart(b)
		}
	case k < 4:
		s.logf("%s crashes", b.name)
		b.crash()
	case k < 5:
		s.logf("%s is stopped", b.name)
		b.stop()
	case k < 6:
		s.logf("%s is isolated", b.name)
		s.net.Isolate(b.name)
	case k < 7 && other != b:
		s.logf("%s and %s are partitioned", b.name, other.name)
		s.net.Cut(b.name, other.name)
	case k < 9 && other != b:
		s.logf("packets from %s to %s are dropped", b.name, other.name)
		s.net.CutOneWay(b.name, other.name)
	case k < 11:
		s.logf("all partitions are healed")
		s.net.Heal()
	case k < 12:
		s.pause(b)
	case k < 13:
		s.adminAction(b)
	case k < 14:
		s.logf("announcements are dropped %t", k%2 == 0)
		s.dropAnnouncements(s.rng.IntN(2) == 0)
	default:
		s.net.Loss(0.3 * s.rng.Float64())
		s.net.Delay(time.Millisecond, time.Duration(1+s.rng.IntN(20))*time.Millisecond)
	}
}

// restart starts a stopped machine, sometimes on a new address.
func (s *faultSchedule) restart(b *simMachine) {
	if s.rng.IntN(4) == 0 {
		s.address++
		b.unplug()
		b.ip = fmt.Sprintf("10.1.0.%d", s.address)
	}
	s.logf("%s starts at %s", b.name, b.ip)
	b.start()
}

// pause freezes a node for a random time while its guardians keep running.
func (s *faultSchedule) pause(b *simMachine) {
	s.logf("%s is paused", b.name)
	b.pause()
	s.sleep(50*time.Millisecond, 8*time.Second)
	s.logf("%s resumes", b.name)
	b.resume()
}

// adminAction performs a random operator action: a valor change, drain, undrain or step-down.
func (s *faultSchedule) adminAction(b *simMachine) {
	n, l := b.running(), b.blue()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	switch s.rng.IntN(4) {
	case 0:
		s.logf("%s gets another valor", b.name)
		l.SetValor(int64(s.rng.IntN(60)))
	case 1:
		s.logf("%s is drained", b.name)
		_ = n.Drain(ctx, true) // only the invariants matter
	case 2:
		_ = n.Drain(ctx, false)
	default:
		s.logf("%s steps down", b.name)
		_ = n.legionAdmin().StepDown(ctx, "blue", "")
	}
}

// healAll repairs all faults.
func (s *faultSchedule) healAll() {
	s.logf("all faults are repaired")
	s.net.Heal()
	s.net.Loss(0)
	s.dropAnnouncements(false)
	for i, b := range s.all {
		if b.running() == nil {
			b.start()
		}
		_ = b.running().Drain(context.Background(), false) // undraining does not block
		b.blue().SetValor(int64(10 * (i + 1)))
	}
}

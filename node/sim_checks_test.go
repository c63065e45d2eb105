// Simulation harness: a required legion-check or role check, and its invariants.

package node

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/health"
)

// simVolume is what the required check of a machine tests. A check with any other target fails.
type simVolume struct {
	check   health.Check
	missing atomic.Bool
	hung    atomic.Bool // probes wait, and cannot be canceled

	isMissing func() bool // missing.Load, unless a test replaces it
}

// probeCounts summarizes the probes of the volume in one incarnation of a node.
type probeCounts struct {
	passed int
	failed int // consecutive, without those during a pause of the process
}

// requireVolume gives a machine a required check in a legion.
func requireVolume(legion string) machineOption {
	return func(b *simMachine) {
		b.volume = &simVolume{check: health.Check{
			Legion: legion, Target: "cmd:mountpoint", Required: true, Label: "1 (mountpoint)",
			Interval: time.Second, Rise: 2, Fall: 2, Start: 8 * time.Second,
		}}
		b.volume.isMissing = b.volume.missing.Load
		b.cfg.HealthChecks = []health.Check{b.volume.check}
	}
}

// requireRole gives a machine a role check in a legion. The machine has the role while its volume is not missing.
func requireRole(legion string) machineOption {
	return func(b *simMachine) {
		requireVolume(legion)(b)
		b.volume.check.Role = true
		b.cfg.HealthChecks = []health.Check{b.volume.check}
	}
}

// probeVolume executes a check. It fails the test if a lord has not stepped down in time.
func (s *fakeStarter) probeVolume(ctx context.Context, c health.Check) error {
	if c.Target != s.b.volume.check.Target {
		return errors.New("exit status 127")
	}

	for s.b.volume.hung.Load() {
		time.Sleep(100 * time.Millisecond)
	}

	n := s.b.responsive()
	mustStepDown := n != nil && n.legion(c.Legion).IsLord() && !n.legion(c.Legion).Maintenance().Paused

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.b.volume.isMissing() {
		s.probes.passed++
		s.probes.failed = 0
		return nil
	}

	// One more failure is allowed, because an upgrade discards a probe in progress.
	if mustStepDown && s.probes.failed > c.Fall+1 {
		s.b.w.t.Errorf("at %v: %s is still lord after %d failed probes", s.b.w.now(), s.b.name, s.probes.failed)
	}
	if n != nil && ctx.Err() == nil && !n.legion(c.Legion).Maintenance().Paused {
		s.probes.failed++
	}
	return errors.New("exit status 32")
}

// wantVolume fails the test if a workload starts although its required check is not healthy. s.mu must be held.
func (s *fakeStarter) wantVolume(legion string) {
	v := s.b.volume
	if v == nil || v.check.Legion != legion {
		return
	}
	if s.probes.passed < v.check.Rise || s.probes.failed > v.check.Fall {
		s.b.w.t.Errorf("at %v: %s starts the workload of %s after the probes %+v", s.b.w.now(), s.b.name, legion, s.probes)
	}
}

// flappingRole is like requireRole. Except during flapVolumes, only the first of the current machines has the role.
func (s *faultSchedule) flappingRole(legion string) machineOption {
	return func(b *simMachine) {
		requireRole(legion)(b)
		b.volume.isMissing = func() bool {
			if s.flapping.Load() || s.members.Load() == nil {
				return b.volume.missing.Load()
			}
			return b != s.machines()[0]
		}
	}
}

// flapVolumes removes and restores volumes for 30 s. It then clears the hold-downs, so that the cluster can become healthy.
func (s *faultSchedule) flapVolumes(legion string) {
	end := s.now() + 30*time.Second
	s.repeat(2*time.Second, func(rng *rand.Rand, b *simMachine, n *Node) {
		if s.now() < end {
			s.flapping.Store(true)
			if b.volume.check.Role {
				s.checked("role check")
			} else {
				s.checked("required check")
			}
			b.volume.missing.Store(rng.IntN(3) > 0)
			return
		}

		s.restoreVolumes()
		if len(n.leases.State(legion).Standing.HoldDowns) > 0 && b.responsive() != nil {
			_ = n.legionAdmin().Clear(context.Background(), legion) // the next step retries
		}
	})
}

func (s *faultSchedule) restoreVolumes() {
	s.flapping.Store(false)
	for _, b := range s.all() {
		b.volume.missing.Store(false)
	}
}

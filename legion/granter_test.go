package legion

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// readingAt returns a clock reading at offset d on which all three clocks agree.
func readingAt(d time.Duration) clock.Reading {
	d += time.Hour
	return clock.Reading{Boot: d, Mono: d, Raw: d}
}

func testPolicy() grantPolicy {
	return grantPolicy{legion: "blue", quorum: 1, preemptDelay: 10 * time.Second, announceInterval: time.Second, baseSuspension: 3 * time.Second, timing: lord.Defaults()}
}

func liveMember(id string, valor int64) Member {
	return Member{ID: id, Incarnation: 1 << 32, Valor: valor, Vote: "c", Epoch: 7, Alive: true, Fresh: true}
}

func heldBy(id string, phase lord.Phase) lord.State {
	return lord.State{
		Legion: "blue", Phase: phase, Epoch: 7, Holder: id, Incarnation: 1 << 32, Timing: lord.Defaults(), RenewIndex: 9, RenewSeq: 2,
	}
}

// In each case the granter observes one state from time 0 until wait, and then decides.
func TestGranterDecisions(t *testing.T) {
	three := []Member{liveMember("a", 10), liveMember("b", 20), liveMember("c", 30)}
	with := func(change func(*Member)) []Member {
		out := []Member{three[0], three[1], three[2]}
		change(&out[2])
		return out
	}

	n := lord.Defaults()
	vacant := lord.State{Legion: "blue", VacancyIndex: 3}
	after := func(r lord.Reason) lord.State {
		s := heldBy("c", lord.Vacant)
		s.VacancyIndex, s.Reason = 12, r
		return s
	}

	w := n.ExpiryWait()
	for name, tt := range map[string]struct {
		s       lord.State
		members []Member
		rules   func(*grantPolicy)
		wait    time.Duration
		want    []byte // nil means no proposal
	}{
		"first grant after one announce round": {vacant, three, nil, time.Second, lord.Grant("blue", "c", 1<<32, 3, n)},
		"no grant before one round":            {vacant, three, nil, 900 * time.Millisecond, nil},
		"no eligible member":                   {vacant, []Member{liveMember("a", 0)}, nil, time.Minute, nil},
		"below quorum":                         {vacant, three, func(r *grantPolicy) { r.quorum = 4 }, time.Minute, nil},
		"immediate grant after a ticket":       {after(lord.Dead), three, nil, time.Second, lord.Grant("blue", "c", 1<<32, 12, n)},
		"R26 dead incarnation is skipped": {
			func() lord.State {
				s := after(lord.Dead)
				s.Dead = map[string]uint64{"c": 1 << 32}
				return s
			}(),
			three, nil, time.Second, lord.Grant("blue", "b", 1<<32, 12, n),
		},
		"suspended": {
			func() lord.State {
				s := after(lord.Failed)
				s.Suspended = map[string]uint64{"c": 1}
				return s
			}(),
			three, nil, 2 * time.Second, lord.Grant("blue", "b", 1<<32, 12, n),
		},
		"suspension is over": {
			func() lord.State {
				s := after(lord.Failed)
				s.Suspended = map[string]uint64{"c": 1}
				return s
			}(),
			three, nil, 3 * time.Second, lord.Grant("blue", "c", 1<<32, 12, n),
		},
		"suspension doubles": {
			func() lord.State {
				s := after(lord.Failed)
				s.Suspended = map[string]uint64{"c": 2}
				return s
			}(),
			three, nil, 5 * time.Second, lord.Grant("blue", "b", 1<<32, 12, n),
		},
		"R27 offer before its timeout": {heldBy("c", lord.Offered), three, nil, n.Offer - 1, nil},
		"R27 offer at its timeout":     {heldBy("c", lord.Offered), three, nil, n.Offer, lord.Expire("blue", 7, 9)},
		"held: W has not passed":       {heldBy("c", lord.Held), three, nil, w, nil},
		"held: W has passed":           {heldBy("c", lord.Held), three, nil, w + 1, lord.Expire("blue", 7, 9)},
		"R4 W of the grant, not of the config": {
			heldBy("c", lord.Held), three,
			func(r *grantPolicy) { r.timing.Lease = time.Second }, w, nil,
		},
		"releasing: time to stop":      {heldBy("c", lord.Releasing), three, nil, w, nil},
		"releasing: W has passed":      {heldBy("c", lord.Releasing), three, nil, w + 1, lord.Expire("blue", 7, 9)},
		"revoked: W has not passed":    {heldBy("c", lord.Revoked), three, nil, w, nil},
		"revoked: W has passed":        {heldBy("c", lord.Revoked), three, nil, w + 1, lord.Expire("blue", 7, 9)},
		"R33 external does not expire": {heldBy(lord.External, lord.Held), three, nil, time.Hour, nil},
		"higher valor after the delay": {
			heldBy("b", lord.Held), three,
			func(r *grantPolicy) { r.preemptDelay = 2 * time.Second }, 2 * time.Second, lord.Handover("blue", 7, "c"),
		},
		"higher valor before the delay": {
			heldBy("b", lord.Held), three,
			func(r *grantPolicy) { r.preemptDelay = 2 * time.Second }, 1900 * time.Millisecond, nil,
		},
		"higher valor that has not read the log": {
			heldBy("b", lord.Held), with(func(m *Member) { m.Epoch = 6 }),
			func(r *grantPolicy) { r.preemptDelay = 0 }, 4 * time.Second, nil,
		},
		"higher valor without preempt": {
			heldBy("b", lord.Held), three,
			func(r *grantPolicy) { r.preemptDelay, r.noPreempt = 0, true }, 4 * time.Second, nil,
		},
		"equal valor": {
			heldBy("b", lord.Held),
			[]Member{liveMember("b", 30), liveMember("c", 30)},
			func(r *grantPolicy) { r.preemptDelay = 0 }, 4 * time.Second, nil,
		},
		"draining, without preempt": {
			heldBy("c", lord.Held), with(func(m *Member) { m.Draining = true; m.Vote = "b" }),
			func(r *grantPolicy) { r.noPreempt = true }, 0, lord.Handover("blue", 7, "b"),
		},
		"stepped down": {heldBy("c", lord.Held), with(func(m *Member) { m.SteppedDown = true }), nil, 0, lord.Handover("blue", 7, "b")},
		"stepped down alone": {
			heldBy("c", lord.Held),
			[]Member{{ID: "c", Incarnation: 1 << 32, Valor: 3, SteppedDown: true, Alive: true, Fresh: true}},
			nil, time.Second, nil,
		},
		"became an arbiter": {heldBy("c", lord.Held), with(func(m *Member) { m.Valor = 0 }), nil, 0, lord.Handover("blue", 7, "b")},
		"silent holder that renews": {
			heldBy("c", lord.Held), three[:2], nil, 5 * time.Second, nil,
		},
		"votes below quorum for a lease": {
			heldBy("c", lord.Held), three,
			func(r *grantPolicy) { r.quorum = 4 }, n.Lease + 1, lord.Handover("blue", 7, ""),
		},
		"votes below quorum for less": {
			heldBy("c", lord.Held), three,
			func(r *grantPolicy) { r.quorum = 4 }, n.Lease, nil,
		},
		"R28 a new era grants nothing for W": {
			lord.State{Legion: "blue", VacancyIndex: 2, Era: 5, EraIndex: 2}, three, nil, w, nil,
		},
		"R28 the release of a lease from an earlier era does not end the wait": {
			lord.State{Legion: "blue", Epoch: 1 << 40, RenewIndex: 2, VacancyIndex: 3, Era: 1, EraIndex: 2}, three, nil, w, nil,
		},
		"R28 a grant in the new era ends the wait": {
			lord.State{Legion: "blue", Epoch: 1 << 48, RenewIndex: 3, VacancyIndex: 4, Era: 1, EraIndex: 2}, three, nil, w, lord.Grant("blue", "c", 1<<32, 4, n),
		},
		"R28 a new era grants after W": {
			lord.State{Legion: "blue", VacancyIndex: 2, Era: 5, EraIndex: 2}, three, nil, w + 1, lord.Grant("blue", "c", 1<<32, 2, n),
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := testPolicy()
			if tt.rules != nil {
				tt.rules(&r)
			}
			g := newGranter(r)
			for step := time.Duration(0); step < tt.wait; step += 100 * time.Millisecond {
				g.observe(readingAt(step), tt.s, tt.members, "a")
			}

			g.observe(readingAt(tt.wait), tt.s, tt.members, "a")
			p, _ := g.decide(readingAt(tt.wait), tt.s)
			if !cmp.Equal(p.cmd, tt.want) {
				t.Errorf("decide = %x (%s %s, %s), want %x", p.cmd, p.kind, p.node, p.reason, tt.want)
			}
		})
	}
}

// A granter receives no votes while it is cut off or paused, so that time says nothing about the lord's support.
func TestWaitForVotesExcludesAbsence(t *testing.T) {
	for _, absence := range []string{"cut off", "paused"} {
		t.Run(absence, func(t *testing.T) {
			policy := testPolicy()
			policy.quorum = 3
			g := newGranter(policy)
			s := heldBy("c", lord.Held)
			members := []Member{liveMember("a", 10), liveMember("c", 30)}

			poll := func(when time.Duration) bool {
				s.RenewIndex++ // the holder keeps renewing
				g.observe(readingAt(when), s, members, "a")
				_, ok := g.decide(readingAt(when), s)
				return ok
			}

			const returned = time.Minute
			poll(0)
			if absence == "cut off" {
				g.leaderless = true
				for now := reconcileInterval; now < returned; now += reconcileInterval {
					poll(now)
				}
				g.leaderless = false
			}

			due := returned + s.Timing.Lease + reconcileInterval
			for now := returned; now < due; now += reconcileInterval {
				if poll(now) {
					t.Fatalf("proposed a handover %s after the return, want a wait of %s first", now-returned, s.Timing.Lease)
				}
			}

			if !poll(due) {
				t.Errorf("no handover proposed %s after the return", due-returned)
			}
		})
	}
}

// A granter that was paused must not count the pause toward the preempt delay. The member with higher valor, which may
// be the granter's own node, has to wait for the full delay again.
func TestPreemptDelayRestartsAfterPause(t *testing.T) {
	r := testPolicy()
	r.preemptDelay = 2 * time.Second
	g, s := newGranter(r), heldBy("b", lord.Held)
	three := []Member{liveMember("a", 10), liveMember("b", 20), liveMember("c", 30)}

	poll := func(when time.Duration) bool {
		s.RenewIndex++ // the holder keeps renewing
		g.observe(readingAt(when), s, three, "a")
		_, ok := g.decide(readingAt(when), s)
		return ok
	}

	poll(0)
	const thaw = time.Minute
	for step := thaw; step < thaw+r.preemptDelay; step += 100 * time.Millisecond {
		if poll(step) {
			t.Fatalf("proposed a handover %s after a pause, want the delay of %s first", step-thaw, r.preemptDelay)
		}
	}

	if !poll(thaw + r.preemptDelay) {
		t.Errorf("no handover proposed %s after the pause", r.preemptDelay)
	}
}

func TestRevokeAfterStopGrace(t *testing.T) {
	g := newGranter(testPolicy())
	s := heldBy("c", lord.Releasing)
	limit := s.Timing.StopGrace + lease.RevokeMargin
	var when time.Duration

	for step := time.Duration(0); when == 0 && step < time.Minute; step += 100 * time.Millisecond {
		s.RenewIndex++ // the holder keeps renewing while it stops
		g.observe(readingAt(step), s, nil, "a")
		if p, ok := g.decide(readingAt(step), s); ok {
			if !cmp.Equal(p.cmd, lord.Revoke("blue", 7)) {
				t.Fatalf("decide = %s: %s", p.kind, p.reason)
			}
			when = step
		}
	}

	if when <= limit || when > limit+200*time.Millisecond {
		t.Errorf("revoked after %v, want just over %v", when, limit)
	}
}

// R6: a granter times a lease from when it first saw the renewal applied, also after a restart.
func TestGranterCountsFromObservedRenewal(t *testing.T) {
	s := heldBy("c", lord.Held)
	w := s.Timing.ExpiryWait()
	old, young := newGranter(testPolicy()), newGranter(testPolicy())
	old.observe(readingAt(0), s, nil, "a")
	young.observe(readingAt(3*time.Second), s, nil, "b")

	for _, tt := range []struct {
		g    *granter
		now  time.Duration
		want bool
	}{{old, w, false}, {old, w + 1, true}, {young, w + 1, false}, {young, w + 3*time.Second, false}, {young, w + 3*time.Second + 1, true}} {
		tt.g.observe(readingAt(tt.now), s, nil, "a")
		if p, _ := tt.g.decide(readingAt(tt.now), s); (p.kind == "expire") != tt.want {
			t.Errorf("at %v: %q, want an expire: %v", tt.now, p.kind, tt.want)
		}
	}

	// The same log index in another era is a different renewal.
	s.Era++
	old.observe(readingAt(2*w), s, nil, "a")
	if p, _ := old.decide(readingAt(2*w), s); p.kind == "expire" {
		t.Error("lease expired based on a renewal from another era")
	}
}

// R5: the granter measures the lease on the slower of its clocks.
func TestGranterUsesSlowerClock(t *testing.T) {
	s := heldBy("c", lord.Held)
	g := newGranter(testPolicy())
	g.observe(clock.Reading{}, s, nil, "a")
	now := clock.Reading{Boot: time.Hour, Mono: 6 * time.Second, Raw: 5 * time.Second}
	g.observe(now, s, nil, "a")
	if p, _ := g.decide(now, s); p.kind == "expire" {
		t.Error("expired by the faster clock")
	}
}

func TestMissedOfferExcludesNodeTemporarily(t *testing.T) {
	g := newGranter(testPolicy())
	members := []Member{liveMember("b", 20), liveMember("c", 30)}
	g.observe(readingAt(0), heldBy("c", lord.Offered), members, "b")
	s := heldBy("c", lord.Vacant)
	s.VacancyIndex, s.Reason = 12, lord.Missed

	for _, tt := range []struct {
		now  time.Duration
		want string
	}{{1100 * time.Millisecond, "b"}, {4 * time.Second, "b"}, {4200 * time.Millisecond, "c"}} {
		g.observe(readingAt(tt.now), s, members, "b")
		if p, ok := g.decide(readingAt(tt.now), s); !ok || p.node != tt.want {
			t.Errorf("at %v: grant to %q, want %q", tt.now, p.node, tt.want)
		}
	}
}

func TestGrantTakesLongerStopTimesOfCandidateAndGranter(t *testing.T) {
	granterTimes := StopTimes{StopGrace: 10 * time.Second, Cleanup: 5 * time.Second}
	for name, tt := range map[string]struct{ announced, want StopTimes }{
		"not announced": {StopTimes{}, granterTimes},
		"stop-grace":    {StopTimes{StopGrace: time.Minute}, StopTimes{StopGrace: time.Minute, Cleanup: 5 * time.Second}},
		"cleanup":       {StopTimes{StopGrace: time.Second, Cleanup: time.Hour}, StopTimes{StopGrace: 10 * time.Second, Cleanup: time.Hour}},
	} {
		members := []Member{liveMember("a", 0), liveMember("b", 20), liveMember("c", 30)}
		members[1].StopTimes = StopTimes{StopGrace: time.Hour, Cleanup: time.Hour} // not the candidate
		members[2].StopTimes = tt.announced

		policy := testPolicy()
		policy.timing.StopGrace = granterTimes.StopGrace
		policy.timing.Cleanup = granterTimes.Cleanup
		g := newGranter(policy)
		vacant := lord.State{Legion: "blue", VacancyIndex: 3}
		g.observe(readingAt(0), vacant, members, "a")
		got, _ := g.decide(readingAt(time.Second), vacant)

		want := policy.timing
		want.StopGrace = tt.want.StopGrace
		want.Cleanup = tt.want.Cleanup
		if diff := cmp.Diff(lord.Grant("blue", "c", 1<<32, 3, want), got.cmd); diff != "" {
			t.Errorf("%s: grant (-want +got):\n%s", name, diff)
		}
	}
}

func TestMemberThatChecksMovesDoesNotPreempt(t *testing.T) {
	for _, checks := range []bool{false, true} {
		members := []Member{liveMember("b", 20), liveMember("c", 30)}
		members[1].ChecksMoves = checks
		policy := testPolicy()
		policy.preemptDelay = 0
		g := newGranter(policy)

		g.observe(readingAt(0), heldBy("b", lord.Held), members, "b")
		if _, due := g.decide(readingAt(0), heldBy("b", lord.Held)); due == checks {
			t.Errorf("ChecksMoves = %v: handover is due = %v", checks, due)
		}
	}
}

func TestGrantAfterRecoveryWaitsForCleanupOfAnyMember(t *testing.T) {
	members := []Member{liveMember("a", 0), liveMember("b", 20), liveMember("c", 30)}
	members[1].StopTimes.Cleanup = time.Minute
	recovered := lord.State{Legion: "blue", EraIndex: 3, VacancyIndex: 3}
	g := newGranter(testPolicy())
	g.observe(readingAt(0), recovered, members, "a")

	for wait, want := range map[time.Duration]bool{time.Minute: false, 70 * time.Second: true} {
		if _, due := g.decide(readingAt(wait), recovered); due != want {
			t.Errorf("after %v: grant is due = %v, want %v", wait, due, want)
		}
	}
}

package lease

import (
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const testIncarnation = 5<<32 | 1

// holderScript drives one holder through a test and records the actions that it returns.
type holderScript struct {
	t   *testing.T
	h   *Holder
	s   lord.State
	all []Action
}

func newHolderScript(t *testing.T) *holderScript {
	return &holderScript{t: t, h: NewHolder("blue", "c", testIncarnation, true), s: lord.State{
		Legion: "blue", Phase: lord.Offered, Epoch: 7, Holder: "c", Incarnation: testIncarnation, Timing: lord.Defaults(), RenewIndex: 7,
	}}
}

func (s *holderScript) record(out []Action) []Action {
	s.all = append(s.all, out...)
	return out
}

func (s *holderScript) step(d time.Duration) []Action {
	return s.record(s.h.Step(readingAt(d), s.s, Intent{}))
}

func (s *holderScript) reply(d time.Duration, seq uint64, code op.Code) []Action {
	return s.record(s.h.OnRenewalReply(readingAt(d), 7, seq, code))
}

// becomeLord makes the holder lord at time 0, with its workload running.
func (s *holderScript) becomeLord() {
	s.step(0)
	s.reply(time.Millisecond, 1, op.OK)
	s.s.Phase, s.s.RenewSeq = lord.Held, 1
	s.record(s.h.OnWorkloadStarted(readingAt(2*time.Millisecond), 7, true))
	if s.h.phase != Lord || s.h.workload != workloadUp {
		s.t.Fatalf("phase %d, workload %d after the first reply", s.h.phase, s.h.workload)
	}
}

func hasAction(list []Action, do ActionKind) bool {
	for _, a := range list {
		if a.Kind == do {
			return true
		}
	}
	return false
}

func (s *holderScript) want(list []Action, does ...ActionKind) {
	s.t.Helper()
	for _, do := range does {
		if !hasAction(list, do) {
			s.t.Errorf("%+v, want it to contain %d", list, do)
		}
	}
	if len(does) == 0 && len(list) > 0 {
		s.t.Errorf("%+v, want nothing", list)
	}
}

func TestHolderIsNotLordBeforeFirstRenewal(t *testing.T) { // R7
	p := newHolderScript(t)
	p.want(p.step(0), DoRenew)
	if p.h.Snapshot() != nil {
		t.Error("lord before the first renewal was confirmed")
	}
	p.want(p.reply(time.Millisecond, 1, op.OK), DoBecomeLord, DoStart)
	if l := p.h.Snapshot(); l.ValidFor(readingAt(0)) != 3500*time.Millisecond || l.ValidFor(readingAt(3500*time.Millisecond)) > 0 {
		t.Errorf("valid for %v at 0", l.ValidFor(readingAt(0)))
	}
}

func TestHolderIsNotLordAfterLateFirstReply(t *testing.T) { // R7
	p := newHolderScript(t)
	p.step(0)
	p.step(100 * time.Millisecond)
	p.want(p.reply(3100*time.Millisecond, 1, op.OK)) // only 0.4 s remain until the soft deadline at 3.5 s
	if p.h.Snapshot() != nil {
		t.Error("lord although the soft deadline is too close")
	}
	p.want(p.reply(3050*time.Millisecond, 2, op.OK), DoBecomeLord) // sent at 0.1 s, so more than 0.5 s remain
}

func TestReplyConfirmsOnlyItsOwnRenewal(t *testing.T) { // R8
	p := newHolderScript(t)
	p.becomeLord()
	p.step(500 * time.Millisecond)  // seq 2
	p.step(600 * time.Millisecond)  // 3
	p.step(1000 * time.Millisecond) // 4

	for _, tt := range []struct {
		seq   uint64
		since time.Duration
	}{{3, 600 * time.Millisecond}, {2, 600 * time.Millisecond}, {3, 600 * time.Millisecond}, {99, 600 * time.Millisecond}, {4, 1000 * time.Millisecond}} {
		p.reply(1100*time.Millisecond, tt.seq, op.OK)
		if p.h.leaseStart != readingAt(tt.since) {
			t.Errorf("after the reply to %d the lease counts from %v, want %v", tt.seq, p.h.leaseStart.Boot-time.Hour, tt.since)
		}
	}
}

func TestHolderRetriesUnconfirmedRenewals(t *testing.T) { // R9
	p := newHolderScript(t)
	p.becomeLord()
	var sent []Action
	var when []time.Duration

	for d := 10 * time.Millisecond; d < time.Second; d += 10 * time.Millisecond {
		for _, a := range p.step(d) {
			if a.Kind == DoRenew {
				sent, when = append(sent, a), append(when, d)
			}
		}
		if d == 750*time.Millisecond {
			p.reply(d, sent[1].Seq, op.OK) // the second attempt of the round
		}
	}

	wantWhen := []time.Duration{500, 600, 700}
	if len(sent) != len(wantWhen) {
		t.Fatalf("renewals at %v, want at %v ms", when, wantWhen)
	}

	for i, a := range sent {
		if when[i] != wantWhen[i]*time.Millisecond || a.Attempt != i || a.Seq != uint64(i+2) {
			t.Errorf("renewal %d at %v: %+v", i, when[i], a)
		}
	}
}

func TestHolderAbortsAtSoftDeadline(t *testing.T) { // R11, R13
	p := newHolderScript(t)
	p.becomeLord()
	p.step(500 * time.Millisecond)
	if p.step(3499 * time.Millisecond); hasAction(p.all, DoLoseLordship) {
		t.Fatal("lost before the soft deadline")
	}

	// The reply that would have extended the lease arrives just too late.
	p.want(p.reply(3500*time.Millisecond, 2, op.OK), DoLoseLordship, DoAbort)
	if hasAction(p.all, DoExtend) && p.h.leaseStart != readingAt(0) {
		t.Error("a late reply moved the deadline")
	}
	p.want(p.step(3999 * time.Millisecond))
	p.want(p.step(4*time.Second), DoKill) // at D - K the main process kills the workload
	p.want(p.step(4100 * time.Millisecond))
	p.want(p.record(p.h.OnWorkloadDown(readingAt(4150*time.Millisecond), 7, WorkloadOutcome{Undone: true})))

	out := p.step(4151 * time.Millisecond)
	p.want(out, DoRelease)
	if out[0].Reason != lord.Lost || out[0].Epoch != 7 || out[0].Incarnation != testIncarnation {
		t.Errorf("release %+v", out[0])
	}

	p.h.OnReleased(7)
	p.want(p.step(4200 * time.Millisecond)) // the replicated state still shows the epoch, but it is not resumed
	p.s.Epoch, p.s.Phase = 9, lord.Offered
	p.want(p.step(5*time.Second), DoRenew)
}

func TestKillDeadlineFollowsEachRenewal(t *testing.T) { // R13
	p := newHolderScript(t)
	p.becomeLord()
	p.s.Phase = lord.Releasing
	p.want(p.step(500*time.Millisecond), DoLoseLordship, DoStop, DoRenew)
	p.want(p.reply(510*time.Millisecond, 2, op.OK), DoExtend) // renewals continue during a graceful stop
	p.want(p.step(4*time.Second), DoAbort)                    // the extended soft deadline
	p.want(p.step(4500*time.Millisecond), DoKill)
}

func TestHolderAbortsWhenRenewalIsRefused(t *testing.T) { // R14
	p := newHolderScript(t)
	p.becomeLord()
	p.step(500 * time.Millisecond)
	p.want(p.reply(510*time.Millisecond, 2, op.Refused), DoLoseLordship, DoAbort)
}

func TestHolderAbortsWhenStateEndsEpoch(t *testing.T) { // R14
	for name, change := range map[string]func(*lord.State){
		"vacant":      func(s *lord.State) { s.Phase = lord.Vacant },
		"revoked":     func(s *lord.State) { s.Phase = lord.Revoked },
		"later epoch": func(s *lord.State) { s.Epoch, s.Holder, s.Phase = 9, "b", lord.Held },
	} {
		p := newHolderScript(t)
		p.becomeLord()
		change(&p.s)
		if out := p.step(300 * time.Millisecond); !hasAction(out, DoLoseLordship) || !hasAction(out, DoAbort) {
			t.Errorf("%s: %+v, want it to stop", name, out)
		}
	}

	p := newHolderScript(t)
	p.becomeLord()
	p.s.Epoch, p.s.Phase = 3, lord.Vacant // a lagging replica
	if out := p.step(300 * time.Millisecond); hasAction(out, DoLoseLordship) {
		t.Error("stopped for an older epoch")
	}
}

func TestGracefulStopRenewsUntilWorkloadIsDown(t *testing.T) { // R15
	p := newHolderScript(t)
	p.becomeLord()
	out := p.record(p.h.Step(readingAt(300*time.Millisecond), p.s, Intent{Decline: true, Quit: true}))
	p.want(out, DoLoseLordship, DoStop)
	if p.h.Snapshot() != nil {
		t.Error("lord while stopping")
	}
	p.want(p.step(500*time.Millisecond), DoRenew)

	p.record(p.h.OnWorkloadDown(readingAt(600*time.Millisecond), 7, WorkloadOutcome{Undone: true}))
	out = p.step(601 * time.Millisecond)
	p.want(out, DoRelease)
	if hasAction(out, DoRenew) || out[0].Reason != lord.Planned {
		t.Errorf("%+v, want one planned release", out)
	}
	p.want(p.step(700 * time.Millisecond)) // the Release is not retried yet
	p.want(p.step(900*time.Millisecond), DoRelease)

	p.s.Phase = lord.Vacant
	p.step(910 * time.Millisecond)
	if p.h.Busy() {
		t.Error("busy after the replicated state showed the release")
	}
}

func TestFailedUnlordHookPreventsRelease(t *testing.T) { // R16
	p := newHolderScript(t)
	p.becomeLord()
	p.record(p.h.Step(readingAt(300*time.Millisecond), p.s, Intent{Decline: true, Quit: true}))
	p.want(p.record(p.h.OnWorkloadDown(readingAt(600*time.Millisecond), 7, WorkloadOutcome{})), DoAlarm)
	for d := 700 * time.Millisecond; d < 10*time.Second; d += 100 * time.Millisecond {
		p.want(p.step(d))
	}
}

func TestHookFailureIsReportedAfterLeaseExpiry(t *testing.T) {
	p := newHolderScript(t)
	p.becomeLord()
	p.record(p.h.OnWorkloadStopping(readingAt(300*time.Millisecond), 7))
	p.want(p.record(p.h.OnWorkloadDown(readingAt(600*time.Millisecond), 7, WorkloadOutcome{HookFailed: true})), DoAlarm)
	if p.h.Busy() || p.h.HandoffBlocker(readingAt(601*time.Millisecond)) != "" {
		t.Error("the holder blocks shutdown or handoff while it only waits for expiry")
	}

	lease := p.h.timing.Lease // last renewed at time 0
	for d := 700 * time.Millisecond; d < lease; d += 100 * time.Millisecond {
		p.want(p.step(d))
	}
	out := p.step(lease)
	p.want(out, DoRelease)
	if out[0].Reason != lord.Failed {
		t.Errorf("reason %v, want %v", out[0].Reason, lord.Failed)
	}
}

func TestHolderReleasesAfterGuardianExits(t *testing.T) { // R20
	p := newHolderScript(t)
	p.becomeLord()
	p.want(p.record(p.h.OnWorkloadStopping(readingAt(300*time.Millisecond), 7)), DoLoseLordship, DoAbort)
	p.want(p.step(500 * time.Millisecond)) // no renewals
	p.record(p.h.OnWorkloadDown(readingAt(600*time.Millisecond), 7, WorkloadOutcome{HookFailed: true, Undone: true}))
	out := p.step(601 * time.Millisecond)
	p.want(out, DoRelease)
	if out[0].Reason != lord.Failed {
		t.Errorf("reason %v, want %v", out[0].Reason, lord.Failed)
	}
}

func TestHolderReleasesWhenGuardianFailsToStart(t *testing.T) {
	p := newHolderScript(t)
	p.step(0)
	p.reply(time.Millisecond, 1, op.OK)
	p.want(p.record(p.h.OnWorkloadStarted(readingAt(2*time.Millisecond), 7, false)), DoLoseLordship)
	out := p.step(3 * time.Millisecond)
	p.want(out, DoRelease)
	if out[0].Reason != lord.Failed {
		t.Errorf("reason %v, want %v", out[0].Reason, lord.Failed)
	}
}

func TestHolderDoesNotReleaseWhileGuardianStarts(t *testing.T) {
	p := newHolderScript(t)
	p.step(0)
	p.reply(time.Millisecond, 1, op.OK)
	p.want(p.step(10*time.Second), DoLoseLordship, DoKill) // the main process was paused for a long time
	if hasAction(p.step(10100*time.Millisecond), DoRelease) {
		t.Error("released while the workload may be starting")
	}
	p.want(p.record(p.h.OnWorkloadStarted(readingAt(10200*time.Millisecond), 7, true)), DoAbort, DoKill)
}

func TestOldIncarnationEpochIsReleasedNotRenewed(t *testing.T) { // R30, R31
	p := newHolderScript(t)
	p.s.Phase, p.s.Incarnation = lord.Held, 4<<32|9
	out := p.step(0)
	p.want(out, DoRelease)
	if len(out) != 1 || out[0].Incarnation != p.s.Incarnation || out[0].Reason != lord.Dead {
		t.Errorf("%+v, want one release of the old incarnation", out)
	}
	p.want(p.step(100 * time.Millisecond))
	p.want(p.step(300*time.Millisecond), DoRelease)

	p.h.swept = false
	p.want(p.step(time.Second))
	p.h.swept, p.h.FirstLocalIncarnation = true, 5 // on a cloned node, that incarnation may still run elsewhere
	p.want(p.step(1500 * time.Millisecond))
	p.h.FirstLocalIncarnation = 4
	p.s.Incarnation = 6<<32 | 9 // a later incarnation must not be released
	p.want(p.step(2 * time.Second))
}

func TestHolderDeclinesOfferWithoutRenewing(t *testing.T) {
	p := newHolderScript(t)
	out := p.record(p.h.Step(readingAt(0), p.s, Intent{Decline: true}))
	p.want(out, DoRelease)
	if hasAction(out, DoRenew) || out[0].Reason != lord.Declined {
		t.Errorf("%+v, want only a declining release", out)
	}
}

func TestLeaseValidityUsesFasterClock(t *testing.T) { // R5
	p := newHolderScript(t)
	p.becomeLord()
	now := readingAt(0)
	now.Raw += 3600 * time.Millisecond
	if p.h.Snapshot().ValidFor(now) > 0 {
		t.Error("valid by the slower clock")
	}

	now = readingAt(0)
	now.Boot += time.Hour // the machine was suspended
	if p.h.Snapshot().ValidFor(now) > 0 {
		t.Error("valid after a suspend")
	}

	now = readingAt(0)
	now.Mono += time.Hour // the holder does not use this clock
	if p.h.Snapshot().ValidFor(now) <= 0 {
		t.Error("lease invalidated by the monotonic clock, which the holder must ignore")
	}
}

func TestNextWakeupMeetsKillDeadline(t *testing.T) {
	p := newHolderScript(t)
	p.becomeLord()
	moment := 2 * time.Millisecond
	for !hasAction(p.all, DoKill) {
		wait := p.h.NextWakeup(readingAt(moment), 100*time.Millisecond)
		moment += max(wait, time.Microsecond)
		p.step(moment)
		if moment > 10*time.Second {
			t.Fatal("no kill")
		}
	}

	if moment < 4*time.Second || moment > 4*time.Second+time.Millisecond {
		t.Errorf("killed at %v, want at 4 s", moment)
	}
}

func TestHolderAlignsRenewalsWithoutDelayingThem(t *testing.T) {
	const ms = time.Millisecond
	for aligned, want := range map[bool][]time.Duration{
		false: {130 * ms, 630 * ms, 1130 * ms},
		true:  {130 * ms, 500 * ms, 1000 * ms, 1500 * ms},
	} {
		p := newHolderScript(t)
		p.h.AlignRenewals = aligned
		var got []time.Duration
		for now := 130 * ms; now < 1600*ms; now += max(p.h.NextWakeup(readingAt(now), time.Hour), ms) {
			if hasAction(p.step(now), DoRenew) {
				got = append(got, now)
				p.reply(now, p.h.seq, op.OK)
			}
		}

		if !slices.Equal(got, want) {
			t.Errorf("aligned %t: renewals at %v, want %v", aligned, got, want)
		}
	}
}

// afterUpgrade returns a new holder that resumes from the handoff of the script's holder, and its first actions.
func (s *holderScript) afterUpgrade(d time.Duration) (*holderScript, []Action) {
	next := &holderScript{t: s.t, h: NewHolder("blue", "c", testIncarnation, true), s: s.s}
	return next, next.record(next.h.Resume(readingAt(d), s.h.Handoff()))
}

func TestHolderResumesLeaseAfterUpgrade(t *testing.T) { // R10, R29
	p := newHolderScript(t)
	p.becomeLord()
	p.step(500 * time.Millisecond) // seq 2, still pending at the upgrade
	next, out := p.afterUpgrade(900 * time.Millisecond)
	p.want(out, DoExtend)
	if next.h.leaseLeft(readingAt(0)) != lord.Defaults().Lease || next.h.Snapshot().ValidFor(readingAt(0)) != 3500*time.Millisecond {
		t.Errorf("the lease counts from %v, want 0", next.h.leaseStart.Boot-time.Hour)
	}

	out = next.step(900 * time.Millisecond)
	p.want(out, DoRenew)
	if len(out) != 1 || out[0].Seq != 3 || out[0].Attempt != 0 {
		t.Errorf("%+v, want one renewal with an unused sequence number", out)
	}
	p.want(next.reply(910*time.Millisecond, 2, op.OK)) // a reply to the previous binary is ignored
	if next.h.leaseStart != readingAt(0) {
		t.Error("a reply to the previous binary extended the lease")
	}
	p.want(next.reply(920*time.Millisecond, 3, op.OK), DoExtend)
	if next.h.leaseStart != readingAt(900*time.Millisecond) {
		t.Errorf("lease starts at %v after the reply", next.h.leaseStart.Boot-time.Hour)
	}
}

func TestHolderAbortsWhenResumedPastDeadline(t *testing.T) { // R10, R11, R13
	p := newHolderScript(t)
	p.becomeLord()
	next, out := p.afterUpgrade(3500 * time.Millisecond)
	p.want(out, DoLoseLordship, DoAbort)
	if hasAction(next.step(3600*time.Millisecond), DoRenew) || next.h.Snapshot() != nil {
		t.Error("lord, or renewing, after the soft deadline")
	}
	_, out = p.afterUpgrade(4 * time.Second)
	p.want(out, DoLoseLordship, DoAbort, DoKill)
}

func TestHolderDoesNotResumeStoppingEpoch(t *testing.T) {
	p := newHolderScript(t)
	p.becomeLord()
	p.record(p.h.Step(readingAt(300*time.Millisecond), p.s, Intent{Quit: true}))
	if reason := p.h.HandoffBlocker(readingAt(300 * time.Millisecond)); reason == "" {
		t.Error("handoff allowed while stopping")
	}
	next, out := p.afterUpgrade(400 * time.Millisecond) // handed off while stopping, so the epoch is not resumed
	p.want(out)
	p.want(next.step(500 * time.Millisecond)) // although the replicated state still shows this node as holder
	next.s.Epoch, next.s.Phase = 9, lord.Offered
	p.want(next.step(600*time.Millisecond), DoRenew)
}

func TestHolderBlocksHandoffDuringTransitions(t *testing.T) {
	p := newHolderScript(t)
	check := func(d time.Duration, want bool) {
		t.Helper()
		if reason := p.h.HandoffBlocker(readingAt(d)); (reason == "") != want {
			t.Errorf("at %v handoffBlocker = %q, want handoff allowed: %t", d, reason, want)
		}
	}

	check(0, true)
	p.step(0)
	check(0, false) // offered
	p.reply(time.Millisecond, 1, op.OK)
	check(time.Millisecond, false) // the guardian is starting

	p.s.Phase = lord.Held
	p.record(p.h.OnWorkloadStarted(readingAt(2*time.Millisecond), 7, true))
	check(2*time.Millisecond, true)
	check(1100*time.Millisecond, false) // renewals are late
}

// The soft deadline and the kill time are measured on the faster clock (R5).
func TestHolderDeadlinesUseFasterClock(t *testing.T) {
	for name, run := range map[string]func(*clock.Reading, time.Duration){
		"a suspended machine": func(r *clock.Reading, d time.Duration) { r.Boot += d },
		"a slewed clock":      func(r *clock.Reading, d time.Duration) { r.Raw += d },
	} {
		p := newHolderScript(t)
		p.becomeLord()
		now := readingAt(time.Second)
		run(&now, 2500*time.Millisecond) // L - G
		if p.record(p.h.Step(now, p.s, Intent{})); !hasAction(p.all, DoLoseLordship) {
			t.Errorf("%s: lord past the soft deadline", name)
		}

		now = readingAt(time.Second)
		run(&now, 3*time.Second) // L - K
		if p.record(p.h.Step(now, p.s, Intent{})); !hasAction(p.all, DoKill) {
			t.Errorf("%s: nothing is killed at the kill time", name)
		}
	}
}

func readingAt(d time.Duration) clock.Reading {
	d += time.Hour
	return clock.Reading{Boot: d, Mono: d, Raw: d}
}

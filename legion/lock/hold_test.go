package lock

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv/memnet"
	"github.com/cohortd/cohort/legion/lease"
)

// holdScript runs Hold against a scripted node and a scripted workload, and records the calls to both. It is the Client,
// the starter and the workload.
type holdScript struct {
	t      *testing.T
	begin  time.Time
	clock  *memnet.Clock
	cancel context.CancelFunc
	done   chan struct{}
	result Result
	err    error
	log    bytes.Buffer

	mu       sync.Mutex
	failure  error // the node's response to every request, or errNodeHangs
	offset   time.Duration
	offer    api.LockStatus
	renewal  api.LockStatus
	startErr error
	notClean bool
	hung     int // requests that the paused node has received
	polls    int // requests to acquire that are in progress
	acquires []api.AcquireLockRequest
	releases []api.ReleaseLockRequest
	spec     lease.WorkloadSpec
	last     map[string]time.Duration // time of the last call of each kind

	ended, down chan struct{}
	end         func()
}

var (
	errNodeHangs = errors.New("the node is paused")
	errNodeDown  = &api.Error{Kind: api.Unreachable, Message: "no node is running"}
)

const scriptLatency = time.Millisecond

// runHoldScript calls Hold after setup has changed the script or the options, and then runs test.
func runHoldScript(t *testing.T, setup func(*holdScript, *Options), test func(*holdScript)) {
	synctest.Test(t, func(t *testing.T) {
		p := &holdScript{
			t: t, begin: time.Now(), clock: memnet.NewClock(1, time.Hour), done: make(chan struct{}), offer: api.LockOffered, renewal: api.LockHeld,
			last: map[string]time.Duration{}, ended: make(chan struct{}), down: make(chan struct{}),
		}

		p.end = sync.OnceFunc(func() { close(p.ended) })
		o := Options{Name: "jobs", StopGrace: 20 * time.Second, Clock: p.clock, Log: slog.New(slog.NewTextHandler(&p.log, nil))}
		if setup != nil {
			setup(p, &o)
		}

		var ctx context.Context
		ctx, p.cancel = context.WithCancel(t.Context())
		go func() {
			defer close(p.done)
			p.result, p.err = Hold(ctx, p, o, p)
			p.note("return")
		}()
		test(p)
	})
}

func (s *holdScript) with(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

func (s *holdScript) note(call string) { s.with(func() { s.last[call] = time.Since(s.begin) }) }

// at advances the time to d, and then changes the script.
func (s *holdScript) at(d time.Duration, change func()) {
	synctest.Sleep(time.Until(s.begin.Add(d)))
	s.with(change)
}

// exit makes the last process of the workload exit.
func (s *holdScript) exit() { s.end(); close(s.down) }

// wantCall checks that the last call of a kind was at the given time, give or take a few round trips.
func (s *holdScript) wantCall(call string, want time.Duration) {
	s.t.Helper()
	if got, ok := s.last[call]; !ok || (got-want).Abs() > 10*scriptLatency {
		s.t.Errorf("calls %v, want the last %s at %v", s.last, call, want)
	}
}

func (s *holdScript) wantNo(calls ...string) {
	s.t.Helper()
	for _, call := range calls {
		if at, ok := s.last[call]; ok {
			s.t.Errorf("unexpected %s at %v", call, at)
		}
	}
}

func (s *holdScript) wantOutcome(want Outcome, at time.Duration) {
	s.t.Helper()
	select {
	case <-s.done:
	case <-time.After(time.Hour):
		s.t.Fatalf("Hold does not return; calls %v", s.last)
	}
	if s.result.Outcome != want || s.err != nil {
		s.t.Errorf("Hold = %+v, %v, want %v", s.result, s.err, want)
	}
	s.wantCall("return", at)
}

// serve runs do unless the node fails.
func (s *holdScript) serve(ctx context.Context, call string, do func()) (err error) {
	time.Sleep(scriptLatency)
	if s.with(func() { err = s.failure }); errors.Is(err, errNodeHangs) {
		s.with(func() { s.hung++ })
		<-ctx.Done()
		return errNodeDown
	}
	if err == nil {
		s.note(call)
		s.with(do)
	}
	return err
}

func (s *holdScript) Clock(ctx context.Context) (a api.ClockResponse, err error) {
	err = s.serve(ctx, "clock", func() { a.Boot = s.clock.Now().Boot + s.offset })
	return a, err
}

func (s *holdScript) AcquireLock(ctx context.Context, r api.AcquireLockRequest) (a api.AcquireLockResponse, err error) {
	err = s.serve(ctx, "acquire", func() {
		n := lord.Defaults()
		n.StopGrace = r.StopGrace
		a = api.AcquireLockResponse{Status: s.offer, Epoch: r.After + 7, Timing: encodeTiming(n), Holder: "b"}
		s.acquires = append(s.acquires, r)
	})

	if a.Status == api.LockWaiting {
		s.with(func() { s.polls++ })
		defer s.with(func() { s.polls-- })
		select {
		case <-time.After(time.Second - 2*scriptLatency):
		case <-ctx.Done():
			return a, errNodeDown
		}
	}
	return a, err
}

func (s *holdScript) RenewLock(ctx context.Context, _ api.RenewLockRequest) (a api.RenewLockResponse, err error) {
	err = s.serve(ctx, "renew", func() { a.Status = s.renewal })
	return a, err
}

func (s *holdScript) ReleaseLock(ctx context.Context, r api.ReleaseLockRequest) (api.ReleaseLockResponse, error) {
	return api.ReleaseLockResponse{}, s.serve(ctx, "release", func() { s.releases = append(s.releases, r) })
}

func (s *holdScript) Start(spec lease.WorkloadSpec) (lease.Workload, error) {
	s.note("start")
	s.with(func() { s.spec = spec })
	return s, s.startErr
}

func (s *holdScript) Extend(clock.Reading)     { s.note("extend") }
func (s *holdScript) Stop(grace time.Duration) { s.note("stop " + grace.String()); s.end() }
func (s *holdScript) Abort()                   { s.note("abort"); s.end() }
func (s *holdScript) Kill()                    { s.note("kill") }
func (s *holdScript) Ended() <-chan struct{}   { return s.ended }
func (s *holdScript) Down() <-chan struct{}    { return s.down }
func (s *holdScript) Outcome() lease.WorkloadOutcome {
	return lease.WorkloadOutcome{Undone: !s.notClean}
}

func TestHoldReleasesOnlyWhenWorkloadIsDown(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(10100*time.Millisecond, p.end) // the command has exited, but a descendant has not
		p.at(10400*time.Millisecond, func() {
			p.wantNo("release")
			p.exit()
		})

		p.wantOutcome(Finished, 10400*time.Millisecond)
		p.wantCall("extend", 10*time.Second)
		want := api.ReleaseLockRequest{Name: "jobs", Client: p.acquires[0].Client, Epoch: 7, Reason: api.LockExitFinished}
		if len(p.releases) != 1 || p.releases[0] != want || p.result.Epoch != 7 || p.spec.Epoch != 7 {
			t.Errorf("releases %+v, result %+v, spec %+v, want epoch 7 and one release", p.releases, p.result, p.spec)
		}
	})
}

func TestHoldDoesNotReleaseAfterUncleanStop(t *testing.T) {
	runHoldScript(t, func(p *holdScript, _ *Options) { p.notClean = true }, func(p *holdScript) {
		p.at(time.Second, p.exit)
		p.wantOutcome(Finished, time.Second)
		p.wantNo("release")
	})
}

func TestHoldEnforcesDeadlinesWithoutNode(t *testing.T) {
	for _, failure := range []error{errNodeDown, errNodeHangs, &api.Error{Kind: api.NoQuorum}} {
		runHoldScript(t, nil, func(p *holdScript) {
			p.at(1100*time.Millisecond, func() { p.failure = failure }) // the last confirmed renewal was sent at 1 s
			p.at(5100*time.Millisecond, p.exit)
			p.wantOutcome(Lost, 5100*time.Millisecond+lease.ReleaseWait+98*time.Millisecond)
			p.wantCall("abort", 4500*time.Millisecond)
			p.wantCall("kill", 5*time.Second)
		})
	}
}

func TestHoldAbortsAfterSuspend(t *testing.T) { // R5
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(1050*time.Millisecond, func() { p.clock.SetRate(1e10) }) // 10 s pass for the clock, but not for Go's timers
		p.at(1050*time.Millisecond+time.Nanosecond, func() { p.clock.SetRate(1) })
		p.at(1200*time.Millisecond, p.exit)
		p.wantOutcome(Lost, 1200*time.Millisecond)
		p.wantCall("kill", 1100*time.Millisecond)
	})
}

func TestHoldKeepsLockAcrossRestartOfNode(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(1100*time.Millisecond, func() { p.failure = errNodeDown })
		p.at(4200*time.Millisecond, func() { p.failure = nil })
		p.at(20*time.Second, func() {
			p.wantNo("abort", "kill", "release")
			p.failure = &api.Error{Kind: api.NotReady}
			p.exit()
		})
		p.at(20900*time.Millisecond, func() { p.failure = nil })
		p.wantOutcome(Finished, 21*time.Second)
		p.wantCall("release", 21*time.Second)
	})
}

func TestHoldAbortsWhenRenewalIsRefused(t *testing.T) { // R14
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(1100*time.Millisecond, func() { p.renewal = api.LockLost })
		p.at(1600*time.Millisecond, p.exit)
		p.wantOutcome(Lost, 1600*time.Millisecond)
		p.wantCall("abort", 1500*time.Millisecond)
	})
}

func TestHoldTreatsUnknownStatusAsUnconfirmed(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(1100*time.Millisecond, func() { p.renewal = "" })
		p.at(4600*time.Millisecond, p.exit)
		p.wantOutcome(Lost, 4600*time.Millisecond)
	})
}

func TestHoldRenewsDuringGracefulStop(t *testing.T) { // R15
	for want, stop := range map[Outcome]func(*holdScript){
		Stopped: func(p *holdScript) { p.cancel() },
		Drained: func(p *holdScript) { p.renewal = api.LockReleasing },
	} {
		runHoldScript(t, func(_ *holdScript, o *Options) { o.MinHold = time.Minute }, func(p *holdScript) {
			p.at(time.Second, func() { stop(p) })
			p.at(20100*time.Millisecond, func() {
				p.wantNo("abort", "kill", "release")
				p.exit()
			})

			p.wantOutcome(want, 20100*time.Millisecond)
			p.wantCall("stop 20s", time.Second)
			p.wantCall("extend", 20*time.Second)
			if p.releases[0].Hold == 0 {
				t.Errorf("%v: release %+v; want the rest of the minimum hold", want, p.releases[0])
			}
		})
	}
}

func TestHoldReportsLossDuringGracefulStop(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(time.Second, p.cancel)
		p.at(2100*time.Millisecond, func() { p.renewal = api.LockLost })
		p.at(3*time.Second, p.exit)
		p.wantOutcome(Lost, 3*time.Second)
	})
}

func TestHoldReturnsWithoutReleaseWhenWorkloadNeverExits(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(1200*time.Millisecond, p.cancel)
		p.wantOutcome(Lost, 32100*time.Millisecond)
		p.wantCall("renew", 23*time.Second) // stop-grace + 2 s
		p.wantCall("kill", 27*time.Second)
		p.wantNo("release")
	})
}

func TestHoldPassesRestOfMinimumHold(t *testing.T) {
	for ran, want := range map[time.Duration]time.Duration{10 * time.Second: 50 * time.Second, 2 * time.Minute: 0} {
		runHoldScript(t, func(_ *holdScript, o *Options) { o.MinHold = time.Minute }, func(p *holdScript) {
			p.at(ran, p.exit)
			p.wantOutcome(Finished, ran)
			if got := p.releases[0].Hold; got < want || got > want+10*scriptLatency {
				t.Errorf("after %v the hold is %v, want %v", ran, got, want)
			}
		})
	}
}

func TestHoldWaitsWhileNodeIsDown(t *testing.T) {
	runHoldScript(t, func(p *holdScript, _ *Options) { p.failure = errNodeDown }, func(p *holdScript) {
		p.at(time.Minute, func() { p.failure = &api.Error{Kind: api.NotReady} })
		p.at(2*time.Minute, func() { p.failure, p.offer = nil, api.LockWaiting })
		p.at(3*time.Minute, func() {
			p.wantNo("start", "renew")
			p.offer = api.LockOffered
		})

		p.at(4*time.Minute, p.exit)
		p.wantOutcome(Finished, 4*time.Minute)
		if log := p.log.String(); strings.Count(log, "\n") != 1 || !strings.Contains(log, errNodeDown.Message) {
			t.Errorf("log %q, want one warning with the cause", log)
		}
	})
}

// An offer that expired, or that a drain overtook, starts nothing. The client asks for the next one.
func TestHoldKeepsWaitingAfterFailedOffer(t *testing.T) { // R7
	for _, status := range []api.LockStatus{api.LockLost, api.LockReleasing} {
		runHoldScript(t, func(p *holdScript, o *Options) { p.renewal, o.MinHold = status, time.Minute }, func(p *holdScript) {
			p.at(100*time.Millisecond, func() {
				p.wantNo("start")
				p.renewal = api.LockHeld
			})

			p.at(time.Second, p.exit)
			p.wantOutcome(Finished, time.Second)
			if first, second := p.acquires[0], p.acquires[1]; second.After != 7 || second.Client != first.Client || p.releases[0].Hold != 0 {
				t.Errorf("%s: requests %+v and %+v, release %+v", status, first, second, p.releases[0])
			}
		})
	}
}

func TestHoldGivesUp(t *testing.T) {
	for name, tt := range map[string]struct {
		setup  func(*holdScript, *Options)
		at     time.Duration
		reason string
	}{
		"busy":     {func(p *holdScript, o *Options) { o.Nonblock, p.offer = true, api.LockBusy }, 0, "held on node b"},
		"draining": {func(p *holdScript, o *Options) { o.Nonblock, p.offer = true, api.LockDraining }, 0, "drained"},
		"nonblock, node down": {
			func(p *holdScript, o *Options) { o.Nonblock, p.failure = true, errNodeDown }, 5 * time.Second, errNodeDown.Message,
		},
		"timeout": {
			func(p *holdScript, o *Options) { o.Timeout, p.offer = 2500*time.Millisecond, api.LockWaiting }, 2500 * time.Millisecond, "timed out",
		},
		"timeout, node paused": {func(p *holdScript, o *Options) { o.Timeout, p.failure = time.Second, errNodeHangs }, time.Second, "timed out"},
		"timeout, unconfirmed": {func(p *holdScript, o *Options) { o.Timeout, p.renewal = time.Second, "" }, time.Second, "timed out"},
		"canceled": {
			func(p *holdScript, _ *Options) {
				p.offer = api.LockWaiting
				time.AfterFunc(1500*time.Millisecond, func() { p.with(func() { p.cancel() }) })
			}, 1500 * time.Millisecond, "canceled",
		},
	} {
		t.Run(name, func(t *testing.T) {
			runHoldScript(t, tt.setup, func(p *holdScript) {
				p.at(0, func() {})
				p.wantOutcome(NotAcquired, tt.at)
				p.wantNo("start")
				if !strings.Contains(p.result.Reason, tt.reason) || p.polls != 0 {
					t.Errorf("reason %q with %d open requests, want %q and none", p.result.Reason, p.polls, tt.reason)
				}
			})
		})
	}
}

func TestHoldTimeoutDoesNotLimitWorkload(t *testing.T) {
	runHoldScript(t, func(_ *holdScript, o *Options) { o.Nonblock = true }, func(p *holdScript) {
		p.at(time.Minute, p.exit)
		p.wantOutcome(Finished, time.Minute)
	})
}

func TestHoldRefusesNodeWithOtherBootClock(t *testing.T) {
	for _, offset := range []time.Duration{-time.Hour, -5 * time.Millisecond, 5 * time.Millisecond} {
		runHoldScript(t, func(p *holdScript, _ *Options) { p.offset = offset }, func(p *holdScript) {
			p.at(time.Second, p.exit)
			if <-p.done; !errors.Is(p.err, ErrClockOffset) {
				t.Errorf("offset %v: %v, want %v", offset, p.err, ErrClockOffset)
			}
			p.wantNo("acquire")
		})
	}
}

func TestHoldReturnsRefusalOfNode(t *testing.T) {
	refusal := &api.Error{Kind: api.Conflict, Message: "too many waiters"}
	runHoldScript(t, func(p *holdScript, _ *Options) { p.failure = refusal }, func(p *holdScript) {
		if <-p.done; !errors.Is(p.err, refusal) || p.result.Outcome != NotAcquired {
			t.Errorf("Hold = %+v, %v, want %v", p.result, p.err, refusal)
		}
	})
}

func TestHoldReleasesWithoutHoldWhenStartFails(t *testing.T) {
	failure := errors.New("cannot fork")
	runHoldScript(t, func(p *holdScript, o *Options) { p.startErr, o.MinHold = failure, time.Minute }, func(p *holdScript) {
		if <-p.done; !errors.Is(p.err, failure) || p.result.Outcome != NotAcquired || len(p.releases) != 1 || p.releases[0].Hold != 0 {
			t.Errorf("Hold = %+v, %v with releases %+v", p.result, p.err, p.releases)
		}
	})
}

func TestHoldAddsNoLoadToSlowNode(t *testing.T) {
	runHoldScript(t, nil, func(p *holdScript) {
		p.at(900*time.Millisecond, func() { p.failure = errNodeHangs })
		p.at(2900*time.Millisecond, func() { p.failure = nil })
		p.at(10*time.Second, p.exit)
		p.wantOutcome(Finished, 10*time.Second)
		if p.hung != 4 {
			t.Errorf("%d renewals in two seconds, want the usual 4", p.hung)
		}
	})
}

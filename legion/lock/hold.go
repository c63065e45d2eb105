package lock

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

const (
	reconnectInterval = 100 * time.Millisecond
	nonblockTimeout   = 5 * time.Second // outlasts a reload of the node and an election of the control leader
)

// Client is the part of [api.Client] that Hold uses. Every method must return when ctx is done.
type Client interface {
	Clock(ctx context.Context) (api.ClockResponse, error)
	AcquireLock(ctx context.Context, r api.AcquireLockRequest) (api.AcquireLockResponse, error)
	RenewLock(ctx context.Context, r api.RenewLockRequest) (api.RenewLockResponse, error)
	ReleaseLock(ctx context.Context, r api.ReleaseLockRequest) (api.ReleaseLockResponse, error)
}

// Options configures [Hold].
type Options struct {
	Name      string
	Nonblock  bool          // do not wait for another holder, and wait only 5 s for the node unless Timeout is set
	Timeout   time.Duration // maximum wait for the lock; 0 means no limit
	Lease     time.Duration // 0 means the default lease
	StopGrace time.Duration // time from SIGTERM to SIGKILL in a graceful stop
	MinHold   time.Duration // the node keeps the lock until this long after it was acquired
	Clock     clock.Clock   // nil means clock.System
	Log       *slog.Logger  // receives a warning while the node is unavailable; may be nil

	// Exit returns what to report with the release. It is called when the workload is down, and may be nil.
	Exit func(Result) Exit
}

// Exit describes how a workload ended.
type Exit struct {
	Code     uint8
	Signaled bool // a signal requested the stop
	Killed   bool // a planned stop ended in SIGKILL
}

// Result reports how [Hold] ended.
type Result struct {
	Outcome Outcome
	Epoch   uint64 // 0 if the lock was not acquired
	Reason  string // why the lock was not acquired or was lost
	Refused bool   // with Nonblock: another client holds the lock, or the node is drained
}

// ErrClockOffset is returned by [Hold] if the boot clocks of this process and the node differ.
var ErrClockOffset = errors.New("this process and the node have different boot clocks; run both in the same time namespace")

// Hold waits for a lock, runs one workload under its lease and releases the lock when the workload is down. It keeps
// waiting while the node is unavailable. It enforces the lease on its own clock, whatever becomes of the node, and
// waits at most [lease.ReleaseWait] for the release.
//
// Canceling ctx ends the wait, or stops the workload gracefully while the lease is renewed.
//
// Hold returns an error, with the outcome NotAcquired, if the node refuses the request, the clocks differ or starter
// fails. In the spec that starter receives, Legion is the name of the lock.
func Hold(ctx context.Context, client Client, o Options, starter lease.WorkloadStarter) (Result, error) {
	if err := api.CheckLockName(o.Name); err != nil {
		return Result{}, err
	}
	if o.Clock == nil {
		o.Clock = clock.System{}
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Nonblock && o.Timeout == 0 {
		o.Timeout = nonblockTimeout
	}

	s := &session{
		Options: o, client: client, starter: starter, contender: NewContender(o.Name, newClientID(), o.MinHold),
		events: make(chan func(clock.Reading)),
	}

	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s.loop(work, ctx.Done())
	cancel()
	s.wg.Wait()
	return s.result(), s.err
}

func newClientID() (id uint64) {
	for id == 0 {
		var b [8]byte
		rand.Read(b[:])
		id = binary.BigEndian.Uint64(b[:])
	}
	return id
}

// session is one call of Hold. Only the goroutine of loop changes it; other goroutines send events.
type session struct {
	Options
	client    Client
	starter   lease.WorkloadStarter
	contender *Contender
	events    chan func(now clock.Reading)
	wg        sync.WaitGroup

	acquiring    bool
	unavailable  error  // of the last request to acquire the lock, if it may be repeated
	refused      bool   // see Result.Refused
	refusal      string // why the client gave up
	operatorStop bool   // `cohort locks stop` applies to this holder
	awaitedSeq   uint64 // of the last renewal sent, until its request ends
	workload     lease.Workload
	err          error
}

// loop runs until the contender is done. ctx is for requests, and outlives the caller's request to stop.
func (s *session) loop(ctx context.Context, stop <-chan struct{}) {
	var timeout <-chan time.Time
	if s.Timeout > 0 {
		timeout = time.After(s.Timeout)
	}

	c := s.contender
	for {
		now := s.Clock.Now()
		s.execute(ctx, c.Step(now))
		if c.Done() {
			return
		}

		if c.Stuck(now) {
			s.Log.Error("a process did not exit after SIGKILL; the lock is left to expire", "lock", s.Name)
			return
		}
		if c.Waiting() && !s.acquiring {
			s.acquire(ctx)
		}

		select {
		case event := <-s.events:
			event(s.Clock.Now())
		case <-stop:
			stop = nil
			s.giveUp("the wait was canceled")
			c.Stop()
		case <-timeout:
			if s.unavailable != nil {
				s.giveUp(s.unavailable.Error())
			}
			if s.Nonblock { // a held lock is refused at once, and the node's own error may arrive too late
				s.giveUp(fmt.Sprintf("timed out after %v; the cluster may have no quorum or may have suspended grants, see `cohort status`", s.Timeout))
			}
			s.giveUp(fmt.Sprintf("timed out after %v", s.Timeout))
		case <-time.After(c.NextWakeup(now)):
		}
	}
}

// giveUp ends the wait. The first reason counts.
func (s *session) giveUp(reason string) {
	if s.refusal == "" {
		s.refusal = reason
	}
	s.contender.GiveUp()
}

func (s *session) result() Result {
	outcome, reason := s.contender.Outcome()
	if outcome == NotAcquired {
		return Result{Reason: s.refusal, Refused: s.refused}
	}
	if outcome == Drained && s.operatorStop {
		reason = "an operator ran `cohort locks stop`"
	}
	return Result{Outcome: outcome, Epoch: s.contender.Holder().Epoch(), Reason: reason}
}

// post runs event in the loop, unless the loop has exited.
func (s *session) post(ctx context.Context, event func(now clock.Reading)) {
	select {
	case s.events <- event:
	case <-ctx.Done():
	}
}

// acquire asks the node once for an offer, in the background.
func (s *session) acquire(ctx context.Context) {
	s.acquiring = true
	r := api.AcquireLockRequest{
		Name: s.Name, Client: s.contender.id, After: s.contender.Holder().Epoch(), StopGrace: s.StopGrace, Nonblock: s.Nonblock,
		Lease: s.Lease,
	}

	s.wg.Go(func() {
		var a api.AcquireLockResponse
		err := s.checkClock(ctx) // each time, because the node may have been replaced
		if err == nil {
			s.post(ctx, func(clock.Reading) { s.noteReachable() })
			a, err = s.client.AcquireLock(ctx, r)
		}
		if retryable(err) {
			s.post(ctx, func(clock.Reading) { s.noteUnavailable(err) })
			select {
			case <-time.After(reconnectInterval):
			case <-ctx.Done():
			}
		}
		s.post(ctx, func(clock.Reading) { s.onAcquireReply(a, err) })
	})
}

// checkClock returns ErrClockOffset unless the node's reading of the boot clock lies between two of this process.
func (s *session) checkClock(ctx context.Context) error {
	before := s.Clock.Now().Boot
	node, err := s.client.Clock(ctx)
	if err == nil && (node.Boot < before || node.Boot > s.Clock.Now().Boot) {
		return fmt.Errorf("%w (the offset is %v)", ErrClockOffset, (before - node.Boot).Round(time.Millisecond))
	}
	return err
}

func retryable(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && (e.Kind == api.Unreachable || e.Kind == api.NoQuorum || e.Kind == api.NotReady)
}

// noteReachable forgets that the node did not respond. A node that responds may still have no quorum.
func (s *session) noteReachable() {
	if e, ok := errors.AsType[*api.Error](s.unavailable); ok && e.Kind == api.Unreachable {
		s.unavailable = nil
	}
}

// noteUnavailable records err, and logs it if it is the first of an outage.
func (s *session) noteUnavailable(err error) {
	if s.unavailable == nil {
		s.Log.Warn("request to the node failed; still waiting for the lock", "lock", s.Name, "err", err)
	}
	s.unavailable = err
}

func (s *session) onAcquireReply(a api.AcquireLockResponse, err error) {
	s.acquiring = false
	if retryable(err) {
		return
	}

	s.unavailable = nil
	s.refused = s.Nonblock && (a.Status == api.LockBusy || a.Status == api.LockDraining)
	switch {
	case err != nil:
		s.err = err
		s.contender.GiveUp()
	case a.Status == api.LockWaiting:
	case a.Status == api.LockOffered:
		s.contender.OnOffer(a)
	case a.Status == api.LockBusy && a.Holder != "":
		s.giveUp("it is held on node " + a.Holder)
	case a.Status == api.LockBusy:
		s.giveUp("another client holds it")
	case a.Status == api.LockDraining && !s.Nonblock:
		s.Log.Warn("the node is drained or shutting down; still waiting for the lock", "lock", s.Name)
	case a.Status == api.LockDraining:
		s.giveUp("the node is drained or shutting down")
	default:
		s.err = fmt.Errorf("acquire lock %s: unknown status %q", s.Name, a.Status)
		s.contender.GiveUp()
	}
}

// execute performs the contender's actions. None of them blocks, so the deadlines are met while the node hangs.
func (s *session) execute(ctx context.Context, actions []lease.Action) {
	for _, a := range actions {
		switch a.Kind {
		case lease.DoRenew:
			s.renew(ctx, s.contender.Renewal(a))
		case lease.DoRelease:
			s.release(ctx, s.contender.Release(s.Clock.Now(), a))
		case lease.DoStart:
			s.start(ctx, lease.WorkloadSpec{Legion: s.Name, Epoch: a.Epoch, Timing: s.contender.Holder().Timing(), Since: a.LeaseStart})
		case lease.DoExtend:
			s.workload.Extend(a.LeaseStart)
		case lease.DoStop:
			s.workload.Stop(s.contender.Holder().Timing().StopGrace)
		case lease.DoAbort:
			s.workload.Abort()
		case lease.DoKill:
			if s.workload != nil { // otherwise the holder repeats the action when the workload has started
				s.workload.Kill()
			}
		}
	}
}

// renew sends a renewal. While the last one is in flight, it sends only one retry per renewal interval. A thousand clients
// that all retried at the full rate would keep a briefly overloaded node overloaded until their leases ended.
func (s *session) renew(ctx context.Context, r api.RenewLockRequest) {
	timing := s.contender.Holder().Timing()
	if s.awaitedSeq != 0 && r.Attempt > 0 {
		stride := max(int(timing.Renew/timing.Retry), 1)
		if r.Attempt%stride != 0 {
			return
		}
		r.Attempt = 2*(r.Attempt/stride) - 1 // the next voter (R9), because the node is still trying the leader
	}

	s.awaitedSeq = r.Seq
	s.wg.Go(func() {
		// A confirmation that arrives after this timeout would already be past its soft deadline.
		limited, cancel := context.WithTimeout(ctx, timing.Lease-timing.Soft)
		defer cancel()
		a, err := s.client.RenewLock(limited, r)
		s.post(ctx, func(now clock.Reading) {
			if s.awaitedSeq == r.Seq {
				s.awaitedSeq = 0
			}
			if err != nil {
				return
			}
			if a.Stopped && s.contender.started {
				s.operatorStop = true
			}
			s.execute(ctx, s.contender.OnRenewalReply(now, r, a.Status))
		})
	})
}

func (s *session) release(ctx context.Context, r api.ReleaseLockRequest) {
	if result := s.result(); s.Exit != nil && result.Outcome != NotAcquired {
		exit := s.Exit(result)
		r.Code = exit.Code
		r.Killed = exit.Killed
		switch {
		case result.Outcome == Finished && exit.Signaled: // a supervisor signaled the program too, and it exited first
			r.Reason = api.LockExitTerminated
		case result.Outcome == Stopped && !exit.Signaled: // a time limit, which is a failure
			r.Reason = api.LockExitFinished
		}
	}

	s.wg.Go(func() {
		limited, cancel := context.WithTimeout(ctx, lease.ReleaseWait)
		defer cancel()
		if _, err := s.client.ReleaseLock(limited, r); err == nil {
			s.post(ctx, func(clock.Reading) { s.contender.OnReleased(r) })
		}
	})
}

// start starts the workload in the background and watches it until it is down.
func (s *session) start(ctx context.Context, spec lease.WorkloadSpec) {
	c := s.contender
	s.wg.Go(func() {
		w, err := s.starter.Start(spec)
		s.post(ctx, func(now clock.Reading) {
			s.err = err
			if err == nil {
				s.workload = w
			}
			s.execute(ctx, c.OnWorkloadStarted(now, err == nil))
		})
		if err != nil {
			return
		}

		select {
		case <-w.Ended():
			s.post(ctx, func(now clock.Reading) { s.execute(ctx, c.OnWorkloadStopping(now)) })
		case <-w.Down():
		case <-ctx.Done():
		}

		select {
		case <-w.Down():
			s.post(ctx, func(now clock.Reading) { s.execute(ctx, c.OnWorkloadDown(now, w.Outcome())) })
		case <-ctx.Done():
		}
	})
}

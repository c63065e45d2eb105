package legion

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// fakeStarter is a WorkloadStarter that models guardians, whose daemons exit a configurable time after SIGTERM.
type fakeStarter struct {
	node *testNode

	mu              sync.Mutex
	workloads       []*fakeWorkload
	dead            bool            // the main process is dead
	exitDelays      []time.Duration // time from SIGTERM to exit for each daemon; nil means one daemon, 20 ms
	paused          bool            // the guardian neither receives nor enforces deadlines
	dropExtensions  bool            // deadline extensions never reach the guardian
	startErr        error           // returned by Start
	lordHookFails   bool
	unlordHookFails bool
	unlordTakes     time.Duration // duration of the unlord hook
	retries         bool          // a failed unlord hook is retried
}

type fakeWorkload struct {
	starter *fakeStarter
	spec    lease.WorkloadSpec

	mu        sync.Mutex
	since     clock.Reading
	orphan    bool // the main process is dead, so its calls are ignored
	term      bool
	final     bool // the workload has irreversibly begun to stop
	killed    bool
	running   int
	outcome   lease.WorkloadOutcome
	tickets   int
	failing   bool // the unlord hook has failed
	abandoned bool

	poke                chan struct{}
	ended, down         chan struct{}
	endedOnce, downOnce sync.Once
	allGone             chan struct{}
}

var errStartFailed = errors.New("cannot fork")

func (s *fakeStarter) Start(c lease.WorkloadSpec) (lease.Workload, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dead {
		return nil, errStartFailed // a dead main process cannot start a guardian
	}

	if s.startErr != nil {
		return nil, s.startErr
	}
	exitDelays := s.exitDelays
	if exitDelays == nil {
		exitDelays = []time.Duration{20 * time.Millisecond}
	}

	w := &fakeWorkload{
		starter: s, spec: c, since: c.Since, poke: make(chan struct{}, 1), ended: make(chan struct{}), down: make(chan struct{}),
		allGone: make(chan struct{}), outcome: lease.WorkloadOutcome{Undone: true},
	}

	s.workloads = append(s.workloads, w)
	w.spawn(exitDelays)
	s.node.w.runs.Go(w.guardian)
	if s.lordHookFails {
		w.outcome.HookFailed = true
		w.beginStop()
	}
	return w, nil
}

// left returns the remaining lease time on the clock of the guardian's machine.
func (w *fakeWorkload) left() time.Duration {
	return w.spec.Timing.Lease - w.starter.node.clock.Now().MaxSince(w.since)
}

func (w *fakeWorkload) spawn(exitDelays []time.Duration) {
	world := w.starter.node.w
	world.mu.Lock()
	for epoch, n := range world.alive {
		if n > 0 && epoch != w.spec.Epoch {
			world.t.Errorf("at %v: workload of epoch %d starts while that of epoch %d is running", time.Since(world.start), w.spec.Epoch, epoch)
		}
	}

	world.alive[w.spec.Epoch] += len(exitDelays)
	world.mu.Unlock()
	w.running = len(exitDelays)
	for _, d := range exitDelays {
		world.runs.Go(func() { w.daemon(d) })
	}
}

// daemon runs until exitDelay after SIGTERM, or until it is killed.
func (w *fakeWorkload) daemon(exitDelay time.Duration) {
	var termAt time.Time
	for {
		w.mu.Lock()
		term, killed := w.term, w.killed
		w.mu.Unlock()
		if term && termAt.IsZero() {
			termAt = time.Now()
		}

		if killed || !termAt.IsZero() && time.Since(termAt) >= exitDelay {
			break
		}
		time.Sleep(5 * time.Millisecond)
	}

	time.Sleep(2 * time.Millisecond) // time until it is reaped
	world := w.starter.node.w
	world.mu.Lock()
	world.alive[w.spec.Epoch]--
	world.mu.Unlock()
	w.mu.Lock()
	w.running--
	last := w.running == 0
	w.mu.Unlock()
	if last {
		close(w.allGone)
	}
}

// guardian enforces the soft and kill times, except while it is paused.
func (w *fakeWorkload) guardian() {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-w.allGone:
			w.finished()
			return
		case <-tick.C:
		}

		if w.stopped() {
			continue
		}
		w.mu.Lock()
		left := w.left()
		w.mu.Unlock()
		if left <= w.spec.Timing.Kill {
			w.kill()
		}

		if left <= w.spec.Timing.Soft {
			w.beginStop()
		}
	}
}

func (w *fakeWorkload) stopped() bool {
	w.starter.mu.Lock()
	defer w.starter.mu.Unlock()
	return w.starter.paused
}

// beginStop irreversibly stops the workload: SIGTERM now, SIGKILL later (R19).
func (w *fakeWorkload) beginStop() {
	w.mu.Lock()
	first := !w.final
	w.final, w.term = true, true
	w.mu.Unlock()
	if !first {
		return
	}

	w.endedOnce.Do(func() { close(w.ended) })
	w.starter.node.w.runs.Go(func() {
		select {
		case <-time.After(w.spec.Timing.Soft - w.spec.Timing.Kill):
			w.kill()
		case <-w.allGone:
		}
	})
}

func (w *fakeWorkload) kill() {
	w.mu.Lock()
	w.killed = true
	w.mu.Unlock()
}

func (w *fakeWorkload) finished() {
	for w.stopped() { // a paused guardian cannot reap processes
		time.Sleep(10 * time.Millisecond)
	}
	failed := w.runUnlordHook()
	w.mu.Lock()
	w.outcome.Undone = w.outcome.Undone && !failed
	ticket := w.orphan && w.outcome.Undone
	w.mu.Unlock()
	if ticket {
		w.sendTicket()
	}

	w.endedOnce.Do(func() { close(w.ended) })
	w.downOnce.Do(func() { close(w.down) })
}

// runUnlordHook reports whether the unlord hook failed or ran out of time.
func (w *fakeWorkload) runUnlordHook() (failed bool) {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		w.starter.mu.Lock()
		fails, retries, running := w.starter.unlordHookFails, w.starter.retries, time.Since(start) < w.starter.unlordTakes
		w.starter.mu.Unlock()
		w.mu.Lock()
		w.failing = fails && !running
		abandoned, late := w.abandoned, w.left() <= w.spec.Timing.Kill-w.spec.Timing.Cleanup
		w.mu.Unlock()
		if abandoned || late || !running && (!fails || !retries) {
			return (fails || running) && !abandoned
		}
	}
}

func (w *fakeWorkload) UnlordFailure() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failing {
		return "busy"
	}
	return ""
}

func (w *fakeWorkload) Abandon() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.abandoned = true
}

// sendTicket sends the release ticket to all voters until one reports it applied (R25).
func (w *fakeWorkload) sendTicket() {
	w.mu.Lock()
	w.tickets++
	w.mu.Unlock()
	world := w.starter.node.w
	end := time.Now().Add(w.spec.Timing.ExpiryWait())

	for time.Now().Before(end) {
		replies := make(chan byte, 8)
		sent := 0
		for _, n := range world.list() {
			if n.isDead() || n.client || !world.reachable(w.starter.node.id, n.id) {
				continue
			}
			sent++
			world.runs.Go(func() { replies <- n.tickets.Handle(w.spec.Ticket)[0] })
		}

		for range sent {
			if <-replies == TicketApplied {
				sent = -1
			}
		}

		if sent < 0 {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// connected reports whether the main process can still reach the guardian.
func (w *fakeWorkload) connected() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.orphan
}

func (w *fakeWorkload) Extend(since clock.Reading) {
	w.starter.mu.Lock()
	missing := w.starter.dropExtensions || w.starter.paused
	w.starter.mu.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.orphan && !missing && !w.final {
		w.since = since
	}
}

func (w *fakeWorkload) Stop(grace time.Duration) {
	if !w.connected() || w.stopped() {
		return
	}
	w.mu.Lock()
	w.term = true
	w.mu.Unlock()

	w.starter.node.w.runs.Go(func() {
		select {
		case <-time.After(grace):
			w.kill()
		case <-w.allGone:
		}
	})
}

func (w *fakeWorkload) Abort() {
	if w.connected() && !w.stopped() {
		w.abort()
	}
}

func (w *fakeWorkload) abort() {
	w.mu.Lock()
	w.term, w.final = true, true
	w.mu.Unlock()
	w.starter.node.w.runs.Go(func() {
		select {
		case <-time.After(w.spec.Timing.Grace):
			w.kill()
		case <-w.allGone:
		}
	})
}

// Kill signals the processes directly, so it works while the guardian is paused.
func (w *fakeWorkload) Kill() {
	if w.connected() {
		w.kill()
	}
}

func (w *fakeWorkload) Ended() <-chan struct{} { return w.ended }
func (w *fakeWorkload) Down() <-chan struct{}  { return w.down }
func (w *fakeWorkload) Outcome() lease.WorkloadOutcome {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.outcome
}

// orphan simulates the death of the main process: each guardian stops its workload and then sends its ticket.
func (s *fakeStarter) orphan() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dead = true
	for _, w := range s.workloads {

		w.mu.Lock()
		w.orphan = true
		w.mu.Unlock()
		// Close the channels that Run waits on, so that it returns in the test.
		w.endedOnce.Do(func() { close(w.ended) })
		w.downOnce.Do(func() { close(w.down) })
		w.abort()
	}
}

// crash simulates the loss of the machine.
func (s *fakeStarter) crash() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dead = true
	for _, w := range s.workloads {

		w.mu.Lock()
		w.orphan, w.killed = true, true
		w.outcome.Undone = false // a crashed guardian sends no ticket
		w.mu.Unlock()
		w.endedOnce.Do(func() { close(w.ended) })
		w.downOnce.Do(func() { close(w.down) })
	}
}

func (s *fakeStarter) ticketsSent() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.workloads {

		w.mu.Lock()
		n += w.tickets
		w.mu.Unlock()
	}
	return n
}

// sweep kills leftover daemons and waits for them to exit, as a starting node does.
func (s *fakeStarter) sweep() {
	s.mu.Lock()
	workloads := s.workloads
	s.mu.Unlock()
	for _, w := range workloads {
		w.kill()
		<-w.allGone
	}
}

// setRunning resumes or pauses the guardians.
func (s *fakeStarter) setRunning(on bool) { s.set(func() { s.paused = !on }) }

func (s *fakeStarter) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// started returns all workloads started so far.
func (s *fakeStarter) started() []*fakeWorkload {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.workloads)
}

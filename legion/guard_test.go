package legion

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/clock"
)

// fakeStarter is a model of guardians: each runs some daemons that take their time to obey TERM.
type fakeStarter struct {
	node *testNode

	mu              sync.Mutex
	workloads       []*fakeWorkload
	dead            bool            // main is dead
	exitDelays      []time.Duration // what each daemon needs to obey TERM; nil: one daemon, 20 ms
	paused          bool            // the guardian is stopped: it neither hears of deadlines nor holds to them
	dropExtensions  bool            // later deadlines never reach the guardian
	startErr        error           // Start fails
	lordHookFails   bool            // the lord hook fails
	unlordHookFails bool            // the unlord hook fails
}

type fakeWorkload struct {
	starter *fakeStarter
	spec    Charge

	mu      sync.Mutex
	since   clock.Reading
	orphan  bool // main is dead: what it says and hears is nothing
	term    bool
	final   bool // began to end, for good
	killed  bool
	running int
	outcome Outcome
	tickets int

	poke                chan struct{}
	ended, down         chan struct{}
	endedOnce, downOnce sync.Once
	allGone             chan struct{}
}

var errStartFailed = errors.New("no more processes")

func (g *fakeStarter) Start(c Charge) (Ward, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.dead {
		return nil, errStartFailed // a dead main starts nothing
	}
	if g.startErr != nil {
		return nil, g.startErr
	}
	exitDelays := g.exitDelays
	if exitDelays == nil {
		exitDelays = []time.Duration{20 * time.Millisecond}
	}
	w := &fakeWorkload{
		starter: g, spec: c, since: c.Since, poke: make(chan struct{}, 1), ended: make(chan struct{}), down: make(chan struct{}),
		allGone: make(chan struct{}), outcome: Outcome{Undone: true},
	}
	g.workloads = append(g.workloads, w)
	w.spawn(exitDelays)
	g.node.w.runs.Go(w.guardian)
	if g.lordHookFails {
		w.outcome.HookFailed = true
		w.beginStop()
	}
	return w, nil
}

// left is counted on the guardian's own clock, which is its machine's.
func (w *fakeWorkload) left() time.Duration {
	return w.spec.Numbers.Lease - w.starter.node.clock.Now().Longest(w.since)
}

func (w *fakeWorkload) spawn(exitDelays []time.Duration) {
	world := w.starter.node.w
	world.mu.Lock()
	for epoch, n := range world.alive {
		if n > 0 && epoch != w.spec.Epoch {
			world.t.Errorf("at %v: ward of epoch %d starts while one of %d lives", time.Since(world.start), w.spec.Epoch, epoch)
		}
	}
	world.alive[w.spec.Epoch] += len(exitDelays)
	world.mu.Unlock()
	w.running = len(exitDelays)
	for _, d := range exitDelays {
		world.runs.Go(func() { w.daemon(d) })
	}
}

// daemon lives until it obeyed TERM or is killed.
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
	time.Sleep(2 * time.Millisecond) // to be reaped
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

// guardian holds the deadlines, unless it is stopped.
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
		if left <= w.spec.Numbers.Kill {
			w.kill()
		}
		if left <= w.spec.Numbers.Soft {
			w.beginStop()
		}
	}
}

func (w *fakeWorkload) stopped() bool {
	w.starter.mu.Lock()
	defer w.starter.mu.Unlock()
	return w.starter.paused
}

// beginStop ends the ward for good: TERM, later KILL (R19).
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
		case <-time.After(w.spec.Numbers.Soft - w.spec.Numbers.Kill):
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
	for w.stopped() { // a stopped guardian reaps nothing
		time.Sleep(10 * time.Millisecond)
	}
	w.starter.mu.Lock()
	failed := w.starter.unlordHookFails
	w.starter.mu.Unlock()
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

// sendTicket goes to all voters until one says that it is applied (R25).
func (w *fakeWorkload) sendTicket() {
	w.mu.Lock()
	w.tickets++
	w.mu.Unlock()
	world := w.starter.node.w
	end := time.Now().Add(w.spec.Numbers.Wait())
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

// connected says whether main can still reach the guardian.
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
		case <-time.After(w.spec.Numbers.Grace):
			w.kill()
		case <-w.allGone:
		}
	})
}

// Kill works by pids: it needs no guardian.
func (w *fakeWorkload) Kill() {
	if w.connected() {
		w.kill()
	}
}

func (w *fakeWorkload) Ended() <-chan struct{} { return w.ended }
func (w *fakeWorkload) Down() <-chan struct{}  { return w.down }
func (w *fakeWorkload) Outcome() Outcome {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.outcome
}

// orphan is the end of the main process: each guardian stops all, then sends its ticket.
func (g *fakeStarter) orphan() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dead = true
	for _, w := range g.workloads {

		w.mu.Lock()
		w.orphan = true
		w.mu.Unlock()
		// What main waits for is over for it; Run must not hang in the test.
		w.endedOnce.Do(func() { close(w.ended) })
		w.downOnce.Do(func() { close(w.down) })
		w.abort()
	}
}

// crash is the end of the machine.
func (g *fakeStarter) crash() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dead = true
	for _, w := range g.workloads {

		w.mu.Lock()
		w.orphan, w.killed = true, true
		w.outcome.Undone = false // no ticket: it is gone too
		w.mu.Unlock()
		w.endedOnce.Do(func() { close(w.ended) })
		w.downOnce.Do(func() { close(w.down) })
	}
}

func (g *fakeStarter) ticketsSent() (n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, w := range g.workloads {

		w.mu.Lock()
		n += w.tickets
		w.mu.Unlock()
	}
	return n
}

// sweep kills what is left and waits until it is gone, as a starting node does.
func (g *fakeStarter) sweep() {
	g.mu.Lock()
	workloads := g.workloads
	g.mu.Unlock()
	for _, w := range workloads {
		w.kill()
		<-w.allGone
	}
}

// setRunning wakes a stopped guardian, or stops it.
func (g *fakeStarter) setRunning(on bool) { g.set(func() { g.paused = !on }) }

func (g *fakeStarter) set(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
}

// started are the wards so far.
func (g *fakeStarter) started() []*fakeWorkload {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.workloads)
}

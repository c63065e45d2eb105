// Simulation harness: fake guardians, and the log that detects overlapping epochs.

package node

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv/memnet"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/legion/lease"
)

// workloadLog records when each legion workload ran, on all machines, to detect overlapping epochs.
type workloadLog struct {
	w *simCluster

	mu    sync.Mutex
	alive map[string]map[*fakeGuardian]bool // by legion
	spans []workloadSpan
}

// workloadSpan is the interval during which the workload of one epoch ran.
type workloadSpan struct {
	legion   string
	epoch    uint64
	node     string
	from, to time.Duration
}

func (l *workloadLog) begin(d *fakeGuardian) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.alive[d.c.Legion]
	if all == nil {
		all = map[*fakeGuardian]bool{}
		l.alive[d.c.Legion] = all
	}
	for o := range all {
		l.w.t.Errorf("at %v: %s starts epoch %d while epoch %d is running on %s", l.w.now(), d.g.b.name, d.c.Epoch, o.c.Epoch, o.g.b.name)
	}
	all[d] = true
	d.started = l.w.now()
}

func (l *workloadLog) end(d *fakeGuardian) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.alive[d.c.Legion], d)
	l.spans = append(l.spans, workloadSpan{d.c.Legion, d.c.Epoch, d.g.b.name, d.started, l.w.now()})
}

// idleSince returns the time at which the last workload of a legion ended, or the current time if one is running.
func (l *workloadLog) idleSince(legion string) (since time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.alive[legion]) > 0 {
		return l.w.now()
	}
	for _, span := range l.spans {
		if span.legion == legion {
			since = max(since, span.to)
		}
	}
	return since
}

// epochs returns the number of epochs whose workload has finished.
func (l *workloadLog) epochs() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := map[uint64]bool{}
	for _, one := range l.spans {
		all[one.epoch] = true
	}
	return len(all)
}

// check verifies that no two workloads of a legion overlapped and that epochs only increased.
func (l *workloadLog) check() {
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortFunc(l.spans, func(a, b workloadSpan) int { return int(a.from - b.from) })
	last := map[string]workloadSpan{}

	for _, now := range l.spans {
		before, ok := last[now.legion]
		sharedEpochs := now.node == before.node || !l.w.machine(1).standalone
		if ok && (now.from < before.to || sharedEpochs && now.epoch <= before.epoch) {
			l.w.t.Errorf("epoch %d ran on %s %v to %v, and epoch %d on %s %v to %v: want increasing epochs without overlap",
				before.epoch, before.node, before.from, before.to, now.epoch, now.node, now.from, now.to)
		}
		last[now.legion] = now
	}
}

// fakeStarter simulates the guardian processes of one incarnation of a node.
type fakeStarter struct {
	b *simMachine

	mu        sync.Mutex
	guardians []*fakeGuardian
	dead      bool // the node process is dead

	probes probeCounts // guarded by mu

	launch      func()        // called at the beginning of each start, which it may delay; guarded by mu
	before      func()        // called before the first workload starts; may be nil
	adoptedDown chan struct{} // if not nil, adopted workloads are down only once it is closed
}

// lingeringWorkload is a workload whose end the test decides.
type lingeringWorkload struct {
	lease.Workload
	down chan struct{}
}

func (w lingeringWorkload) Down() <-chan struct{} { return w.down }

// simHook is the behavior of a machine's lord hook.
type simHook struct {
	takes time.Duration
	fails bool
}

// AwaitLordHooks implements legion.HookWaiter. It does not wait, because the caller polls.
func (s *fakeStarter) AwaitLordHooks(_ context.Context, legion string) bool {
	succeeded := func(d *fakeGuardian) bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.c.Legion == legion && d.termed.IsZero() && !d.hook.fails && s.b.w.now()-d.started >= d.hook.takes
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.guardians, succeeded)
}

// sigtermDelay is how long a simulated daemon takes to exit after SIGTERM.
const sigtermDelay = 50 * time.Millisecond

// fakeGuardian simulates a guardian and its daemons. It enforces the lease deadline on its machine's clock,
// independently of the node.
type fakeGuardian struct {
	g       *fakeStarter
	c       lease.WorkloadSpec
	started time.Duration
	hook    simHook

	mu         sync.Mutex
	since      clock.Reading
	orphan     bool
	final      bool // termination can no longer be cancelled
	killed     bool
	hookFailed bool
	expired    bool      // the soft deadline began the termination
	termed     time.Time // when SIGTERM was sent
	killAt     time.Time
	release    func() // delivers the release ticket after the daemons exit; may be nil

	ended, down, gone chan struct{}
	endOnce, downOnce sync.Once
}

var errDead = errors.New("the process is dead")

func (s *fakeStarter) Start(c lease.WorkloadSpec) (lease.Workload, error) {
	s.mu.Lock()
	launch := s.launch
	s.mu.Unlock()
	if launch != nil {
		launch()
		if s.b.clock.Now().MaxSince(c.Since) >= c.Timing.Lease { // as in daemons.Start
			return nil, errors.New("the lease expired during the launch")
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.before != nil {
		s.before()
		s.before = nil
	}

	if s.dead {
		return nil, errDead
	}
	d := &fakeGuardian{g: s, c: c, since: c.Since, ended: make(chan struct{}), down: make(chan struct{}), gone: make(chan struct{})}
	d.hook = *cmp.Or(s.b.lordHook.Load(), &simHook{})
	s.guardians = append(s.guardians, d)
	s.wantVolume(c.Legion)
	s.b.w.workloads.begin(d)
	s.b.w.runs.Go(d.run)
	return d, nil
}

// Leave and Adopt hand a guardian over between binaries, without affecting it.
func (s *fakeStarter) Leave(legion string, epoch uint64) (*daemons.Handoff, error) {
	for _, d := range s.guardians {
		if d.c.Legion == legion && d.c.Epoch == epoch {
			select {
			case <-d.ended:
				<-d.down
				return nil, errDead
			default:
				return &daemons.Handoff{State: fmt.Appendf(nil, "%s %d", legion, epoch)}, nil
			}
		}
	}
	return nil, errDead
}

func (s *fakeStarter) Adopt(h daemons.Handoff) (lease.Workload, string, uint64, error) {
	for _, d := range s.guardians {
		if string(h.State) == fmt.Sprintf("%s %d", d.c.Legion, d.c.Epoch) {
			if s.adoptedDown != nil {
				return lingeringWorkload{d, s.adoptedDown}, d.c.Legion, d.c.Epoch, nil
			}
			return d, d.c.Legion, d.c.Epoch, nil
		}
	}
	return nil, "", 0, errDead
}

// run is the main loop of the guardian.
func (g *fakeGuardian) run() {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !g.step() {
		<-tick.C
	}

	g.g.b.w.workloads.end(g)
	close(g.gone)
	g.mu.Lock()
	release := g.release
	g.mu.Unlock()
	if release != nil {
		release()
	}

	g.endOnce.Do(func() { close(g.ended) })
	g.downOnce.Do(func() { close(g.down) })
}

// step enforces the deadlines and reports whether the daemons have exited.
func (g *fakeGuardian) step() (gone bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := g.c.Timing
	left := n.Lease - g.g.b.clock.Now().MaxSince(g.since)
	if left <= n.Soft && !g.final {
		g.expired = g.termed.IsZero()
		g.finish(n.Soft - n.Kill)
	}

	if g.hook.fails && !g.final && g.g.b.w.now()-g.started >= g.hook.takes {
		g.hookFailed = true
		g.finish(n.Grace)
	}

	now := time.Now()
	switch {
	case g.killed, left <= n.Kill:
		return true
	case g.termed.IsZero():
		return false
	}
	return now.Sub(g.termed) >= sigtermDelay && !g.g.b.w.ignoreSIGTERM.Load() || !now.Before(g.killAt)
}

// finish starts an irrevocable termination. The caller must hold g.mu.
func (g *fakeGuardian) finish(grace time.Duration) {
	g.final = true
	g.term(grace)
	g.endOnce.Do(func() { close(g.ended) })
}

func (g *fakeGuardian) term(grace time.Duration) {
	now := time.Now()
	if g.termed.IsZero() {
		g.termed = now
	}
	if at := now.Add(grace); g.killAt.IsZero() || at.Before(g.killAt) {
		g.killAt = at
	}
}

// ifConnected executes a command from the node, unless the node has died.
func (g *fakeGuardian) ifConnected(do func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.orphan {
		do()
	}
}

func (g *fakeGuardian) Extend(since clock.Reading) {
	g.ifConnected(func() {
		if !g.final {
			g.since = since
		}
	})
}
func (g *fakeGuardian) Stop(grace time.Duration) { g.ifConnected(func() { g.term(grace) }) }
func (g *fakeGuardian) Abort()                   { g.ifConnected(func() { g.finish(g.c.Timing.Grace) }) }

func (g *fakeGuardian) Kill()                  { g.ifConnected(func() { g.killed = true }) }
func (g *fakeGuardian) Ended() <-chan struct{} { return g.ended }
func (g *fakeGuardian) Down() <-chan struct{}  { return g.down }

func (g *fakeGuardian) Outcome() lease.WorkloadOutcome {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.hookFailed {
		return lease.WorkloadOutcome{Undone: true, HookFailed: true, FailedHook: 1, Failure: "exit status 32"}
	}
	return lease.WorkloadOutcome{Undone: true, Expired: g.expired}
}

// disconnectGuardians makes the running guardians of m receive no further commands, such as renewals.
func (m *simMachine) disconnectGuardians() {
	m.w.workloads.mu.Lock()
	defer m.w.workloads.mu.Unlock()
	for _, guardians := range m.w.workloads.alive {
		for d := range guardians {
			if d.g.b == m {
				d.ifConnected(func() { d.orphan = true })
			}
		}
	}
}

// orphan simulates the death of the node process: each guardian stops its daemons and then delivers its release ticket.
func (s *fakeStarter) orphan(from *memnet.Host, voters []string) {
	s.each(func(d *fakeGuardian) {
		d.release = func() { deliverTicket(from, voters, d.c.Ticket, d.c.Timing.ExpiryWait()) }
		d.finish(d.c.Timing.Grace)
	})
}

// powerOff simulates the loss of the machine: all daemons stop at once, and no ticket is sent.
func (s *fakeStarter) powerOff() {
	s.each(func(d *fakeGuardian) { d.killed = true })
}

func (s *fakeStarter) each(do func(d *fakeGuardian)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dead = true
	for _, d := range s.guardians {
		d.mu.Lock()
		select {
		case <-d.gone:
		default:
			d.orphan = true
			do(d)
			// The goroutines of the "dead" node still run in the test and must not block on the guardian.
			d.endOnce.Do(func() { close(d.ended) })
			d.downOnce.Do(func() { close(d.down) })
		}
		d.mu.Unlock()
	}
}

// sweep kills the workloads of a dead incarnation and waits for them, as a starting node does.
func (s *fakeStarter) sweep() {
	s.each(func(d *fakeGuardian) { d.killed, d.release = true, nil })
	for _, d := range s.guardians {
		<-d.gone
	}
}

// deliverTicket sends a release ticket to all voters, as a real guardian does. It retries until one voter confirms it
// or timeout passes.
func deliverTicket(from *memnet.Host, voters []string, ticket []byte, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, addr := range voters {
		wg.Go(func() {
			for ctx.Err() == nil {
				if resp, err := sendTicket(ctx, from, addr, ticket); err == nil && resp == legion.TicketApplied {
					cancel()
					return
				}
				select {
				case <-ctx.Done():
				case <-time.After(100 * time.Millisecond):
				}
			}
		})
	}
	wg.Wait()
}

func sendTicket(ctx context.Context, from *memnet.Host, addr string, ticket []byte) (byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	conn, err := from.Dial(ctx, addr)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if _, err := conn.Write(append(binary.BigEndian.AppendUint16([]byte{'T'}, uint16(len(ticket))), ticket...)); err != nil {
		return 0, err
	}
	var resp [3]byte
	_, err = io.ReadFull(conn, resp[:])
	return resp[2], err
}

// forgetEpochs exempts the workloads that have exited from the check that epochs increase.
func (c *simCluster) forgetEpochs() {
	c.workloads.mu.Lock()
	defer c.workloads.mu.Unlock()
	c.workloads.spans = nil
}

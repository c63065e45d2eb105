package node

import (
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

func (s *workloadLog) begin(d *fakeGuardian) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.alive[d.c.Legion]
	if all == nil {
		all = map[*fakeGuardian]bool{}
		s.alive[d.c.Legion] = all
	}
	for o := range all {
		s.w.t.Errorf("at %v: %s starts epoch %d while epoch %d is running on %s", s.w.now(), d.g.b.name, d.c.Epoch, o.c.Epoch, o.g.b.name)
	}
	all[d] = true
	d.started = s.w.now()
}

func (s *workloadLog) end(d *fakeGuardian) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.alive[d.c.Legion], d)
	s.spans = append(s.spans, workloadSpan{d.c.Legion, d.c.Epoch, d.g.b.name, d.started, s.w.now()})
}

// idleSince returns the time at which the last workload of a legion ended, or the current time if one is running.
func (s *workloadLog) idleSince(legion string) (since time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.alive[legion]) > 0 {
		return s.w.now()
	}
	for _, span := range s.spans {
		if span.legion == legion {
			since = max(since, span.to)
		}
	}
	return since
}

// epochs returns the number of epochs whose workload has finished.
func (s *workloadLog) epochs() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[uint64]bool{}
	for _, one := range s.spans {
		all[one.epoch] = true
	}
	return len(all)
}

// check verifies that no two workloads of a legion overlapped and that epochs only increased.
func (s *workloadLog) check() {
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.SortFunc(s.spans, func(a, b workloadSpan) int { return int(a.from - b.from) })
	last := map[string]workloadSpan{}

	for _, now := range s.spans {
		before, ok := last[now.legion]
		sharedEpochs := now.node == before.node || !s.w.box(1).standalone
		if ok && (now.from < before.to || sharedEpochs && now.epoch <= before.epoch) {
			s.w.t.Errorf("epoch %d ran on %s %v to %v, and epoch %d on %s %v to %v: want increasing epochs without overlap",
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

	before func() // called before the first workload starts; may be nil
}

// sigtermDelay is how long a simulated daemon takes to exit after SIGTERM.
const sigtermDelay = 50 * time.Millisecond

// fakeGuardian simulates a guardian and its daemons. It enforces the lease deadline on its machine's clock,
// independently of the node.
type fakeGuardian struct {
	g       *fakeStarter
	c       lease.WorkloadSpec
	started time.Duration

	mu      sync.Mutex
	since   clock.Reading
	orphan  bool
	final   bool // termination can no longer be cancelled
	killed  bool
	expired bool      // the soft deadline began the termination
	termed  time.Time // when SIGTERM was sent
	killAt  time.Time
	release func() // delivers the release ticket after the daemons exit; may be nil

	ended, down, gone chan struct{}
	endOnce, downOnce sync.Once
}

var errDead = errors.New("the process is dead")

func (g *fakeStarter) Start(c lease.WorkloadSpec) (lease.Workload, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.before != nil {
		g.before()
		g.before = nil
	}

	if g.dead {
		return nil, errDead
	}
	d := &fakeGuardian{g: g, c: c, since: c.Since, ended: make(chan struct{}), down: make(chan struct{}), gone: make(chan struct{})}
	g.guardians = append(g.guardians, d)
	g.b.w.workloads.begin(d)
	g.b.w.runs.Go(d.run)
	return d, nil
}

// Leave and Adopt hand a guardian over between binaries, without affecting it.
func (g *fakeStarter) Leave(legion string, epoch uint64) (*daemons.Handoff, error) {
	for _, d := range g.guardians {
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

func (g *fakeStarter) Adopt(h daemons.Handoff) (lease.Workload, string, uint64, error) {
	for _, d := range g.guardians {
		if string(h.State) == fmt.Sprintf("%s %d", d.c.Legion, d.c.Epoch) {
			return d, d.c.Legion, d.c.Epoch, nil
		}
	}
	return nil, "", 0, errDead
}

// run is the main loop of the guardian.
func (d *fakeGuardian) run() {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !d.step() {
		<-tick.C
	}

	d.g.b.w.workloads.end(d)
	close(d.gone)
	d.mu.Lock()
	release := d.release
	d.mu.Unlock()
	if release != nil {
		release()
	}

	d.endOnce.Do(func() { close(d.ended) })
	d.downOnce.Do(func() { close(d.down) })
}

// step enforces the deadlines and reports whether the daemons have exited.
func (d *fakeGuardian) step() (gone bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := d.c.Timing
	left := n.Lease - d.g.b.clock.Now().MaxSince(d.since)
	if left <= n.Soft && !d.final {
		d.expired = d.termed.IsZero()
		d.finish(n.Soft - n.Kill)
	}

	now := time.Now()
	switch {
	case d.killed, left <= n.Kill:
		return true
	case d.termed.IsZero():
		return false
	}
	return now.Sub(d.termed) >= sigtermDelay && !d.g.b.w.ignoreSIGTERM.Load() || !now.Before(d.killAt)
}

// finish starts an irrevocable termination. The caller must hold d.mu.
func (d *fakeGuardian) finish(grace time.Duration) {
	d.final = true
	d.term(grace)
	d.endOnce.Do(func() { close(d.ended) })
}

func (d *fakeGuardian) term(grace time.Duration) {
	now := time.Now()
	if d.termed.IsZero() {
		d.termed = now
	}
	if at := now.Add(grace); d.killAt.IsZero() || at.Before(d.killAt) {
		d.killAt = at
	}
}

// ifConnected executes a command from the node, unless the node has died.
func (d *fakeGuardian) ifConnected(do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.orphan {
		do()
	}
}

func (d *fakeGuardian) Extend(since clock.Reading) {
	d.ifConnected(func() {
		if !d.final {
			d.since = since
		}
	})
}
func (d *fakeGuardian) Stop(grace time.Duration) { d.ifConnected(func() { d.term(grace) }) }
func (d *fakeGuardian) Abort()                   { d.ifConnected(func() { d.finish(d.c.Timing.Grace) }) }

func (d *fakeGuardian) Kill()                  { d.ifConnected(func() { d.killed = true }) }
func (d *fakeGuardian) Ended() <-chan struct{} { return d.ended }
func (d *fakeGuardian) Down() <-chan struct{}  { return d.down }

func (d *fakeGuardian) Outcome() lease.WorkloadOutcome {
	d.mu.Lock()
	defer d.mu.Unlock()
	return lease.WorkloadOutcome{Undone: true, Expired: d.expired}
}

// disconnectGuardians makes the running guardians of b receive no further commands, such as renewals.
func (b *simMachine) disconnectGuardians() {
	b.w.workloads.mu.Lock()
	defer b.w.workloads.mu.Unlock()
	for _, guardians := range b.w.workloads.alive {
		for d := range guardians {
			if d.g.b == b {
				d.ifConnected(func() { d.orphan = true })
			}
		}
	}
}

// orphan simulates the death of the node process: each guardian stops its daemons and then delivers its release ticket.
func (g *fakeStarter) orphan(from *memnet.Host, voters []string) {
	g.each(func(d *fakeGuardian) {
		d.release = func() { deliverTicket(from, voters, d.c.Ticket, d.c.Timing.ExpiryWait()) }
		d.finish(d.c.Timing.Grace)
	})
}

// powerOff simulates the loss of the machine: all daemons stop at once, and no ticket is sent.
func (g *fakeStarter) powerOff() {
	g.each(func(d *fakeGuardian) { d.killed = true })
}

func (g *fakeStarter) each(do func(d *fakeGuardian)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dead = true
	for _, d := range g.guardians {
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
func (g *fakeStarter) sweep() {
	g.each(func(d *fakeGuardian) { d.killed, d.release = true, nil })
	for _, d := range g.guardians {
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

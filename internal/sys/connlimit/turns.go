package connlimit

import (
	"container/list"
	"context"
	"net/netip"
	"runtime"
	"sync/atomic"
	"time"
)

// Go's scheduler has no priorities, so each step of a lease renewal waits in the run queue behind every connection that has
// work. A goroutine measures that wait by yielding. While it is long, connections wait in a turnQueue before each read and
// write, and the same goroutine releases only as many at a time as keep the run queue short.
const (
	probeInterval = 25 * time.Millisecond // between two measurements of the wait, while clients are active
	congestedWait = 50 * time.Millisecond // the wait from which connections take turns
	targetWait    = 10 * time.Millisecond // the wait while they do
	congestedFor  = 2 * time.Second       // how long they still take turns after the last backlog

	// A turn ends after a time or a number of reads and writes. Time alone does not count the handlers that they start.
	turnLength     = time.Millisecond
	turnOperations = 16

	// The number of turns that are granted at a time. It falls below usualBatch only if the wait approaches congestedWait, so
	// clients are still served while other goroutines cause the wait.
	usualBatch = 8
	maxBatch   = 64

	acceptBatch = 32               // connections that a server accepts before it yields
	pacedFor    = 10 * time.Second // how long the gateway accepts only one such batch per turn after a connection was closed for memory
)

// turnScheduler detects a congested run queue. Its times are durations since start.
type turnScheduler struct {
	start time.Time
	wake  chan struct{} // signals RunTurns that there is a probe to make or a turn to grant

	nextServer int // continues the rotation in the next batch; used only by RunTurns

	running        atomic.Bool
	nextProbe      atomic.Int64
	probeStarted   atomic.Int64 // 0 unless a probe waits in the run queue
	congestedUntil atomic.Int64
	granted        atomic.Uint64
}

func (s *turnScheduler) now() int64 { return int64(time.Since(s.start)) }

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Turns returns the number of turns that clients have waited for.
func (m *OverloadManager) Turns() uint64 { return m.turns.granted.Load() }

// congested reports whether connections must take turns at the time now. The callers also trigger the measurements, so an
// idle node makes none, and an overload is detected while the goroutines of the manager still wait in the run queue.
func (m *OverloadManager) congested(now int64) bool {
	s := &m.turns
	if !s.running.Load() {
		return false
	}

	if next := s.nextProbe.Load(); now > next && s.nextProbe.CompareAndSwap(next, now+int64(probeInterval)) {
		s.probeStarted.CompareAndSwap(0, now)
		signal(s.wake)
		signal(m.activity)
	}
	m.pauseIfHeapIsFull(now)

	if started := s.probeStarted.Load(); started != 0 && now-started > int64(congestedWait) {
		s.congestedUntil.Store(now + int64(congestedFor))
	}
	return now < s.congestedUntil.Load() || m.isPaused()
}

// RunTurns measures the wait in the run queue and grants turns until ctx is done.
func (m *OverloadManager) RunTurns(ctx context.Context, ready func()) error {
	s := &m.turns
	s.running.Store(true)
	ready()

	batch := usualBatch
	for ctx.Err() == nil {
		granted := m.grantTurns(batch)
		backlog := granted == batch
		if backlog {
			s.congestedUntil.Store(s.now() + int64(congestedFor))
		}

		yielded := time.Now()
		runtime.Gosched()
		s.probeStarted.Store(0)
		batch = nextBatch(batch, time.Since(yielded))

		if !backlog {
			select {
			case <-s.wake:
			case <-ctx.Done():
			}
		}
	}

	s.running.Store(false)
	for m.grantTurns(maxBatch) > 0 {
	}
	return nil
}

// nextBatch returns the number of turns to grant, after batch turns have caused the given wait in the run queue.
func nextBatch(batch int, wait time.Duration) int {
	switch {
	case wait <= targetWait:
		return min(batch+1, maxBatch)
	case wait <= congestedWait/2 && batch < usualBatch:
		return batch + 1
	case wait <= congestedWait:
		return max(int(time.Duration(batch)*targetWait/wait), min(batch, usualBatch))
	}
	return max(min(batch, usualBatch)/2, 1)
}

// grantTurns releases up to n waiting connections, from each server in turn, and returns their number.
func (m *OverloadManager) grantTurns(n int) (granted int) {
	budgets := m.managed()
	for skipped := 0; granted < n && skipped < len(budgets); {
		b := budgets[m.turns.nextServer%len(budgets)]
		m.turns.nextServer++

		if b.isPaused() || !b.grantTurn() {
			skipped++
			continue
		}
		granted++
		skipped = 0
	}

	m.turns.granted.Add(uint64(granted))
	return granted
}

// isPaused reports whether the connections of b must wait until the manager has measured the memory.
func (b *MemoryBudget) isPaused() bool { return b.role == RoleGateway && b.manager.isPaused() }

func (b *MemoryBudget) grantTurn() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := b.waiting.pop()
	if w == nil {
		return false
	}
	close(w.granted)
	return true
}

// yieldAccept keeps an accept loop from filling a congested run queue with new connections. serial counts them.
func (m *OverloadManager) yieldAccept(b *MemoryBudget, serial uint64) {
	if m == nil || serial%acceptBatch != 0 || !m.congested(m.turns.now()) {
		return
	}

	if b.role != RoleGateway || time.Since(m.Closed.Last()) > pacedFor {
		runtime.Gosched()
		return
	}

	// Each new connection now displaces another. If they were accepted faster than they get turns, all would be closed before
	// their handshakes are complete. The loop therefore takes turns like a peer, and the surplus waits in the listen queue.
	loop := Account{budget: b}
	loop.AwaitTurn()
}

// AwaitTurn must be called before work that the client has caused. It blocks only while the node is overloaded. It
// returns false if the Account is closed meanwhile; the caller must then drop the work.
func (a *Account) AwaitTurn() bool {
	_, ok := a.AwaitTimedTurn()
	return ok
}

// AwaitTimedTurn is like AwaitTurn, and also returns how long it has waited, for [Deadline.Extend].
func (a *Account) AwaitTimedTurn() (waited time.Duration, ok bool) {
	if a == nil {
		return 0, true
	}
	return a.awaitTurn(a.closed)
}

// Yield is like AwaitTurn for work that may have to continue after the Account is closed. It waits even then, because a client
// could otherwise release all of its requests at once by disconnecting.
func (a *Account) Yield() bool {
	if a == nil {
		return true
	}

	waited, _ := a.awaitTurn(nil)
	select {
	case <-a.closed:
		return waited == 0
	default:
		return true
	}
}

// awaitTurn waits for a turn if that is necessary. ok is false if interrupt is closed first.
func (a *Account) awaitTurn(interrupt <-chan struct{}) (waited time.Duration, ok bool) {
	if a.budget.manager == nil {
		return 0, true
	}

	b := a.budget
	s := &b.manager.turns
	now := s.now()
	if !b.manager.congested(now) {
		return 0, true
	}
	if !b.isPaused() && now < a.turnEnds.Load() && a.turnOperations.Add(1) < turnOperations {
		return 0, true
	}

	b.mu.Lock()
	if !s.running.Load() { // RunTurns may already have emptied the queue for the last time
		b.mu.Unlock()
		return 0, true
	}
	w := b.waiting.push(a.peer)
	b.mu.Unlock()
	signal(s.wake)

	select {
	case <-w.granted:
		// Turns are granted in batches, and an earlier turn of this batch may have filled the heap.
		resumed := s.now()
		b.manager.pauseIfHeapIsFull(resumed)
		if b.isPaused() {
			waited, ok = a.awaitTurn(interrupt)
			return time.Duration(resumed-now) + waited, ok
		}

		a.turnOperations.Store(0)
		a.turnEnds.Store(s.now() + int64(turnLength))
		return time.Duration(s.now() - now), true
	case <-interrupt:
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting.remove(w)
	return 0, false
}

// turnQueue holds the connections of one server that wait for a turn. It serves the peers in rotation, so a peer gains
// nothing by opening more connections. The zero value is empty.
type turnQueue struct {
	peers    map[netip.Prefix]*peerQueue
	rotation list.List // of *peerQueue, none of them empty; the first one is served next
}

// peerQueue holds the waiters of one peer.
type peerQueue struct {
	peer    netip.Prefix
	waiters list.List     // of *turnWaiter, in order of arrival
	element *list.Element // in turnQueue.rotation
}

type turnWaiter struct {
	granted chan struct{}
	queue   *peerQueue    // nil once the waiter has been removed
	element *list.Element // in queue.waiters
}

func (q *turnQueue) push(peer netip.Prefix) *turnWaiter {
	p := q.peers[peer]
	if p == nil {
		if q.peers == nil {
			q.peers = map[netip.Prefix]*peerQueue{}
		}
		p = &peerQueue{peer: peer}
		p.element = q.rotation.PushBack(p)
		q.peers[peer] = p
	}

	w := &turnWaiter{granted: make(chan struct{}), queue: p}
	w.element = p.waiters.PushBack(w)
	return w
}

// pop removes and returns the next waiter, or nil if there is none.
func (q *turnQueue) pop() *turnWaiter {
	first := q.rotation.Front()
	if first == nil {
		return nil
	}
	q.rotation.MoveToBack(first)

	w := first.Value.(*peerQueue).waiters.Front().Value.(*turnWaiter)
	q.remove(w)
	return w
}

// remove removes w, unless that has already happened.
func (q *turnQueue) remove(w *turnWaiter) {
	p := w.queue
	if p == nil {
		return
	}
	w.queue = nil
	p.waiters.Remove(w.element)

	if p.waiters.Len() == 0 {
		q.rotation.Remove(p.element)
		delete(q.peers, p.peer)
	}
}

package cachefsm

import (
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/op"
)

// StateMachine is a deterministic state machine that a Group replicates. Its state must depend only on the ops and
// timestamps that were applied.
type StateMachine interface {
	// Apply applies one op. at is the timestamp of its log entry and never decreases.
	Apply(index uint64, at time.Duration, op []byte) op.Result
	// Advance is called for each log entry, before its ops. It removes whatever has expired by at.
	Advance(at time.Duration)
	// Read runs a read-only op. It may be called concurrently with other reads, but not with Apply, Advance or
	// Snapshot.
	Read(op []byte) op.Result
	// Timed reports whether an expiry is pending. The leader then appends entries periodically to advance the clock.
	Timed() bool
	// Snapshot quickly captures the state and returns a function that writes it. That function may run concurrently
	// with all methods. Equal states must produce equal bytes, unless the state machine implements Digester.
	Snapshot() func(io.Writer) error
	// Restore decodes a snapshot, concurrently with reads, and returns a function that replaces the state with it.
	Restore(io.Reader) (adopt func(), err error)
}

// fsm implements raft.FSM. It wraps a StateMachine with the client sessions that deduplicate retried ops.
type fsm struct {
	mu         sync.RWMutex
	state      StateMachine
	sessions   sessionTable
	at         time.Duration
	cluster    string // cluster ID, once committed
	restoreErr error  // why the snapshot could not be restored in the background; the state is unusable then
	// replayed is the last entry that Group.replayLocked has applied ahead of raft. It is 0 once raft has caught up.
	replayed uint64

	timed   atomic.Bool
	digests digestLog

	appliedMu sync.Mutex
	appliedCh chan struct{} // closed after the next entry is applied; nil if there are no waiters
}

func newFSM(t StateMachine) *fsm {
	return &fsm{state: t, sessions: sessionTable{all: map[string]*clientSession{}}, digests: digestLog{captures: make(chan digestCapture, 1)}}
}

// applyResult holds the results of all chunks of one log entry, concatenated.
type applyResult struct {
	results []op.Result
	ends    []int // end offset in results of each chunk
}

func (o *applyResult) chunk(i int) []op.Result {
	if i >= len(o.ends) {
		return nil
	}
	from := 0
	if i > 0 {
		from = o.ends[i-1]
	}
	return o.results[from:o.ends[i]]
}

// Apply implements raft.FSM. raft calls it for each committed entry, in order.
func (m *fsm) Apply(l *raft.Log) any {
	defer m.notify()
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.restoreErr != nil:
		return nil
	case l.Index > m.replayed:
		return m.applyLocked(l)
	case l.Index == m.replayed:
		m.replayed = 0
	}
	return &applyResult{} // the entry is from before the reload, so no caller waits for its results
}

// applyLocked applies one entry. It requires m.mu.
func (m *fsm) applyLocked(l *raft.Log) *applyResult {
	out := &applyResult{}
	if e, ok := op.ParseEntry(l.Data); ok {
		before := m.at
		m.at = max(m.at, e.Timestamp)
		m.state.Advance(m.at)
		for b, ok := e.Next(); ok; b, ok = e.Next() {
			m.applyChunk(out, l.Index, b)
			out.ends = append(out.ends, len(out.results))
		}
		m.timed.Store(m.state.Timed())
		m.noteApplied(l.Index, before)
	}
	return out
}

func (m *fsm) applyChunk(out *applyResult, index uint64, b []byte) {
	c, ok := op.ParseChunk(b)
	if !ok || len(c.Client) > maxClientIDLen {
		return
	}
	if out.results == nil {
		out.results = make([]op.Result, 0, c.Count)
	}
	if len(c.Client) == 0 {
		for range c.Count {
			out.results = append(out.results, m.applyClusterID(&c))
		}
		return
	}
	s := m.sessions.open(c.Client, m.at)
	for i := range c.Count {
		o, ok := c.Next()
		if !ok { // truncated chunk; cohort never sends one
			out.results = append(out.results, op.Result{Code: op.Invalid})
			continue
		}
		out.results = append(out.results, m.applyOnce(s, index, c.First+uint64(i), o))
	}
}

// applyOnce applies an op, or returns the cached result if the op is a retry.
func (m *fsm) applyOnce(s *clientSession, index, seq uint64, o []byte) op.Result {
	if seq == 0 {
		return op.Result{Code: op.Invalid}
	}
	if s.highestSeq >= dedupWindow && seq <= s.highestSeq-dedupWindow {
		return op.Result{Code: op.Stale}
	}
	if p := s.slot(seq); p != nil && p.seq == seq {
		return p.result
	}
	r := op.Result{Num: int64(index)}
	if len(o) == 0 { // see Group.RequestDigest
		m.digests.requested = true
	} else {
		r = m.state.Apply(index, m.at, o)
	}
	s.cacheResult(seq, r, m.sessions.epoch)
	return r
}

// applyClusterID applies a cluster ID proposal. The first proposal wins, and every proposal returns the winning ID.
func (m *fsm) applyClusterID(c *op.Chunk) op.Result {
	id, ok := c.Next()
	if !ok || len(id) == 0 || len(id) > maxClientIDLen {
		return op.Result{Code: op.Invalid}
	}
	if m.cluster == "" {
		m.cluster = string(id)
	}
	return op.Result{Bytes: []byte(m.cluster)}
}

func (m *fsm) read(o []byte) op.Result {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Read(o)
}

// readChunk runs a chunk of read-only ops. It stops once the results exceed limit bytes; 0 means no limit.
func (m *fsm) readChunk(b []byte, limit int) []op.Result {
	c, ok := op.ParseChunk(b)
	if !ok {
		return nil
	}
	out := make([]op.Result, 0, c.Count)
	size := 0
	m.mu.RLock()
	defer m.mu.RUnlock()
	for o, ok := c.Next(); ok && len(out) < c.Count; o, ok = c.Next() {
		r := m.state.Read(o)
		out = append(out, r)
		if size += len(r.Bytes); limit > 0 && size > limit {
			break
		}
	}
	return out
}

func (m *fsm) time() time.Duration {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.at
}

func (m *fsm) clusterID() string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.cluster
}

func (m *fsm) applied() <-chan struct{} {
	m.appliedMu.Lock()
	defer m.appliedMu.Unlock()
	if m.appliedCh == nil {
		m.appliedCh = make(chan struct{})
	}
	return m.appliedCh
}

func (m *fsm) notify() {
	m.appliedMu.Lock()
	if m.appliedCh != nil {
		close(m.appliedCh)
		m.appliedCh = nil
	}
	m.appliedMu.Unlock()
}

// snapshotVersion is the first byte of a snapshot. The cluster ID, the clock, the sessions and the state machine
// follow; see [sections] for the state machines of a node.
const snapshotVersion = 1

// fsmSnapshot is the state as of one log entry. raft persists it while later entries are applied.
type fsmSnapshot struct {
	header   []byte
	sessions func([]byte) []byte
	state    func(io.Writer) error
}

// Snapshot implements raft.FSM. raft calls it between two entries.
func (m *fsm) Snapshot() (raft.FSMSnapshot, error) {
	m.mu.RLock()
	ahead := m.replayed != 0
	m.mu.RUnlock()
	if ahead { // raft would label the state with an earlier index, and later apply the entries in between again
		return nil, raft.ErrNothingNewToSnapshot
	}
	return m.capture(), nil
}

func (m *fsm) capture() *fsmSnapshot {
	m.mu.Lock() // StateMachine.Read must not run concurrently with StateMachine.Snapshot
	defer m.mu.Unlock()
	if err := m.restoreErr; err != nil {
		return &fsmSnapshot{sessions: func(b []byte) []byte { return b }, state: func(io.Writer) error { return err }}
	}
	head := op.AppendBytes([]byte{snapshotVersion}, m.cluster)
	return &fsmSnapshot{op.AppendUvarint(head, uint64(m.at)), m.sessions.snapshot(), m.state.Snapshot()}
}

// write encodes the snapshot to w. It may run concurrently with Apply.
func (f *fsmSnapshot) write(w io.Writer) error {
	if _, err := w.Write(f.sessions(f.header)); err != nil {
		return err
	}
	return f.state(w)
}

// Persist implements raft.FSMSnapshot. It may run concurrently with Apply.
func (f *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := f.write(sink); err != nil {
		_ = sink.Cancel()
		return fmt.Errorf("write snapshot: %w", err)
	}
	return sink.Close()
}

// Release implements raft.FSMSnapshot. There is nothing to release.
func (f *fsmSnapshot) Release() {}

// Restore implements raft.FSM. raft calls it at startup and when the leader sends a snapshot.
func (m *fsm) Restore(rc io.ReadCloser) error {
	defer rc.Close()
	return m.restore(rc)
}

func (m *fsm) restore(r io.Reader) error {
	adopt, err := m.decode(r) // takes seconds for a large state, so the lock is not held
	if err != nil {
		return err
	}
	m.mu.Lock()
	adopt()
	m.mu.Unlock()
	m.notify()
	return nil
}

// decode reads a snapshot and returns a function that replaces the state with it. That function requires m.mu.
func (m *fsm) decode(r io.Reader) (adopt func(), err error) {
	s := op.NewStream(r)
	if v := s.Byte(); s.Err() == nil && v != snapshotVersion {
		return nil, fmt.Errorf("read snapshot: unsupported version %d", v)
	}
	id := s.String(maxClientIDLen)
	at := readTime(s)
	sessions := readSessions(s)
	if s.Err() != nil {
		return nil, fmt.Errorf("read snapshot sessions: %w", s.Err())
	}
	adoptState, err := m.state.Restore(s)
	if err != nil {
		return nil, err
	}
	return func() {
		adoptState()
		m.digests.reset()
		m.cluster = id
		m.at = at
		m.sessions = sessions
		m.replayed = 0
		m.timed.Store(m.state.Timed())
	}, nil
}

func readTime(s *op.Stream) time.Duration {
	return time.Duration(min(s.Uvarint(), math.MaxInt64))
}

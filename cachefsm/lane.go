package cachefsm

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	minPause   = 5 * time.Millisecond // backoff between retries of a batch
	maxPause   = 200 * time.Millisecond
	maxRetry   = 30 * time.Minute // well below sessionIdleTimeout, after which a retry would not be deduplicated
	answerSize = 1 << 20          // approximate size limit of a reply to forwarded reads
)

// batcher sends ops to the leader, one batch at a time. A group has one for writes and one for linearizable reads. Only
// the batcher's goroutine sends; ops that arrive in the meantime accumulate in its queue.
type lane struct {
	g    *Group
	q    *queue
	kind uint8 // frame kind for forwarding

	client string // client ID that scopes the sequence numbers; reads need neither
	number func(n int) uint64
	// execute processes a batch on the leader: the local chunk own, which may be nil, and the chunks forwarded by other
	// nodes.
	lead func(ctx context.Context, v *view, own []byte, frames []*frame) ([]op.Result, error)
	// tickDue returns the time until execute must be called even without ops: 0 means never, a negative value now.
	due  func() time.Duration
	held atomic.Bool // a leadership transfer is in progress; start no new batch

	sent    *batch // the batch in flight, or nil
	chunk   []byte // encoding of inFlight, once packed: a flag byte, then the chunk
	count   int    // number of ops in chunk
	got     []op.Result
	since   time.Duration // boot clock at packing; like the state machine's clock, it advances while this machine is suspended
	hint    string        // leader named in the last statusNotLeader reply
	pause   time.Duration
	ops     atomic.Uint64 // ops submitted on this node
	batches atomic.Uint64
	forward atomic.Uint64 // batches forwarded to another node
	retries atomic.Uint64
}

// do submits an op of a local caller and waits for its result.
func (l *lane) do(ctx context.Context, o []byte) (op.Result, error) {
	if len(o) > op.MaxOp {
		return op.Result{Code: op.TooBig}, nil
	}
	b, i, err := l.q.join(ctx, o)
	if err != nil {
		return op.Result{}, l.g.gaveUp(err, false)
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		sent := l.q.leave(b, i) && l.client != "" // an abandoned read has no effect
		if !b.answered(i) {
			return op.Result{}, l.g.gaveUp(ctx.Err(), sent)
		}
	}
	if b.err != nil {
		return op.Result{}, b.err
	}
	return b.results[i], nil
}

// wrapWaitError returns the error for a caller that stopped waiting because of err. It adds ErrOutcomeUnknown if the op
// was sent and ErrNoLeader if no leader is known.
func (g *Group) gaveUp(err error, sent bool) error {
	lost := g.Leader() == ""
	switch {
	case sent && lost:
		return fmt.Errorf("%w (%w): %w", ErrUnknown, ErrNoLeader, err)
	case sent:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	case lost:
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	return fmt.Errorf("cachefsm: op not completed: %w", err)
}

func (l *lane) run(ctx context.Context) {
	defer l.stop()
	for ctx.Err() == nil {
		v := l.g.view.Load()
		if l.sent == nil {
			// Yield to the callers that the previous batch just woke, so that their next ops join this batch. With 1024
			// callers this doubles the batch size and halves the number of disk syncs.
			runtime.Gosched()
			l.sent = l.q.take()
		}
		if l.sent != nil && (l.isVoid() || l.isOld()) {
			l.done(nil, ErrUnknown) // all callers left, or a retry would no longer be deduplicated
			continue
		}
		if v.leader != l.g.o.ID {
			l.q.refuse(answer{status: statusNotLeader, leader: v.leader})
		}
		switch {
		case v.leading && l.held.Load():
			l.wait(ctx, v, minPause)
		case v.leading:
			l.doLead(ctx, v)
		case l.sent != nil && v.leader != "" && v.leader != l.g.o.ID:
			l.doForward(ctx, v)
		default:
			l.wait(ctx, v, 0)
		}
	}
}

func (l *lane) stop() {
	if l.sent != nil {
		l.done(nil, fmt.Errorf("%w: %w", ErrUnknown, ErrClosed))
	}
	l.q.close(ErrClosed)
}

func (l *lane) isVoid() bool {
	select {
	case <-l.sent.void:
		return true
	default:
		return false
	}
}

// retryExpired reports whether the batch in flight was packed too long ago to be retried safely.
func (l *lane) isOld() bool {
	return l.chunk != nil && l.g.o.Clock.Now().Boot-l.since > maxRetry
}

// wait blocks until the batcher may have work: a new batch arrives while none is in flight, the leader changes, all
// callers abandon the batch, or d elapses. A zero d means no timeout.
func (l *lane) wait(ctx context.Context, v *view, d time.Duration) {
	wake, void := l.q.wake, (chan struct{})(nil)
	if l.sent != nil {
		void = l.sent.void
		if d > 0 {
			wake = nil // new ops must not cut the backoff short
		}
	}
	var timer <-chan time.Time
	if d > 0 {
		t := time.NewTimer(d)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-wake:
	case <-v.changed:
	case <-void:
	case <-timer:
	case <-ctx.Done():
	}
}

// pack encodes the batch in flight. It does so only once, because a retry must carry the same sequence numbers.
func (l *lane) pack() {
	if l.chunk != nil {
		return
	}
	var body []byte
	body, l.count = l.q.send(l.sent)
	l.since = l.g.o.Clock.Now().Boot
	l.chunk = withHead(body, l.client, l.number(l.count), l.count)
	l.batches.Add(1)
	l.ops.Add(uint64(l.count))
}

// prependHeader writes the flag byte and chunk header into the space reserved before the ops in body, and returns the
// payload.
func withHead(body []byte, client string, first uint64, count int) []byte {
	head := op.ChunkHead(make([]byte, 1, headRoom), client, first, count)
	b := body[headRoom-len(head):]
	copy(b, head)
	return b
}

// complete delivers results or err to the callers of the batch in flight and resets the batcher.
func (l *lane) done(results []op.Result, err error) {
	l.sent.finish(results, err)
	l.sent, l.chunk, l.count, l.got, l.pause, l.hint = nil, nil, 0, nil, 0, ""
}

// backOff waits before the next retry of the batch in flight.
func (l *lane) again(ctx context.Context, v *view) {
	l.retries.Add(1)
	l.pause = min(max(2*l.pause, minPause), maxPause)
	l.wait(ctx, v, l.pause)
}

func (l *lane) doLead(ctx context.Context, v *view) {
	var own []byte
	if l.sent != nil {
		if l.pack(); l.count == 0 {
			l.done(nil, ErrUnknown)
			return
		}
		own = l.chunk[1:]
	}
	frames := l.q.takeFrames(l.count, len(own))
	if own == nil && len(frames) == 0 {
		if d := l.due(); d >= 0 {
			l.wait(ctx, v, d)
			return
		}
	}
	results, err := l.lead(ctx, v, own, frames)
	switch {
	case err != nil:
		l.g.log.Debug("batch failed on the leader; retrying", "err", err)
		l.again(ctx, v)
	case l.sent != nil && len(results) != l.count:
		l.done(nil, fmt.Errorf("%w: %d results for %d ops", ErrUnknown, len(results), l.count))
	case l.sent != nil:
		l.answered(results)
	}
}

// forwardToLeader sends the batch in flight to the leader and handles the reply.
func (l *lane) doForward(ctx context.Context, v *view) {
	if l.pack(); l.count == 0 {
		l.done(nil, ErrUnknown)
		return
	}
	to := v.leader
	if l.hint != "" && l.hint != l.g.o.ID {
		to = l.hint
	}
	l.hint = ""
	l.forward.Add(1)
	attempt, cancel := context.WithTimeout(ctx, 4*l.g.o.Timeout)
	stop := cancelOn(attempt, cancel, v.changed, l.sent.void)
	b, err := l.g.o.Links.Call(attempt, to, l.kind, l.chunk)
	stop()
	var a answer
	if err == nil {
		a, err = parseAnswer(b, l.count)
	}
	if err != nil {
		l.g.log.Debug("failed to forward batch to the leader; retrying", "to", to, "err", err)
		l.again(ctx, v)
		return
	}
	switch a.status {
	case statusOK:
		l.answered(a.results)
	case statusNotLeader:
		l.hint = a.leader
		l.again(ctx, v)
	default:
		l.again(ctx, v)
	}
}

// acceptResults records the results of the first ops of the chunk. If the reply was truncated, it repacks the remaining
// ops for the next attempt.
func (l *lane) answered(results []op.Result) {
	if l.got = append(l.got, results...); len(results) == l.count {
		l.done(l.got, nil)
		return
	}
	c, _ := op.ParseChunk(l.chunk[1:])
	body := make([]byte, headRoom, headRoom+len(l.chunk))
	for i := 0; i < l.count; i++ {
		if o, ok := c.Next(); ok && i >= len(results) {
			body = op.Bytes(body, o)
		}
	}
	l.count -= len(results)
	l.chunk = withHead(body, l.client, c.First+uint64(len(results)), l.count)
	l.pause = 0
}

// cancelOn calls cancel when a or b is closed. The returned function cancels too, and waits for the helper goroutine to
// exit.
func cancelOn(ctx context.Context, cancel context.CancelFunc, a, b <-chan struct{}) func() {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		select {
		case <-a:
		case <-b:
		case <-ctx.Done():
		}
		cancel()
	}()
	return func() {
		cancel()
		<-ended
	}
}

// handle serves a chunk forwarded by another node. A chunk with flagRelay comes from a node that cannot reach the
// leader; a follower relays it, for one hop only.
func (l *lane) handle(ctx context.Context, payload []byte) ([]byte, error) {
	if len(payload) == 0 || payload[0] > flagRelay {
		return []byte{statusBad}, nil
	}
	c, ok := op.ParseChunk(payload[1:])
	if !ok || len(c.Client) > maxClient {
		return []byte{statusBad}, nil
	}
	v := l.g.view.Load()
	if v.leader != l.g.o.ID {
		if payload[0] == flagRelay && v.leader != "" {
			passed := slices.Clone(payload)
			passed[0] = 0
			return l.g.o.Links.Call(ctx, v.leader, l.kind, passed)
		}
		return answer{status: statusNotLeader, leader: v.leader}.encode(0), nil
	}
	f := &frame{chunk: slices.Clone(payload[1:]), count: c.Count, answer: make(chan answer, 1)}
	if err := l.q.add(f); err != nil {
		return answer{status: statusNotLeader}.encode(0), nil
	}
	select {
	case a := <-f.answer:
		return a.encode(op.MaxChunk), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// flagRelay requests that a follower relay the chunk to the leader.
const flagRelay = 1

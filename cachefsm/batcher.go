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
	minBackoff       = 5 * time.Millisecond // backoff between retries of a batch
	maxBackoff       = 200 * time.Millisecond
	maxRetryAge      = 30 * time.Minute // well below sessionIdleTimeout, after which a retry would not be deduplicated
	maxReadReplySize = 1 << 20          // approximate size limit of a reply to forwarded reads
)

// batcher sends ops to the leader, one batch at a time. A group has one for writes and one for linearizable reads. Only
// the batcher's goroutine sends; ops that arrive in the meantime accumulate in its queue.
type batcher struct {
	g    *Group
	q    *batchQueue
	kind uint8 // frame kind for forwarding

	client  string // client ID that scopes the sequence numbers; reads need neither
	nextSeq func(n int) uint64
	// execute processes a batch on the leader: the local chunk own, which may be nil, and the chunks forwarded by other
	// nodes.
	execute func(ctx context.Context, v *leaderView, own []byte, frames []*forwardedChunk) ([]op.Result, error)
	// tickDue returns the time until execute must be called even without ops: 0 means never, a negative value now.
	tickDue func() time.Duration
	paused  atomic.Bool // a leadership transfer is in progress; start no new batch

	policy gatherPolicy
	plan   gatherPlan    // applies to the next batch
	waited time.Duration // how long gather delayed the current batch

	inFlight   *batch // the batch in flight, or nil
	chunk      []byte // encoding of inFlight, once packed: a flag byte, then the chunk
	count      int    // number of ops in chunk
	results    []op.Result
	packedAt   time.Duration // boot clock at packing; like the state machine's clock, it advances while this machine is suspended
	leaderHint string        // leader named in the last statusNotLeader reply
	backoff    time.Duration
	ops        atomic.Uint64 // ops submitted on this node
	batches    atomic.Uint64
	forwarded  atomic.Uint64 // batches forwarded to another node
	retries    atomic.Uint64
}

// do submits an op of a local caller and waits for its result.
func (l *batcher) do(ctx context.Context, o []byte) (op.Result, error) {
	if len(o) > op.MaxOp {
		return op.Result{Code: op.TooBig}, nil
	}
	b, i, err := l.q.join(ctx, o)
	if err != nil {
		return op.Result{}, l.g.wrapWaitError(err, false)
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		sent := l.q.leave(b, i) && l.client != "" // an abandoned read has no effect
		if !b.hasResult(i) {
			return op.Result{}, l.g.wrapWaitError(ctx.Err(), sent)
		}
	}
	if b.err != nil {
		return op.Result{}, b.err
	}
	return b.results[i], nil
}

// wrapWaitError returns the error for a caller that stopped waiting because of err. It adds ErrOutcomeUnknown if the op
// was sent and ErrNoLeader if no leader is known.
func (g *Group) wrapWaitError(err error, sent bool) error {
	noLeader := g.Leader() == ""
	switch {
	case sent && noLeader:
		return fmt.Errorf("%w (%w): %w", ErrOutcomeUnknown, ErrNoLeader, err)
	case sent:
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	case noLeader:
		return fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	return fmt.Errorf("cachefsm: op not completed: %w", err)
}

// run executes or forwards batches, depending on which node is the leader, until ctx is canceled.
func (l *batcher) run(ctx context.Context) {
	defer l.stop()
	for ctx.Err() == nil {
		l.gather()
		v := l.g.view.Load()
		if l.inFlight == nil {
			// Yield to the callers that the previous batch just woke, so that their next ops join this batch. With 1024
			// callers this doubles the batch size and halves the number of disk syncs.
			runtime.Gosched()
			l.inFlight = l.q.take()
		}
		if l.inFlight != nil && (l.isAbandoned() || l.retryExpired()) {
			l.complete(nil, ErrOutcomeUnknown) // all callers left, or a retry would no longer be deduplicated
			continue
		}
		if v.leader != l.g.o.ID {
			l.q.rejectForwarded(forwardReply{status: statusNotLeader, leader: v.leader})
		}
		switch {
		case v.leading && l.paused.Load():
			l.wait(ctx, v, minBackoff)
		case v.leading:
			l.executeAsLeader(ctx, v)
		case l.inFlight != nil && v.leader != "" && v.leader != l.g.o.ID:
			l.forwardToLeader(ctx, v)
		default:
			l.wait(ctx, v, 0)
		}
	}
}

// planGather plans the wait after a batch that began at start and included the given chunks of followers. It must be
// called before the local callers are woken. Reads never wait, because they need no disk sync.
func (l *batcher) planGather(start time.Time, forwarded []*forwardedChunk, leading bool) {
	if l.client == "" {
		return
	}
	b := batchTiming{waited: l.waited, took: time.Since(start), answered: l.count}
	b.queued, b.forwarded = l.q.counts()
	for _, f := range forwarded {
		b.forwarded += f.count
	}
	l.plan = l.policy.next(b, leading)
	l.waited = 0
}

// gather waits for more ops as planned after the previous batch.
func (l *batcher) gather() {
	plan := l.plan
	l.plan = gatherPlan{}
	if plan.wait <= 0 || l.inFlight != nil {
		return
	}
	defer l.q.setTarget(0)
	start := time.Now()
	defer func() { l.waited = time.Since(start) }()
	timer := time.NewTimer(plan.wait)
	defer timer.Stop()
	for !l.q.setTarget(plan.ops) {
		select {
		case <-l.q.wake:
		case <-timer.C:
			return
		}
	}
}

func (l *batcher) stop() {
	if l.inFlight != nil {
		l.complete(nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, ErrClosed))
	}
	l.q.close(ErrClosed)
}

func (l *batcher) isAbandoned() bool {
	select {
	case <-l.inFlight.abandoned:
		return true
	default:
		return false
	}
}

// retryExpired reports whether the batch in flight was packed too long ago to be retried safely.
func (l *batcher) retryExpired() bool {
	return l.chunk != nil && l.g.o.Clock.Now().Boot-l.packedAt > maxRetryAge
}

// wait blocks until the batcher may have work: a new batch arrives while none is in flight, the leader changes, all
// callers abandon the batch, or d elapses. A zero d means no timeout.
func (l *batcher) wait(ctx context.Context, v *leaderView, d time.Duration) {
	wake, void := l.q.wake, (chan struct{})(nil)
	if l.inFlight != nil {
		void = l.inFlight.abandoned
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
func (l *batcher) pack() {
	if l.chunk != nil {
		return
	}
	var body []byte
	body, l.count = l.q.markSent(l.inFlight)
	l.packedAt = l.g.o.Clock.Now().Boot
	l.chunk = prependHeader(body, l.client, l.nextSeq(l.count), l.count)
	l.batches.Add(1)
	l.ops.Add(uint64(l.count))
}

// prependHeader writes the flag byte and chunk header into the space reserved before the ops in body, and returns the
// payload.
func prependHeader(body []byte, client string, first uint64, count int) []byte {
	head := op.AppendChunkHeader(make([]byte, 1, headerReserve), client, first, count)
	b := body[headerReserve-len(head):]
	copy(b, head)
	return b
}

// complete delivers results or err to the callers of the batch in flight and resets the batcher.
func (l *batcher) complete(results []op.Result, err error) {
	l.inFlight.finish(results, err)
	l.inFlight = nil
	l.chunk = nil
	l.count = 0
	l.results = nil
	l.backoff = 0
	l.leaderHint = ""
}

// backOff waits before the next retry of the batch in flight.
func (l *batcher) backOff(ctx context.Context, v *leaderView) {
	l.retries.Add(1)
	l.backoff = min(max(2*l.backoff, minBackoff), maxBackoff)
	l.wait(ctx, v, l.backoff)
}

// executeAsLeader processes the local batch together with any forwarded chunks. Without work it waits for the next
// tick.
func (l *batcher) executeAsLeader(ctx context.Context, v *leaderView) {
	var own []byte
	if l.inFlight != nil {
		l.pack()
		if l.count == 0 {
			l.complete(nil, ErrOutcomeUnknown)
			return
		}
		own = l.chunk[1:]
	}
	forwarded := l.q.takeForwarded(l.count, len(own))
	if own == nil && len(forwarded) == 0 {
		if d := l.tickDue(); d >= 0 {
			l.wait(ctx, v, d)
			return
		}
	}
	start := time.Now()
	results, err := l.execute(ctx, v, own, forwarded)
	if err == nil {
		l.planGather(start, forwarded, true)
	}
	switch {
	case err != nil:
		l.g.log.Debug("batch failed on the leader; retrying", "err", err)
		l.backOff(ctx, v)
	case l.inFlight != nil && len(results) != l.count:
		l.complete(nil, fmt.Errorf("%w: %d results for %d ops", ErrOutcomeUnknown, len(results), l.count))
	case l.inFlight != nil:
		l.acceptResults(results)
	}
}

// forwardToLeader sends the batch in flight to the leader and handles the reply.
func (l *batcher) forwardToLeader(ctx context.Context, v *leaderView) {
	l.pack()
	if l.count == 0 {
		l.complete(nil, ErrOutcomeUnknown)
		return
	}
	to := v.leader
	if l.leaderHint != "" && l.leaderHint != l.g.o.ID {
		to = l.leaderHint
	}
	l.leaderHint = ""
	l.forwarded.Add(1)
	start := time.Now()
	attempt, cancel := context.WithTimeout(ctx, 4*l.g.o.Timeout)
	stop := cancelOn(attempt, cancel, v.changed, l.inFlight.abandoned)
	b, err := l.g.o.RPC.Call(attempt, to, l.kind, l.chunk)
	stop()
	var a forwardReply
	if err == nil {
		a, err = parseForwardReply(b, l.count)
	}
	if err != nil {
		l.g.log.Debug("failed to forward batch to the leader; retrying", "to", to, "err", err)
		l.backOff(ctx, v)
		return
	}
	switch a.status {
	case statusOK:
		l.planGather(start, nil, false)
		l.acceptResults(a.results)
	case statusNotLeader:
		l.leaderHint = a.leader
		l.backOff(ctx, v)
	default:
		l.backOff(ctx, v)
	}
}

// acceptResults records the results of the first ops of the chunk. If the reply was truncated, it repacks the remaining
// ops for the next attempt.
func (l *batcher) acceptResults(results []op.Result) {
	l.results = append(l.results, results...)
	if len(results) == l.count {
		l.complete(l.results, nil)
		return
	}
	c, _ := op.ParseChunk(l.chunk[1:])
	body := make([]byte, headerReserve, headerReserve+len(l.chunk))
	for i := 0; i < l.count; i++ {
		if o, ok := c.Next(); ok && i >= len(results) {
			body = op.AppendBytes(body, o)
		}
	}
	l.count -= len(results)
	l.chunk = prependHeader(body, l.client, c.First+uint64(len(results)), l.count)
	l.backoff = 0
}

// cancelOn calls cancel when a or b is closed. The returned function cancels too, and waits for the helper goroutine to
// exit.
func cancelOn(ctx context.Context, cancel context.CancelFunc, a, b <-chan struct{}) func() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-a:
		case <-b:
		case <-ctx.Done():
		}
		cancel()
	}()
	return func() {
		cancel()
		<-done
	}
}

// handle serves a chunk forwarded by another node. A chunk with flagRelay comes from a node that cannot reach the
// leader; a follower relays it, for one hop only.
func (l *batcher) handle(ctx context.Context, payload []byte) ([]byte, error) {
	if len(payload) == 0 || payload[0] > flagRelay {
		return []byte{statusMalformed}, nil
	}
	c, ok := op.ParseChunk(payload[1:])
	if !ok || len(c.Client) > maxClientIDLen {
		return []byte{statusMalformed}, nil
	}
	v := l.g.view.Load()
	if v.leader != l.g.o.ID {
		if payload[0] == flagRelay && v.leader != "" {
			relayed := slices.Clone(payload)
			relayed[0] = 0
			return l.g.o.RPC.Call(ctx, v.leader, l.kind, relayed)
		}
		return forwardReply{status: statusNotLeader, leader: v.leader}.encode(0), nil
	}
	f := &forwardedChunk{chunk: slices.Clone(payload[1:]), count: c.Count, reply: make(chan forwardReply, 1)}
	if err := l.q.add(f); err != nil {
		return forwardReply{status: statusNotLeader}.encode(0), nil
	}
	select {
	case a := <-f.reply:
		return a.encode(op.MaxChunk), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// flagRelay requests that a follower relay the chunk to the leader.
const flagRelay = 1

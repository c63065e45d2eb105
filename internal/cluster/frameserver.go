package cluster

import (
	"bufio"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Handler serves frames of one kind. It owns the payload, and its reply is copied before use. ctx is canceled when the
// caller's deadline passes, the connection is lost, the node shuts down, or the handler returns. An error reaches the
// caller as a RemoteError with the same text.
type Handler func(ctx context.Context, from string, payload []byte) ([]byte, error)

// Resource limits for one connection.
const (
	maxWorkers         = 1024            // concurrent handlers; further frames stay unread
	maxIdleWorkers     = 64              // workers kept for later frames
	defaultCallTimeout = 1 * time.Minute // applies if the caller has no deadline
)

// frameServer is the server side of a frame connection.
type frameServer struct {
	*frameWriter
	from     string
	ctx      context.Context // canceled when the connection closes
	handlers *[256]Handler
	work     chan frame // passes a frame to an idle worker
	workers  atomic.Int32
	idle     atomic.Int32
	wg       sync.WaitGroup
}

// serveFrames serves a frame connection until it closes, and then waits for its handlers.
func (c *Cluster) serveFrames(p *peerConn) {
	ctx, cancel := context.WithCancel(c.ctx)
	s := &frameServer{frameWriter: newFrameWriter(p, &c.counters), from: p.id, ctx: ctx, handlers: &c.handlers, work: make(chan frame)}
	s.wg.Go(s.writeLoop)
	s.readLoop()
	s.fail(ErrConnectionLost)
	cancel()
	s.wg.Wait()
}

func (s *frameServer) readLoop() {
	r := bufio.NewReaderSize(s.conn, readBufferSize)
	for {
		f, err := readFrame(r)
		if err != nil {
			return
		}

		s.counters.framesIn.Add(1)
		switch f.typ {
		case framePing:
			_, _ = s.put(&frame{typ: framePong}) // if the buffer is full, the queued replies prove liveness instead
		case frameRequest, frameOneWay:
			if !s.dispatch(f) {
				return
			}
		}
	}
}

// dispatch passes a frame to a worker. It returns false if the connection has closed.
func (s *frameServer) dispatch(f frame) bool {
	select {
	case s.work <- f:
		return true
	default:
	}

	if s.workers.Load() < maxWorkers { // only this goroutine increments workers
		s.workers.Add(1)
		s.wg.Go(func() { s.runWorker(f) })
		return true
	}

	select {
	case s.work <- f:
		return true
	case <-s.done:
		return false
	}
}

// runWorker handles f and then further frames. Workers are reused because their stacks have already grown.
func (s *frameServer) runWorker(f frame) {
	defer s.workers.Add(-1)
	for {
		s.handleFrame(f)
		if s.idle.Add(1) > maxIdleWorkers {
			s.idle.Add(-1)
			return
		}
		select {
		case f = <-s.work:
			s.idle.Add(-1)
		case <-s.done:
			s.idle.Add(-1)
			return
		}
	}
}

func (s *frameServer) handleFrame(f frame) {
	h := s.handlers[f.kind]
	var ctx callContext
	ctx.begin(s.ctx, f.timeout)
	var payload []byte
	var err error
	if h != nil {
		payload, err = h(&ctx, s.from, f.payload)
	}

	ctx.finish()
	if f.typ == frameOneWay {
		return
	}

	reply := frame{typ: frameReply, kind: f.kind, id: f.id, payload: payload}
	if err == nil && len(payload) > MaxFramePayload {
		err = ErrTooLong
	}

	if h == nil {
		reply.typ = frameNoHandler
	} else if err != nil {
		reply.typ = frameError
		reply.payload = []byte(err.Error())
	}

	for {
		drained, err := s.put(&reply)
		if drained == nil || err == nil {
			return
		}
		select {
		case <-drained:
		case <-s.done:
			return
		}
	}
}

// callContext is the context of one handler call. It creates a timer only when Done or Value is called, which fast
// handlers avoid.
type callContext struct {
	parent context.Context
	until  time.Time

	mu       sync.Mutex
	inner    context.Context // created on first use
	cancel   context.CancelFunc
	finished bool
}

func (c *callContext) begin(parent context.Context, timeout uint32) {
	d := defaultCallTimeout
	if timeout > 0 {
		d = time.Duration(timeout) * time.Millisecond
	}
	c.parent = parent
	c.until = time.Now().Add(d)
}

func (c *callContext) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished = true
	if c.cancel != nil {
		c.cancel()
	}
}

func (c *callContext) context() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inner == nil {
		c.inner, c.cancel = context.WithDeadline(c.parent, c.until)
		if c.finished {
			c.cancel()
		}
	}
	return c.inner
}

func (c *callContext) Deadline() (time.Time, bool) { return c.until, true }
func (c *callContext) Done() <-chan struct{}       { return c.context().Done() }
func (c *callContext) Value(key any) any           { return c.context().Value(key) }

func (c *callContext) Err() error {
	c.mu.Lock()
	inner := c.inner
	ended := c.finished
	c.mu.Unlock()
	switch {
	case inner != nil:
		return inner.Err()
	case ended:
		return context.Canceled
	case c.parent.Err() != nil:
		return c.parent.Err()
	case !time.Now().Before(c.until):
		return context.DeadlineExceeded
	}
	return nil
}

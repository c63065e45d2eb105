package cluster

import (
	"bufio"
	"context"
	"math"
	"sync"
	"time"
)

// readBufferSize is the size of a frame connection's read buffer.
const readBufferSize = 64 << 10

// RemoteError is an error returned by the handler on the remote node. Its text is only for display.
type RemoteError struct{ Text string }

func (e *RemoteError) Error() string { return e.Text }

// frameClient is the client side of a frame connection. It multiplexes concurrent calls, whose replies may arrive in
// any order.
type frameClient struct {
	*frameWriter
	silence silenceDetector

	mu        sync.Mutex
	closedErr error // set once the connection accepts no more calls
	next      uint64
	calls     map[uint64]*pendingCall
	free      []*pendingCall
	idleTicks int // consecutive ticks with nothing received; used only by tick
}

// pendingCall is a request that awaits its reply. The goroutine that removes it from frameClient.calls owns its
// channel.
type pendingCall struct {
	id    uint64
	done  chan struct{} // capacity 1; signaled once reply and err are set
	reply []byte
	err   error
}

// newFrameClient takes ownership of conn. The caller must run readLoop and writeLoop.
func newFrameClient(conn *peerConn, n *portCounters) *frameClient {
	return &frameClient{frameWriter: newFrameWriter(conn, n), calls: map[uint64]*pendingCall{}}
}

// readLoop delivers replies until the connection fails, and then fails the remaining calls.
func (c *frameClient) readLoop() {
	r := bufio.NewReaderSize(c.conn, readBufferSize)
	for {
		f, err := readFrame(r)
		if err != nil {
			c.fail(ErrConnectionLost)
			break
		}
		c.markReceived()
		c.silence.reset()
		c.counters.framesIn.Add(1)
		switch f.typ {
		case frameReply:
			c.deliver(f.id, f.payload, nil)
		case frameError:
			c.deliver(f.id, nil, &RemoteError{Text: string(f.payload)})
		case frameNoHandler:
			c.deliver(f.id, nil, ErrNoHandler)
		}

		// After a pong the remaining calls are known to be slow, and the keepalive is enough for them.
		if f.typ != framePong && r.Buffered() == 0 && c.hasCalls() {
			c.silence.expect()
		}
	}

	c.silence.stop()
	c.failAll(c.failure())
}

func (c *frameClient) hasCalls() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.calls) > 0
}

func (c *frameClient) deliver(id uint64, reply []byte, err error) {
	c.mu.Lock()
	call := c.calls[id]
	delete(c.calls, id)
	c.mu.Unlock()
	if call != nil {
		call.reply = reply
		call.err = err
		call.done <- struct{}{}
	}
}

func (c *frameClient) failAll(err error) {
	c.mu.Lock()
	c.closedErr = err
	left := c.calls
	c.calls = map[uint64]*pendingCall{}
	c.mu.Unlock()
	for _, call := range left {
		call.err = err
		call.done <- struct{}{}
	}
}

// call sends a request and waits for the reply or until ctx is done.
func (c *frameClient) call(ctx context.Context, kind FrameKind, payload []byte) ([]byte, error) {
	call, err := c.register()
	if err != nil {
		return nil, err
	}
	c.silence.expect()

	f := frame{typ: frameRequest, kind: kind, id: call.id, payload: payload}
	for {
		f.timeout = millisecondsLeft(ctx)
		drained, err := c.put(&f)
		if err == nil {
			break
		}

		if drained == nil {
			c.abandon(call)
			return nil, err
		}

		select {
		case <-drained:
		case <-c.done:
		case <-ctx.Done():
			c.abandon(call)
			return nil, ctx.Err()
		}
	}

	select {
	case <-call.done:
		return c.finish(call)
	case <-ctx.Done():
		c.abandon(call)
		return nil, ctx.Err()
	}
}

func (c *frameClient) register() (*pendingCall, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closedErr != nil {
		return nil, c.closedErr
	}

	var call *pendingCall
	if n := len(c.free); n > 0 {
		call = c.free[n-1]
		c.free = c.free[:n-1]
	} else {
		call = &pendingCall{done: make(chan struct{}, 1)}
	}

	c.next++
	call.id = c.next
	c.calls[call.id] = call
	return call, nil
}

// finish returns the result of a call and recycles call.
func (c *frameClient) finish(call *pendingCall) ([]byte, error) {
	reply := call.reply
	err := call.err
	call.reply = nil
	call.err = nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.free = append(c.free, call)
	return reply, err
}

// abandon unregisters a call. A reply that is already being delivered is discarded.
func (c *frameClient) abandon(call *pendingCall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[call.id] == call {
		delete(c.calls, call.id)
		c.free = append(c.free, call)
	}
}

// send queues a one-way frame. It returns false if the write buffer is full or the connection is closed.
func (c *frameClient) send(kind FrameKind, payload []byte) bool {
	_, err := c.put(&frame{typ: frameOneWay, kind: kind, payload: payload})
	return err == nil
}

// tick runs the keepalive and is called every second. After two silent seconds it sends a ping, and after two more it
// closes the connection. TCP alone would take minutes to detect a partition.
func (c *frameClient) tick() {
	if c.received.Swap(false) {
		c.idleTicks = 0
		return
	}
	c.idleTicks++
	switch {
	case c.idleTicks >= 4:
		c.fail(ErrConnectionLost)
	case c.idleTicks >= 2:
		c.silence.expect()
		c.ping()
	}
}

func (c *frameClient) ping() { _, _ = c.put(&frame{typ: framePing}) }

func millisecondsLeft(ctx context.Context) uint32 {
	until, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	left := (time.Until(until) + time.Millisecond - 1) / time.Millisecond
	return uint32(min(max(left, 1), math.MaxUint32))
}

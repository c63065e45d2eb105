package cluster

import (
	"errors"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Limits of a frame connection.
const (
	maxWriteBacklog = 16 << 20         // bytes waiting to be written
	maxReusedBuffer = 1 << 20          // a larger write buffer is not reused
	writeTimeout    = 10 * time.Second // for one write; after that the peer is assumed not to be reading
)

// ErrConnectionLost is returned when the connection fails before the reply arrives. The peer may or may not have
// processed the request.
var ErrConnectionLost = errors.New("cluster: connection lost before the reply arrived")

var errBacklogFull = errors.New("write buffer is full")

// frameWriter is the writing half of a frame connection. Callers append frames to a buffer, and one goroutine writes
// whatever accumulated during its previous write. More callers therefore mean more frames per write.
type frameWriter struct {
	conn     net.Conn
	raw      net.Conn // the TCP connection under TLS
	counters *portCounters

	mu        sync.Mutex
	out       []byte        // encoded frames waiting to be written
	outFrames int           // number of frames in out
	drained   chan struct{} // closed when out is taken; nil if there are no waiters
	err       error         // why the connection failed
	wake      chan struct{} // capacity 1; signals that out is not empty
	done      chan struct{} // closed when err is set

	received atomic.Bool // a frame was received since the last keepalive tick
}

func newFrameWriter(conn *peerConn, n *portCounters) *frameWriter {
	return &frameWriter{conn: conn, raw: conn.NetConn(), counters: n, wake: make(chan struct{}, 1), done: make(chan struct{})}
}

// put copies a frame into the write buffer. If the buffer is full, it returns errBacklogFull and a channel that is
// closed when the caller should retry.
func (w *frameWriter) put(f *frame) (drained <-chan struct{}, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return nil, w.err
	}

	if len(w.out) > 0 && len(w.out)+len(f.payload) > maxWriteBacklog {
		if w.drained == nil {
			w.drained = make(chan struct{})
		}
		return w.drained, errBacklogFull
	}

	first := len(w.out) == 0
	w.out = f.append(w.out)
	w.outFrames++
	if first {
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
	return nil, nil
}

// writeLoop writes the buffered frames until the connection fails.
func (w *frameWriter) writeLoop() {
	var spare []byte
	for {
		select {
		case <-w.wake:
		case <-w.done:
			return
		}

		runtime.Gosched() // let runnable callers add their frames first
		buf, frames := w.take(spare)
		if len(buf) == 0 {
			continue
		}

		w.counters.framesOut.Add(uint64(frames))
		w.counters.writesOut.Add(1)
		_ = w.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		if _, err := w.conn.Write(buf); err != nil {
			w.fail(ErrConnectionLost)
			return
		}

		if spare = buf; cap(spare) > maxReusedBuffer {
			spare = nil
		}
	}
}

func (w *frameWriter) take(spare []byte) (buf []byte, frames int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	buf = w.out
	frames = w.outFrames
	w.out = spare[:0]
	w.outFrames = 0
	if w.drained != nil {
		close(w.drained)
		w.drained = nil
	}
	return buf, frames
}

// fail closes the connection. Waiting callers get err.
func (w *frameWriter) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return
	}
	w.err = err
	close(w.done)
	w.raw.Close() // closing TLS would send close_notify and block on a peer that does not read
}

// failure returns the error that closed the connection, or nil while it is open.
func (w *frameWriter) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *frameWriter) markReceived() {
	if !w.received.Load() {
		w.received.Store(true)
	}
}

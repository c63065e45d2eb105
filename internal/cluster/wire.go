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
	mostBacklog = 16 << 20         // bytes waiting to be written
	keepBuffer  = 1 << 20          // a larger write buffer is not reused
	writeTime   = 10 * time.Second // for one write; after that the peer is assumed not to be reading
)

// ErrConnectionLost is returned when the connection fails before the reply arrives. The peer may or may not have
// processed the request.
var ErrLost = errors.New("cluster: connection lost before the reply arrived")

var errBacklog = errors.New("write buffer is full")

// frameWriter is the writing half of a frame connection. Callers append frames to a buffer, and one goroutine writes
// whatever accumulated during its previous write. More callers therefore mean more frames per write.
type wire struct {
	conn     net.Conn
	raw      net.Conn // the TCP connection under TLS
	counters *counters

	mu   sync.Mutex
	out  []byte        // encoded frames waiting to be written
	held int           // number of frames in out
	room chan struct{} // closed when out is taken; nil if there are no waiters
	err  error         // why the connection failed
	wake chan struct{} // capacity 1; signals that out is not empty
	done chan struct{} // closed when err is set

	heard atomic.Bool // a frame was received since the last keepalive tick
}

func newWire(conn *peerConn, n *counters) *wire {
	return &wire{conn: conn, raw: conn.NetConn(), counters: n, wake: make(chan struct{}, 1), done: make(chan struct{})}
}

// put copies a frame into the write buffer. If the buffer is full, it returns errBacklogFull and a channel that is
// closed when the caller should retry.
func (w *wire) put(f *frame) (room <-chan struct{}, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return nil, w.err
	}
	if len(w.out) > 0 && len(w.out)+len(f.payload) > mostBacklog {
		if w.room == nil {
			w.room = make(chan struct{})
		}
		return w.room, errBacklog
	}
	first := len(w.out) == 0
	w.out = f.append(w.out)
	w.held++
	if first {
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
	return nil, nil
}

// writeLoop writes the buffered frames until the connection fails.
func (w *wire) write() {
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
		_ = w.conn.SetWriteDeadline(time.Now().Add(writeTime))
		if _, err := w.conn.Write(buf); err != nil {
			w.fail(ErrLost)
			return
		}
		if spare = buf; cap(spare) > keepBuffer {
			spare = nil
		}
	}
}

func (w *wire) take(spare []byte) (buf []byte, frames int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	buf, frames = w.out, w.held
	w.out, w.held = spare[:0], 0
	if w.room != nil {
		close(w.room)
		w.room = nil
	}
	return buf, frames
}

// fail closes the connection. Waiting callers get err.
func (w *wire) fail(err error) {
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
func (w *wire) broken() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *wire) hear() {
	if !w.heard.Load() {
		w.heard.Store(true)
	}
}

package proxy

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// webSocketCloseTimeout is the max time to finish the frames in transit and exchange close frames.
const webSocketCloseTimeout = time.Second

// Values from RFC 6455, sections 5.2 and 7.4.1.
const (
	finalBit        = 0x80
	maskBit         = 0x80
	opcodeBits      = 0x0f
	opcodeClose     = 0x8
	statusGoingAway = 1001
)

// relayWebSocket copies frames in both directions until either side disconnects. When ctx is canceled, it sends a close
// frame to both sides, and waits for theirs: closing a socket with unread data would reset the connection, which can
// discard the frame. The readers start with bytes that were buffered during the handshake. Both connections are closed
// on return.
func relayWebSocket(ctx context.Context, client, upstream net.Conn, fromClient, fromUpstream io.Reader) {
	disconnect := func() {
		upstream.Close()
		client.Close()
	}
	defer disconnect()

	toClient := &frameWriter{dst: client}
	toUpstream := &frameWriter{dst: upstream, masked: true}
	var wg sync.WaitGroup
	defer wg.Wait()
	copied := make(chan struct{}, 2)
	for w, src := range map[*frameWriter]io.Reader{toClient: fromUpstream, toUpstream: fromClient} {
		wg.Go(func() {
			// If the gateway has closed the client's socket to free memory, net/http cancels ctx too. Waiting for the close frame
			// of the upstream would keep that memory, and the overload manager would close further connections.
			if _, err := io.Copy(w, src); errors.Is(err, net.ErrClosed) {
				disconnect()
			}
			copied <- struct{}{}
		})
	}

	select {
	case <-copied:
	case <-ctx.Done():
	}

	if ctx.Err() == nil { // select chooses at random if both are ready, and the remaining side still needs its close frame
		disconnect()
		return
	}

	timeout := time.AfterFunc(webSocketCloseTimeout, disconnect) // also unblocks a write to a peer that is not reading
	toClient.closing.Store(true)                                 // before the upstream can react to its close frame
	wg.Go(toClient.goAway)
	wg.Go(toUpstream.goAway)
	wg.Wait()
	timeout.Stop()
}

// frameWriter forwards one direction of a WebSocket unchanged, and can end it with a close frame between two frames.
type frameWriter struct {
	dst    io.Writer
	masked bool // dst is a server, which requires masked frames

	mu      sync.Mutex
	frames  frameScanner
	closing atomic.Bool // goAway was called
	ended   bool        // dst has received its last frame; further input is discarded
}

// Write forwards p. After goAway, it returns io.EOF once the source has sent its own close frame.
func (w *frameWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for n < len(p) && !(w.closing.Load() && w.frames.atBoundary()) {
		n += w.frames.scan(p[n:])
	}

	if !w.ended {
		if _, err := w.dst.Write(p[:n]); err != nil {
			return 0, err
		}
		w.endAtBoundary()
	}

	for n < len(p) {
		n += w.frames.scan(p[n:])
	}

	if w.ended && w.frames.sawClose && w.frames.atBoundary() {
		return n, io.EOF
	}
	return n, nil
}

// goAway sends a close frame, either now or when the frame in transit is complete.
func (w *frameWriter) goAway() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closing.Store(true)
	w.endAtBoundary()
}

// endAtBoundary sends the close frame if it is due and no frame is in transit. The caller must hold w.mu.
func (w *frameWriter) endAtBoundary() {
	if !w.closing.Load() || w.ended || !w.frames.atBoundary() {
		return
	}
	w.ended = true
	if !w.frames.sawClose {
		w.dst.Write(goingAwayFrame(w.masked)) // if this fails, the peer has already disconnected
	}
}

// goingAwayFrame returns a close frame with status 1001.
func goingAwayFrame(masked bool) []byte {
	if !masked {
		return binary.BigEndian.AppendUint16([]byte{finalBit | opcodeClose, 2}, statusGoingAway)
	}
	frame := []byte{finalBit | opcodeClose, maskBit | 2, 0, 0, 0, 0}
	key := frame[2:]
	rand.Read(key)
	return binary.BigEndian.AppendUint16(frame, statusGoingAway^binary.BigEndian.Uint16(key))
}

// frameScanner finds the frame boundaries in a WebSocket stream. It does not validate the frames.
type frameScanner struct {
	header      [14]byte
	headerLen   int    // bytes of an incomplete header
	payloadLeft uint64 // bytes until the end of the current frame
	sawClose    bool   // the header of a close frame has passed
}

func (s *frameScanner) atBoundary() bool { return s.headerLen == 0 && s.payloadLeft == 0 }

// scan consumes at least one byte of p, but none beyond the current frame, and returns their number.
func (s *frameScanner) scan(p []byte) int {
	if s.payloadLeft > 0 {
		n := min(uint64(len(p)), s.payloadLeft)
		s.payloadLeft -= n
		return int(n)
	}

	s.header[s.headerLen] = p[0]
	s.headerLen++
	if s.headerLen < 2 {
		return 1
	}

	size := 2
	length := uint64(s.header[1] &^ maskBit)
	switch length {
	case 126:
		size = 4
		length = uint64(binary.BigEndian.Uint16(s.header[2:]))
	case 127:
		size = 10
		length = binary.BigEndian.Uint64(s.header[2:])
	}

	if s.header[1]&maskBit != 0 {
		size += 4
	}

	if s.headerLen == size {
		s.headerLen = 0
		s.payloadLeft = length
		s.sawClose = s.sawClose || s.header[0]&opcodeBits == opcodeClose
	}
	return 1
}

// webSocketSet holds the open WebSockets, so that those of a worker can be closed before it is restarted.
type webSocketSet struct {
	mu   sync.Mutex
	open map[*webSocket]struct{}
}

type webSocket struct {
	addr   string // of the upstream
	cancel context.CancelFunc
	done   chan struct{}
}

// run calls relay with a context that is also canceled by close(addr).
func (s *webSocketSet) run(ctx context.Context, addr string, relay func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ws := &webSocket{addr, cancel, make(chan struct{})}
	defer close(ws.done)
	s.mu.Lock()
	if s.open == nil {
		s.open = map[*webSocket]struct{}{}
	}

	s.open[ws] = struct{}{}
	s.mu.Unlock()
	relay(ctx)
	s.mu.Lock()
	delete(s.open, ws)
	s.mu.Unlock()
}

// close closes the WebSockets of the upstream at addr, and waits until their close frames are sent or have timed out.
func (s *webSocketSet) close(addr string) {
	var closing []*webSocket
	s.mu.Lock()
	for ws := range s.open {
		if ws.addr == addr {
			ws.cancel()
			closing = append(closing, ws)
		}
	}
	s.mu.Unlock()
	for _, ws := range closing {
		<-ws.done
	}
}

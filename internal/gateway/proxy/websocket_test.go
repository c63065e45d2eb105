package proxy

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

const goingAway = "\x88\x02\x03\xe9"

// Wherever the stream is interrupted, the close frame follows the frame in transit.
func TestFrameWriterClosesAtFrameBoundary(t *testing.T) {
	frames := [][]byte{
		[]byte("\x01\x02\x88\x00"), // a fragment whose payload looks like a close frame
		[]byte("\x89\x00"),
		[]byte("\x80\x81mask!"),
		append([]byte("\x82\x7e\x01\x00"), make([]byte, 256)...),
		append([]byte("\x82\xff\x00\x00\x00\x00\x00\x01\x00\x00mask"), make([]byte, 1<<16)...),
	}

	stream := slices.Concat(append(frames, []byte("\x81\x01x"))...)
	for cut := range 400 {
		end := 0
		for i := 0; end < cut; i++ {
			end += len(frames[i])
		}
		var got bytes.Buffer
		w := &frameWriter{dst: &got}
		w.Write(stream[:cut])
		w.goAway()
		w.Write(stream[cut : cut+1])
		w.Write(stream[cut+1:])

		if got.String() != string(stream[:end])+goingAway {
			t.Fatalf("interrupted at %d: sent %d bytes, want %d and a close frame", cut, got.Len(), end)
		}
	}
}

func TestFrameWriterSendsNoSecondCloseFrame(t *testing.T) {
	var got bytes.Buffer
	w := &frameWriter{dst: &got}
	io.WriteString(w, "\x88\x00")
	if w.goAway(); got.String() != "\x88\x00" {
		t.Errorf("sent %q", got.String())
	}
}

func TestRelayWebSocketClosesBothSides(t *testing.T) {
	// The upstream's stream ends as the relay starts. The repetitions cover both orders of that and the cancellation.
	for _, stalled := range slices.Repeat([]bool{false, true}, 1000) {
		synctest.Test(t, func(t *testing.T) {
			client, clientSide := net.Pipe()
			upstream, upstreamSide := net.Pipe()
			ctx, cancel := context.WithCancel(t.Context())
			cancel()

			go func() {
				frame := make([]byte, 8)
				io.ReadFull(upstream, frame)
				if got := []byte{frame[0], frame[1], frame[6] ^ frame[2], frame[7] ^ frame[3]}; string(got) != "\x88\x82\x03\xe9" {
					t.Errorf("upstream received %x, want a masked close frame", frame)
				}
				io.WriteString(upstream, goingAway)
				upstream.Close()
			}()

			want := webSocketCloseTimeout
			if !stalled {
				want = time.Millisecond
				time.AfterFunc(want, func() { // after the upstream has disconnected
					frame := make([]byte, 4)
					if io.ReadFull(client, frame); string(frame) != goingAway {
						t.Errorf("client received %x, want a close frame", frame)
					}
					client.Write(goingAwayFrame(true))
				})
			}

			// The relay does not see the reply of the upstream: a write that waits for a mutex would stop the virtual clock.
			go io.Copy(io.Discard, upstreamSide)
			start := time.Now()
			relayWebSocket(ctx, clientSide, upstreamSide, clientSide, bytes.NewReader(nil))
			if took := time.Since(start); took != want {
				t.Errorf("stalled client %v: took %v, want %v", stalled, took, want)
			}
		})
	}
}

// net/http cancels the request after any read error. Only a client that disconnects by itself may have sent last messages,
// which a reset of the upstream's connection could discard.
func TestRelayWebSocketEndsAtOnceWhenGatewayClosesClient(t *testing.T) {
	for readErr, want := range map[error]time.Duration{net.ErrClosed: 0, io.EOF: webSocketCloseTimeout} {
		synctest.Test(t, func(t *testing.T) {
			clientSide, client := net.Pipe()
			client.Close()
			upstreamSide, upstream := net.Pipe()
			go io.Copy(io.Discard, upstream) // it never responds to the close frame
			ctx, cancel := context.WithCancel(t.Context())
			cancel()

			start := time.Now()
			relayWebSocket(ctx, clientSide, upstreamSide, iotest.ErrReader(readErr), upstreamSide)
			if took := time.Since(start); took != want {
				t.Errorf("after the read error %q, the relay took %v, want %v", readErr, took, want)
			}
		})
	}
}

func TestReplaceWorkerClosesItsWebSockets(t *testing.T) {
	worker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, in, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\x89\x00")
		in.ReadByte()
	}))
	defer worker.Close()

	addr := worker.Listener.Addr().String()
	site, p := managedSite(t, addr, ManagedApp{})
	front := httptest.NewServer(site)
	defer front.Close()

	go p.RunReadinessChecks(t.Context(), func() {})
	c, err := net.Dial("tcp", front.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(10 * time.Second))
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	in := bufio.NewReader(c)
	if _, err := http.ReadResponse(in, nil); err != nil {
		t.Fatal(err)
	}

	in.Discard(2) // the ping
	replaced := make(chan error)
	go func() { replaced <- p.ReplaceWorker(t.Context(), addr, 0, func() {}) }()
	if frame, err := in.Peek(4); string(frame) != goingAway {
		t.Errorf("client received %x, %v, want a close frame", frame, err)
	}

	c.Close()
	if err := <-replaced; err != nil {
		t.Error(err)
	}
}

//go:build integration

package gateway

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func hasOpenStreams(g *Gateway) bool {
	g.inFlight.mu.Lock()
	defer g.inFlight.mu.Unlock()

	for _, r := range g.inFlight.conns {
		if r.openStreams {
			return true
		}
	}
	return false
}

// rawH2Conn is an HTTP/2 client connection that sends hand-written frames.
type rawH2Conn struct {
	*tls.Conn
	t *testing.T
}

// dialRawH2 connects to a gateway and sends the HTTP/2 preface with the given SETTINGS payload.
func dialRawH2(t *testing.T, a testCA, addr, settings string, protocols ...string) *rawH2Conn {
	t.Helper()
	c, err := tls.Dial("tcp", addr, a.client(t, protocols...))
	must(t, err)
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(30 * time.Second))
	h := &rawH2Conn{c, t}
	h.send([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), frame(frameSettings, 0, 0, settings))
	return h
}

func (h *rawH2Conn) send(frames ...[]byte) {
	h.t.Helper()
	_, err := h.Write(bytes.Join(frames, nil))
	must(h.t, err)
}

// next skips to the next frame of the given type and returns its stream ID and payload. ok is false if the connection
// ends first.
func (h *rawH2Conn) next(kind byte) (stream uint32, payload []byte, ok bool) {
	for {
		got, stream, payload, ok := h.readFrame()
		if !ok || got == kind {
			return stream, payload, ok
		}
	}
}

// readFrame returns the next frame. ok is false if the connection has ended.
func (h *rawH2Conn) readFrame() (kind byte, stream uint32, payload []byte, ok bool) {
	var header [9]byte
	if _, err := io.ReadFull(h, header[:]); err != nil {
		return 0, 0, nil, false
	}

	payload = make([]byte, int(header[0])<<16|int(header[1])<<8|int(header[2]))
	if _, err := io.ReadFull(h, payload); err != nil {
		return 0, 0, nil, false
	}
	return header[3], binary.BigEndian.Uint32(header[5:]), payload, true
}

// startTLS runs a gateway with one TLS listener until the test ends.
func startTLS(t *testing.T, cfg Config, handler http.HandlerFunc) (a testCA, g *Gateway, addr string) {
	t.Helper()
	a = newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	cfg.Listen = []ListenerConfig{a.listen("server", "", "")}
	g, addr = start(t, cfg, handler)
	return a, g, addr
}

// A rapid reset attack cannot run more handlers than the stream limit, and the connection is closed.
func TestHTTP2RapidResetIsBounded(t *testing.T) {
	var runs, peak atomic.Int64
	release := make(chan struct{})
	a, _, addr := startTLS(t, Config{}, func(http.ResponseWriter, *http.Request) {
		now := runs.Add(1)
		for seen := peak.Load(); now > seen && !peak.CompareAndSwap(seen, now); seen = peak.Load() {
		}
		<-release // like a handler that ignores cancellation
		runs.Add(-1)
	})
	defer close(release)

	h := dialRawH2(t, a, addr, "")
	go func() {
		for id := uint32(1); id < 20000; id += 2 {
			if _, err := h.Write(append(frame(frameHeaders, endStream|endHeaders, id, getHeaders), frame(frameReset, 0, id, "\x00\x00\x00\x08")...)); err != nil {
				return
			}
		}
	}()

	const enhanceYourCalm = 11
	if _, payload, ok := h.next(frameGoAway); !ok || payload[7] != enhanceYourCalm {
		t.Errorf("GOAWAY %x, %v, want one with the error 11", payload, ok)
	}
	if peak.Load() > maxConcurrentStreams {
		t.Errorf("%d requests run at once, want %d at most", peak.Load(), maxConcurrentStreams)
	}
}

// An endless sequence of CONTINUATION frames is cut off at the header size limit.
func TestHTTP2ContinuationFloodIsBounded(t *testing.T) {
	var requests atomic.Int64
	a, _, addr := startTLS(t, Config{MaxHeaderBytes: 16 << 10}, func(http.ResponseWriter, *http.Request) { requests.Add(1) })
	h := dialRawH2(t, a, addr, "")
	h.send(frame(frameHeaders, endStream, 1, getHeaders))
	field := "\x00\x01x\x7f\x81\x0f" + strings.Repeat("v", 2000+126) // the literal header field "x: vvv..."
	sent := 0

	for ; sent < 64<<20; sent += len(field) {
		if _, err := h.Write(frame(frameContinuation, 0, 1, field)); err != nil {
			break
		}
	}

	if sent >= 64<<20 || requests.Load() > 0 {
		t.Errorf("server accepted %d header bytes and ran %d handlers", sent, requests.Load())
	}
	args := []string{"--http2", "https://" + strings.Replace(addr, "127.0.0.1", "localhost", 1)}
	for range 18 { // over the limit, but within one frame
		args = append(args, "-H", "X: "+strings.Repeat("a", 1000))
	}

	if got := a.curl(t, args...); !strings.Contains(got, "[431 2]") {
		t.Errorf("oversized headers = %.200q, want 431", got)
	}
}

// socket-timeout applies to an HTTP/2 client that stalls while sending its body or reading the response.
func TestHTTP2StalledStreamsTimeOut(t *testing.T) {
	ended := make(chan error, 1)
	a, g, addr := startTLS(t, Config{SocketTimeout: 500 * time.Millisecond}, func(w http.ResponseWriter, r *http.Request) {
		switch r.Method {
		case "POST":
			_, err := io.ReadAll(r.Body)
			ended <- err
		default:
			_, err := w.Write(make([]byte, 1<<20))
			ended <- err
		}
	})

	before := runtime.NumGoroutine()
	h := dialRawH2(t, a, addr, "\x00\x04\x00\x00\x00\x00") // initial window size 0 blocks the response
	h.send(frame(frameHeaders, endHeaders, 1, postHeaders), frame(frameData, 0, 1, "some"))
	if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("reading half a body = %v, want %v", err, os.ErrDeadlineExceeded)
	}

	h.send(frame(frameHeaders, endStream|endHeaders, 3, getHeaders))
	if err := <-ended; err == nil {
		t.Error("write to a client that does not read succeeded, want a timeout")
	}
	if stream, _, ok := h.next(frameReset); !ok || stream != 1 && stream != 3 {
		t.Errorf("reset of stream %d, %v", stream, ok)
	}

	g.running.Wait()
	h.Close()
	waitForGoroutines(t, before)
}

// An HTTP/2 client may pause reading for as long as an HTTP/1.1 client.
func TestHTTP2ClientMayPauseReading(t *testing.T) {
	t.Parallel()
	const size = 32 << 20 // larger than the socket buffers
	a, _, addr := startTLS(t, Config{}, func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, size)) })
	h := dialRawH2(t, a, addr, "\x00\x04\x7f\xff\xff\xff")
	h.send(frame(8, 0, 0, "\x7f\x00\x00\x00"), frame(frameHeaders, endStream|endHeaders, 1, getHeaders)) // also enlarge the connection window
	time.Sleep(6 * time.Second)                                                                          // longer than the handshake write timeout

	for got := 0; got < size; {
		_, payload, ok := h.next(frameData)
		if !ok {
			t.Fatalf("got %d bytes, want %d", got, size)
		}
		got += len(payload)
	}
}

// The write timeout also applies to data that is still buffered when the handler returns.
func TestHTTP2BufferedResponseTimesOut(t *testing.T) {
	a, g, addr := startTLS(t, Config{SocketTimeout: 500 * time.Millisecond}, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "some") })
	before := runtime.NumGoroutine()
	h := dialRawH2(t, a, addr, "\x00\x04\x00\x00\x00\x00")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHeaders))
	if stream, _, ok := h.next(frameReset); !ok || stream != 1 {
		t.Errorf("reset of stream %d, %v, want 1", stream, ok)
	}

	for end := time.Now().Add(10 * time.Second); hasOpenStreams(g); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the request is still in flight")
		}
	}
	h.Close()
	waitForGoroutines(t, before)
}

// The write timeout does not run between two writes of a handler.
func TestHTTP2HandlerMayPauseBetweenWrites(t *testing.T) {
	a, _, addr := startTLS(t, Config{SocketTimeout: time.Second}, func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "one ")
		http.NewResponseController(w).Flush()
		time.Sleep(2 * time.Second) // longer than socket-timeout
		io.WriteString(w, "two")
	})
	if got := a.curl(t, "--http2", "https://"+strings.Replace(addr, "127.0.0.1", "localhost", 1)); got != "one two [200 2]" {
		t.Errorf("response %q", got)
	}
}

// The read timeout does not run between two reads of a handler, when it is the client that waits.
func TestHTTP2HandlerMayPauseBetweenReads(t *testing.T) {
	t.Parallel()
	a, _, addr := startTLS(t, Config{SocketTimeout: 5 * time.Second}, func(w http.ResponseWriter, r *http.Request) {
		some, _ := io.CopyN(io.Discard, r.Body, 1000)
		time.Sleep(6 * time.Second)
		rest, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, some+rest, err)
	})
	must(t, os.WriteFile(a.file("long"), make([]byte, 5_000_000), 0o600)) // larger than the flow control window
	if got := a.curl(t, "--http2", "--data-binary", "@"+a.file("long"), "https://"+strings.Replace(addr, "127.0.0.1", "localhost", 1)); got != "5000000 <nil> [200 2]" {
		t.Errorf("response %q", got)
	}
}

// A client that negotiated HTTP/1.1 cannot switch to HTTP/2, which could smuggle requests past a reverse proxy.
func TestHTTP2WithoutALPNIsRejected(t *testing.T) {
	var requests atomic.Int64
	a, g, addr := startTLS(t, Config{}, func(http.ResponseWriter, *http.Request) { requests.Add(1) })
	h := dialRawH2(t, a, addr, "", "http/1.1")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHeaders))
	if _, _, ok := h.next(frameHeaders); !ok || requests.Load() > 0 || g.Stats().Refused != 1 {
		t.Errorf("response %v, %d handlers run, %d refused, want one refused", ok, requests.Load(), g.Stats().Refused)
	}
	_, clear := start(t, loopbackConfig(), http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	if got := rawRequest(t, "tcp", clear, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 ") || requests.Load() > 1 {
		t.Errorf("cleartext HTTP/2 = %q", got)
	}
}

// A Content-Length without a body does not reach the upstream, which would wait for the body or take it for empty.
func TestHTTP2ContentLengthWithoutBodyIsRejected(t *testing.T) {
	cfg := uwsgiConfig()
	_, backend := start(t, cfg, varsEchoSite(t, cfg))
	site, _ := newSite(t, Config{}, "route-run = uwsgi:"+backend+",7,0")
	a, _, addr := startTLS(t, Config{}, site.ServeHTTP)
	h := dialRawH2(t, a, addr, "")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, postHeaders+"\x00\x0econtent-length\x03100"))

	if _, code, _ := h.next(frameReset); string(code) != uint32Field(1) {
		t.Errorf("RST_STREAM = %x, want PROTOCOL_ERROR", code)
	}
}

// Streams on one connection are served concurrently, and their responses do not get mixed up.
func TestHTTP2StreamsRunConcurrently(t *testing.T) {
	all := make(chan struct{})
	var there sync.WaitGroup
	there.Add(50)
	go func() { there.Wait(); close(all) }()

	a, g, addr := startTLS(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		there.Done()
		<-all
		w.Header().Set("Connection", "close")
		w.Header().Set("X-Path", r.URL.Path)
		io.Copy(w, r.Body)
	})

	client := &http.Client{Transport: &http.Transport{TLSClientConfig: a.client(t), ForceAttemptHTTP2: true, MaxConnsPerHost: 1}}
	defer client.CloseIdleConnections()
	var asking sync.WaitGroup
	for i := range 50 {
		asking.Go(func() {
			path, body := "/"+strings.Repeat("p", i), strings.Repeat("b", i*1000)
			r, err := client.Post("https://"+addr+path, "text/plain", strings.NewReader(body))
			if err != nil {
				t.Error(err)
				return
			}
			defer r.Body.Close()

			got, err := io.ReadAll(r.Body)
			if err != nil || string(got) != body || r.Header.Get("X-Path") != path || r.ProtoMajor != 2 {
				t.Errorf("%s: %d bytes, %v, %v", path, len(got), r.Header, err)
			}
		})
	}

	asking.Wait()
	if n := g.Stats().Connections; n != 1 {
		t.Errorf("%d connections, want 1", n)
	}
}

// At shutdown, the gateway completes in-flight HTTP/2 requests and sends GOAWAY, which may precede the last response.
func TestHTTP2ShutdownFinishesStreamsAndSendsGoAway(t *testing.T) {
	begun, finish := make(chan struct{}), make(chan struct{})
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")

	g := New(Config{Listen: []ListenerConfig{a.listen("server", "", "")}}, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		close(begun)
		<-finish
		io.WriteString(w, "done")
	}), discardLog)

	stop, done := runUntil(t, g)
	h := dialRawH2(t, a, g.Addrs()[0].String(), "")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHeaders))
	<-begun
	stop()
	close(finish)

	payloads := map[byte]string{} // by frame type
	for kind, _, payload, ok := h.readFrame(); ok; kind, _, payload, ok = h.readFrame() {
		payloads[kind] += string(payload)
	}

	if got := payloads[frameData]; got != "done" {
		t.Errorf("DATA %q, want the response", got)
	}
	if got := payloads[frameGoAway]; got != "\x00\x00\x00\x01\x00\x00\x00\x00" {
		t.Errorf("GOAWAY %x, want one that accepts stream 1 and has no error", got)
	}
	if err := <-done; err != nil {
		t.Errorf("Run = %v", err)
	}
}

// The write timeout also applies to refusals, whether the gateway or net/http sends them.
func TestHTTP2UnreadRefusalsTimeOut(t *testing.T) {
	a, _, addr := startTLS(t, Config{SocketTimeout: 500 * time.Millisecond, MaxVars: 1}, func(http.ResponseWriter, *http.Request) {})
	h := dialRawH2(t, a, addr, "\x00\x04\x00\x00\x00\x00")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHeaders+"\x00\x01a\x00\x00\x01b\x00"), frame(frameHeaders, endStream|endHeaders, 3, getHeaders+"\x00\x02te\x01x"))
	for range 2 {
		if _, _, ok := h.next(frameReset); !ok {
			t.Fatal("a refused stream was not reset")
		}
	}
}

// Completed requests return their memory, so a connection can carry more than the whole budget.
func TestCompletedRequestsReturnTheirMemory(t *testing.T) {
	// The first connection is idle while the second is used, which takes minutes under the race detector.
	a, g, addr := startTLS(t, Config{IdleTimeout: time.Hour}, func(w http.ResponseWriter, r *http.Request) { io.CopyN(w, r.Body, 1000) })
	for _, h2 := range []bool{false, true} {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: a.client(t), ForceAttemptHTTP2: h2}}
		defer client.CloseIdleConnections()
		for i := range minMemoryCapacity / 100_000 {
			r, _ := http.NewRequest("POST", "https://"+addr, strings.NewReader("body"))
			r.Header.Set("X", strings.Repeat("x", 60_000))
			r.GetBody = nil // no retries
			resp, err := client.Do(r)
			must(t, err)

			if body, _ := io.ReadAll(resp.Body); string(body) != "body" {
				t.Fatalf("request %d over %s: %q", i, resp.Proto, body)
			}
			resp.Body.Close()
		}
	}

	if n := g.Stats().Connections; n != 2 {
		t.Errorf("%d connections are open, want 2", n)
	}
}

// A handler may take longer than socket-timeout before its first write.
func TestTLSHandlerMayPauseBeforeWriting(t *testing.T) {
	t.Parallel()
	a, _, addr := startTLS(t, Config{SocketTimeout: 500 * time.Millisecond}, func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(time.Second)
		io.WriteString(w, "late")
	})
	for _, version := range []string{"--http1.1", "--http2"} {
		if got := a.curl(t, version, "https://"+strings.Replace(addr, "127.0.0.1", "localhost", 1)); !strings.HasPrefix(got, "late [200") {
			t.Errorf("%s: response %q", version, got)
		}
	}
}

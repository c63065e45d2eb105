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

// Frames of HTTP/2 (RFC 9113, 6), as far as a hostile client needs them.
const (
	frameData         = 0
	frameHeaders      = 1
	frameReset        = 3
	frameSettings     = 4
	frameGoAway       = 7
	frameContinuation = 9

	endStream  = 1
	endHeaders = 4
)

func frame(kind, flags byte, stream uint32, payload string) []byte {
	head := binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:]
	head = append(head, kind, flags)
	return append(binary.BigEndian.AppendUint32(head, stream), payload...)
}

// Heads of requests in HPACK (RFC 7541): :scheme https, :path /, :authority localhost, and the method.
const (
	getHead  = "\x82\x87\x84\x41\x09localhost"
	postHead = "\x83\x87\x84\x41\x09localhost"
)

// hostile is a connection of HTTP/2 that is written by hand.
type hostile struct {
	*tls.Conn
	t *testing.T
}

// attack connects to a gateway with these settings in place of the usual ones.
func attack(t *testing.T, a authority, addr, settings string, protocols ...string) *hostile {
	t.Helper()
	c, err := tls.Dial("tcp", addr, a.client(t, protocols...))
	must(t, err)
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(30 * time.Second))
	h := &hostile{c, t}
	h.send([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), frame(frameSettings, 0, 0, settings))
	return h
}

func (h *hostile) send(frames ...[]byte) {
	h.t.Helper()
	_, err := h.Write(bytes.Join(frames, nil))
	must(h.t, err)
}

// next reads up to a frame of one kind, and gives its stream and payload; false at the end of the connection.
func (h *hostile) next(kind byte) (stream uint32, payload []byte, ok bool) {
	for {
		var head [9]byte
		if _, err := io.ReadFull(h, head[:]); err != nil {
			return 0, nil, false
		}
		payload = make([]byte, int(head[0])<<16|int(head[1])<<8|int(head[2]))
		if _, err := io.ReadFull(h, payload); err != nil {
			return 0, nil, false
		}
		if head[3] == kind {
			return binary.BigEndian.Uint32(head[5:]), payload, true
		}
	}
}

// secured runs a gateway with a certificate.
func secured(t *testing.T, cfg Config, handler http.HandlerFunc) (a authority, g *Gateway, addr string) {
	t.Helper()
	a = newAuthority(t)
	a.sign(t, "server", "/CN=localhost")
	cfg.Listen = []Listen{a.listen("server", "", "")}
	g, addr = start(t, cfg, handler)
	return a, g, addr
}

// Requests that are reset at once hold no more goroutines than there may be requests, and end the connection.
func TestRapidReset(t *testing.T) {
	var runs, most atomic.Int64
	release := make(chan struct{})
	a, _, addr := secured(t, Config{}, func(http.ResponseWriter, *http.Request) {
		now := runs.Add(1)
		for seen := most.Load(); now > seen && !most.CompareAndSwap(seen, now); seen = most.Load() {
		}
		<-release // as one that does not look whether its client has gone
		runs.Add(-1)
	})
	defer close(release)
	h := attack(t, a, addr, "")
	go func() {
		for id := uint32(1); id < 20000; id += 2 {
			if _, err := h.Write(append(frame(frameHeaders, endStream|endHeaders, id, getHead), frame(frameReset, 0, id, "\x00\x00\x00\x08")...)); err != nil {
				return
			}
		}
	}()
	const enhanceYourCalm = 11
	if _, payload, ok := h.next(frameGoAway); !ok || payload[7] != enhanceYourCalm {
		t.Errorf("GOAWAY %x, %v, want one with the error 11", payload, ok)
	}
	if most.Load() > mostStreams {
		t.Errorf("%d requests run at once, want %d at most", most.Load(), mostStreams)
	}
}

// A head without an end is not read without an end.
func TestEndlessHead(t *testing.T) {
	var asked atomic.Int64
	a, _, addr := secured(t, Config{MaxHeader: 16 << 10}, func(http.ResponseWriter, *http.Request) { asked.Add(1) })
	h := attack(t, a, addr, "")
	h.send(frame(frameHeaders, endStream, 1, getHead))
	field := "\x00\x01x\x7f\x81\x0f" + strings.Repeat("v", 2000+126) // x: vvv..., a literal
	sent := 0
	for ; sent < 64<<20; sent += len(field) {
		if _, err := h.Write(frame(frameContinuation, 0, 1, field)); err != nil {
			break
		}
	}
	if sent >= 64<<20 || asked.Load() > 0 {
		t.Errorf("%d bytes of head are taken, and %d requests asked", sent, asked.Load())
	}
	args := []string{"--http2", "https://" + strings.Replace(addr, "127.0.0.1", "localhost", 1)}
	for range 18 { // in one frame, of which none may follow
		args = append(args, "-H", "X: "+strings.Repeat("a", 1000))
	}
	if got := a.curl(t, args...); !strings.Contains(got, "[431 2]") {
		t.Errorf("a long head = %.200q, want 431", got)
	}
}

// A client of HTTP/2 that does not send its body, or does not take the answer, is waited for as long as one of HTTP/1.1.
func TestSlowStreams(t *testing.T) {
	ended := make(chan error, 1)
	a, g, addr := secured(t, Config{SocketTimeout: 500 * time.Millisecond}, func(w http.ResponseWriter, r *http.Request) {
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
	h := attack(t, a, addr, "\x00\x04\x00\x00\x00\x00") // no window for what comes back
	h.send(frame(frameHeaders, endHeaders, 1, postHead), frame(frameData, 0, 1, "some"))
	if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("reading half a body = %v, want %v", err, os.ErrDeadlineExceeded)
	}
	h.send(frame(frameHeaders, endStream|endHeaders, 3, getHead))
	if err := <-ended; err == nil {
		t.Error("an answer that nobody takes was taken")
	}
	if stream, _, ok := h.next(frameReset); !ok || stream != 1 && stream != 3 {
		t.Errorf("reset of stream %d, %v", stream, ok)
	}
	g.running.Wait()
	h.Close()
	settled(t, before)
}

// A client of HTTP/2 may stop reading for as long as one of HTTP/1.1.
func TestPauseOfStreams(t *testing.T) {
	t.Parallel()
	const size = 32 << 20 // more than sockets hold
	a, _, addr := secured(t, Config{}, func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, size)) })
	h := attack(t, a, addr, "\x00\x04\x7f\xff\xff\xff")
	h.send(frame(8, 0, 0, "\x7f\x00\x00\x00"), frame(frameHeaders, endStream|endHeaders, 1, getHead)) // and a large window for the connection
	time.Sleep(6 * time.Second)                                                                       // longer than a handshake may take
	for got := 0; got < size; {
		_, payload, ok := h.next(frameData)
		if !ok {
			t.Fatalf("%d bytes come, want %d", got, size)
		}
		got += len(payload)
	}
}

// What a handler has written and left is not waited for either.
func TestSlowEndOfStream(t *testing.T) {
	a, g, addr := secured(t, Config{SocketTimeout: 500 * time.Millisecond}, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "some") })
	before := runtime.NumGoroutine()
	h := attack(t, a, addr, "\x00\x04\x00\x00\x00\x00")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHead))
	if stream, _, ok := h.next(frameReset); !ok || stream != 1 {
		t.Errorf("reset of stream %d, %v, want 1", stream, ok)
	}
	for end := time.Now().Add(10 * time.Second); g.busy.Load() > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the request is still there")
		}
	}
	h.Close()
	settled(t, before)
}

// Between two writes a handler may take its time.
func TestPatientStream(t *testing.T) {
	a, _, addr := secured(t, Config{SocketTimeout: time.Second}, func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "one ")
		http.NewResponseController(w).Flush()
		time.Sleep(2 * time.Second) // longer than a client may take
		io.WriteString(w, "two")
	})
	if got := a.curl(t, "--http2", "https://"+strings.Replace(addr, "127.0.0.1", "localhost", 1)); got != "one two [200 2]" {
		t.Errorf("answer %q", got)
	}
}

// Between two reads, too: it is the client who waits then.
func TestPatientUpload(t *testing.T) {
	t.Parallel()
	a, _, addr := secured(t, Config{SocketTimeout: 5 * time.Second}, func(w http.ResponseWriter, r *http.Request) {
		some, _ := io.CopyN(io.Discard, r.Body, 1000)
		time.Sleep(6 * time.Second)
		rest, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, some+rest, err)
	})
	must(t, os.WriteFile(a.file("long"), make([]byte, 5_000_000), 0o600)) // more than is taken before somebody reads
	if got := a.curl(t, "--http2", "--data-binary", "@"+a.file("long"), "https://"+strings.Replace(addr, "127.0.0.1", "localhost", 1)); got != "5000000 <nil> [200 2]" {
		t.Errorf("answer %q", got)
	}
}

// Who has agreed on HTTP/1.1 cannot speak HTTP/2: a proxy in front would not know what it lets pass.
func TestUnagreedHTTP2(t *testing.T) {
	var asked atomic.Int64
	a, g, addr := secured(t, Config{}, func(http.ResponseWriter, *http.Request) { asked.Add(1) })
	h := attack(t, a, addr, "", "http/1.1")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHead))
	if _, _, ok := h.next(frameHeaders); !ok || asked.Load() > 0 || g.Stats().Refused != 1 {
		t.Errorf("answer %v, %d requests asked, %d refused, want one refused", ok, asked.Load(), g.Stats().Refused)
	}
	_, clear := start(t, loopback(), http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) }))
	if got := talk(t, "tcp", clear, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 ") || asked.Load() > 1 {
		t.Errorf("HTTP/2 in the clear = %q", got)
	}
}

// A length without a body is none: a server would wait for it.
func TestLengthOfNothing(t *testing.T) {
	cfg := packets()
	_, backend := start(t, cfg, telling(t, cfg))
	site, _ := origins(t, Config{}, "route-run = uwsgi:"+backend+",7,0")
	a, _, addr := secured(t, Config{}, site.ServeHTTP)
	h := attack(t, a, addr, "")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, postHead+"\x00\x0econtent-length\x03100"))
	if _, payload, ok := h.next(frameData); !ok || !strings.Contains(string(payload), "\nCONTENT_LENGTH=0\n") {
		t.Errorf("the server is told %q", payload)
	}
}

// Requests of one connection run side by side, and each has its own answer.
func TestStreamsSideBySide(t *testing.T) {
	all := make(chan struct{})
	var there sync.WaitGroup
	there.Add(50)
	go func() { there.Wait(); close(all) }()
	a, g, addr := secured(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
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

// A gateway that stops answers what runs, and tells a client of HTTP/2 that it goes.
func TestStopWithStreams(t *testing.T) {
	begun, finish := make(chan struct{}), make(chan struct{})
	a := newAuthority(t)
	a.sign(t, "server", "/CN=localhost")
	g := New(Config{Listen: []Listen{a.listen("server", "", "")}}, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		close(begun)
		<-finish
		io.WriteString(w, "done")
	}), quiet)
	stop, gone := runUntil(t, g)
	h := attack(t, a, g.Addrs()[0].String(), "")
	h.send(frame(frameHeaders, endStream|endHeaders, 1, getHead))
	<-begun
	stop()
	close(finish)
	if stream, payload, ok := h.next(frameData); !ok || stream != 1 || string(payload) != "done" {
		t.Errorf("stream %d: %q, %v, want the answer", stream, payload, ok)
	}
	if _, payload, ok := h.next(frameGoAway); !ok || binary.BigEndian.Uint32(payload[4:]) != 0 {
		t.Errorf("GOAWAY %x, %v, want one without an error", payload, ok)
	}
	if err := <-gone; err != nil {
		t.Errorf("Run = %v", err)
	}
}

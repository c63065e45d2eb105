package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
)

// writeRecorder is a connection that records each write.
type writeRecorder struct {
	net.Conn
	writes []string
}

func (r *writeRecorder) Write(p []byte) (int, error) {
	r.writes = append(r.writes, string(p))
	return len(p), nil
}

func (r *writeRecorder) SetWriteDeadline(time.Time) error { return nil }

// A response that net/http writes in several pieces is sent in one write, and keeps its custom reason phrase.
func TestConnCoalescesResponseIntoOneWrite(t *testing.T) {
	header := "HTTP/1.1 200 OK\r\nContent-Length: 5000\r\n\r\n"
	body := strings.Repeat("x", 5000)
	for name, tt := range map[string]struct {
		pieces []string
		phrase string
		writes int
	}{
		"two pieces":            {[]string{header + body[:4000], body[4000:]}, "", 1},
		"three pieces":          {[]string{header + body[:100], body[100:200], body[200:]}, "", 1},
		"one piece":             {[]string{header + body}, "", 1},
		"with a phrase":         {[]string{header + body[:4000], body[4000:]}, "Fine", 1},
		"no headers":            {[]string{body[:4000], body[4000:]}, "", 2},
		"longer than announced": {[]string{header + body[:4000], body[4000:], "more"}, "", 2},
	} {
		to := &writeRecorder{}
		c := &clientConn{Conn: to, timeout: time.Minute, rewriter: outputRewriter{phrase: tt.phrase}}
		c.rewriter.sawRequestLine.Store(true)
		(&responseWriter{conn: c}).ExpectFullBody(len(body))

		for _, piece := range tt.pieces {
			if n, err := c.Write([]byte(piece)); n != len(piece) || err != nil {
				t.Errorf("%s: Write = %d, %v", name, n, err)
			}
		}

		want := strings.Join(tt.pieces, "")
		if tt.phrase != "" {
			want = strings.Replace(want, "OK", tt.phrase, 1)
		}
		if got := strings.Join(to.writes, ""); got != want {
			t.Errorf("%s: got %d bytes, want %d", name, len(got), len(want))
		}
		if name != "with a phrase" && len(to.writes) != tt.writes {
			t.Errorf("%s: %d writes, want %d", name, len(to.writes), tt.writes)
		}
	}
}

func TestGatewayEnforcesRequestLimits(t *testing.T) {
	cfg := loopbackConfig()
	cfg.MaxHeaderBytes, cfg.MaxVars, cfg.LimitPost = 4096, 10, 100
	site, _ := newSite(t, cfg, "route = ^/read cgi:/bin/cat", "route = ^/431 return:431", "route-run = return:200")
	_, addr := start(t, cfg, site)
	chunked := func(n int) string {
		return fmt.Sprintf("POST /read HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", n, strings.Repeat("a", n))
	}

	for name, tt := range map[string]struct{ request, want string }{
		"a long target":          {"GET /" + strings.Repeat("a", 10000) + " HTTP/1.1\r\nHost: x\r\n\r\n", "414"},
		"a long header":          {"GET / HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("a", 10000) + "\r\n\r\n", "431"},
		"many headers":           {"GET / HTTP/1.1\r\nHost: x\r\n" + strings.Repeat("X: y\r\n", 11) + "\r\n", "431"},
		"many names":             {"GET / HTTP/1.1\r\nHost: x\r\nA: 1\r\nB: 1\r\nC: 1\r\nD: 1\r\nE: 1\r\nF: 1\r\nG: 1\r\nI: 1\r\nJ: 1\r\nK: 1\r\nL: 1\r\n\r\n", "431"},
		"431 from a rule":        {"GET /431 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "431"},
		"headers at the limit":   {"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n" + strings.Repeat("X: y\r\n", 9) + "\r\n", "200"},
		"chunked body too large": {chunked(101), "413"},
		"not a number":           {"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: ten\r\n\r\n", "400"},
		"two lengths":            {"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxx", "400"},
		"length and chunks":      {"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "200"},
		"a control byte":         {"GET /\x01 HTTP/1.1\r\nHost: x\r\n\r\n", "400"},
		"another version":        {"GET / HTTP/3.7\r\nHost: x\r\n\r\n", "505"},
		"space before colon":     {"GET / HTTP/1.1\r\nHost: x\r\nX : y\r\n\r\n", "400"},
	} {
		if got := rawRequest(t, "tcp", addr, tt.request); !strings.HasPrefix(got, "HTTP/1.1 "+tt.want+" ") && !strings.HasPrefix(got, "HTTP/1.0 "+tt.want+" ") {
			t.Errorf("%s: got %.100q, want %s", name, got, tt.want)
		}
	}
}

// A connection serves several requests, HEAD responses have no body, and Expect gets 100 Continue.
func TestKeepAliveServesSeveralRequests(t *testing.T) {
	site, _ := newSite(t, loopbackConfig(), "route = ^/echo cgi:/bin/cat", "route-run = return:200")
	_, addr := start(t, loopbackConfig(), site)
	got := rawRequest(t, "tcp", addr, "HEAD / HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if strings.Count(got, "HTTP/1.1 200 OK\r\n") != 3 || strings.Count(got, "\r\n\r\nOK") != 2 || !strings.HasSuffix(got, "\r\n\r\nOK") {
		t.Errorf("three requests: got %q", got)
	}

	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(c, "POST /echo HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: 25\r\n\r\n")
	begin := make([]byte, 25)
	if _, err := io.ReadFull(c, begin); err != nil || !bytes.HasPrefix(begin, []byte("HTTP/1.1 100 Continue\r\n")) {
		t.Fatalf("before sending the body, got %q, %v", begin, err)
	}

	io.WriteString(c, "Content-Type: a/b\n\n123456")
	if all, _ := io.ReadAll(c); !bytes.Contains(all, []byte("HTTP/1.1 200 OK")) || !bytes.Contains(all, []byte("\r\n123456\r\n")) {
		t.Errorf("after sending the body, got %q", all)
	}
}

// A client that waits for 100 Continue receives a final error response immediately.
func TestExpectContinueGetsErrorResponseImmediately(t *testing.T) {
	_, addr := start(t, loopbackConfig(), routerWith(t, "return:403"))
	got := rawRequest(t, "tcp", addr, "PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1000\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 403 Forbidden\r\n") || !strings.Contains(got, "Connection: close\r\n") {
		t.Errorf("before sending the body, got %q", got)
	}
}

// A client that uploads a large body before reading still receives the error response that was sent early.
func TestRejectedUploadStillReceivesResponse(t *testing.T) {
	cfg := loopbackConfig()
	cfg.LimitPost = 80 << 20
	site, _ := newSite(t, cfg, "route = ^/early http:"+earlyResponseUpstream(t), "route-run = return:401")
	_, addr := start(t, cfg, site)

	for request, want := range map[string]string{"/rule 33554432": "401 ", "/early 70000000": "403 ", "/limit 99999999": "413 "} {
		path, length, _ := strings.Cut(request, " ")
		c, err := net.Dial("tcp", addr)
		must(t, err)
		defer c.Close()

		c.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %s\r\n\r\n", path, length)
		_, sent := io.CopyN(c, infiniteReader{}, 32<<20)
		got, err := io.ReadAll(c)
		if !strings.HasPrefix(string(got), "HTTP/1.1 "+want) || sent != nil || err != nil {
			t.Errorf("%s: got %q, %v, %v; want %s", path, got, sent, err, want)
		}
	}
}

// The gateway times out a client that stalls while sending its headers or body, or while reading the response.
func TestStalledClientsTimeOut(t *testing.T) {
	cfg := loopbackConfig()
	cfg.SocketTimeout = 50 * time.Millisecond
	ended := make(chan struct{}, 3)
	site := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() { ended <- struct{}{} }()
		io.Copy(io.Discard, r.Body)
		for {
			if _, err := w.Write(make([]byte, 64<<10)); err != nil {
				return
			}
		}
	})

	hasty := cfg
	hasty.HeaderTimeout = time.Second
	_, addr := start(t, hasty, site)
	if got := rawRequest(t, "tcp", addr, "GET / HT"); got != "" && !strings.HasPrefix(got, "HTTP/1.1 40") {
		t.Errorf("incomplete headers: got %q", got)
	}

	g, addr := start(t, cfg, site)
	before := runtime.NumGoroutine()
	for _, request := range []string{"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf"} {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(c, request)
		<-ended // the handler returns although the client never reads
		c.Close()
	}

	g.running.Wait()
	waitForGoroutines(t, before)
}

// socket-timeout does not cancel a fully received request that has a slow handler, even when limit-post is set.
func TestSlowHandlerIsNotCanceledWithLimitPost(t *testing.T) {
	cfg := loopbackConfig()
	cfg.SocketTimeout, cfg.LimitPost = 20*time.Millisecond, 100
	_, addr := start(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-r.Context().Done():
			io.WriteString(w, "the client is gone")
		case <-time.After(10 * cfg.SocketTimeout):
			io.WriteString(w, "all is well")
		}
	}))

	if got := rawRequest(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasSuffix(got, "all is well") {
		t.Errorf("response %q", got)
	}
}

// The write timeout also applies to the second response on a connection, although net/http clears the deadline between
// responses.
func TestWriteTimeoutAppliesToSecondResponse(t *testing.T) {
	cfg := loopbackConfig()
	cfg.SocketTimeout = time.Second
	ended := make(chan error, 1)
	_, addr := start(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/small" {
			return
		}
		var err error
		for err == nil {
			_, err = w.Write(make([]byte, 64<<10))
		}
		ended <- err
	}))

	c, err := net.Dial("tcp", addr)
	must(t, err)
	defer c.Close()
	io.WriteString(c, "GET /small HTTP/1.1\r\nHost: x\r\n\r\n")
	_, err = c.Read(make([]byte, 4096))
	must(t, err)
	io.WriteString(c, "GET /big HTTP/1.1\r\nHost: x\r\n\r\n")

	select {
	case <-ended:
	case <-time.After(20 * time.Second):
		t.Error("write to a client that does not read did not time out")
	}
}

// A handler can set a write deadline that is shorter than the timeout.
func TestHandlerCanShortenWriteDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := idleConn(t)
		c.timeout = time.Minute
		c.SetWriteDeadline(time.Now().Add(time.Second))
		start := time.Now()
		if _, err := c.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("Write = %v after %v, want a deadline after 1s", err, time.Since(start))
		}
	})
}

// readerFromConn is a connection that implements io.ReaderFrom, as TCP connections do.
type readerFromConn struct{ net.Conn }

func (c readerFromConn) ReadFrom(src io.Reader) (int64, error) {
	return io.Copy(struct{ io.Writer }{c.Conn}, src)
}

// A client that reads slowly but steadily receives the whole file.
func TestSlowReaderReceivesWholeFile(t *testing.T) {
	const size = 1 << 20
	dir := gatewaytest.WriteTree(t, map[string]string{"big": strings.Repeat("x", size)})
	synctest.Test(t, func(t *testing.T) {
		file, err := os.Open(filepath.Join(dir, "big"))
		must(t, err)
		defer file.Close()
		ours, theirs := net.Pipe()
		go func() {
			defer ours.Close()
			(&clientConn{Conn: readerFromConn{ours}, timeout: time.Second}).ReadFrom(&io.LimitedReader{R: file, N: size})
		}()

		got := 0
		for buf := make([]byte, 16<<10); err == nil; time.Sleep(100 * time.Millisecond) {
			var n int
			n, err = io.ReadFull(theirs, buf)
			got += n
		}

		if got != size {
			t.Errorf("got %d bytes, want %d", got, size)
		}
	})
}

// silentUpstream returns the address of a listener that never accepts or responds.
func silentUpstream(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String() // the kernel still completes the TCP handshake
}

// keepAliveUpstream starts an HTTP upstream that sends a small response to each request without allocating memory.
func keepAliveUpstream(b *testing.B) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { l.Close() })

	response := []byte("HTTP/1.1 200 OK\r\nServer: bench\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\r\nok\n")
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			buf := make([]byte, 4<<10)
			for _, err := c.Read(buf); err == nil; _, err = c.Read(buf) {
				c.Write(response)
			}
			c.Close()
		}
	}()
	return l.Addr().String()
}

func BenchmarkRequests(b *testing.B) {
	dir := gatewaytest.WriteTree(b, map[string]string{"4k": strings.Repeat("x", 4096)})
	ten := make([]string, 10)
	for i := range ten {
		ten[i] = fmt.Sprintf("route = ^/no%d return:403", i)
	}

	b.Run("net/http alone", func(b *testing.B) {
		page := []byte(strings.Repeat("x", 4096))
		benchmark(b, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "4096")
			w.Write(page)
		}))
	})

	for name, rules := range map[string][]string{
		"return":             {"route-run = return:200"},
		"ten rules more":     append(append([]string{}, ten...), "route-run = return:200"),
		"static 4 KiB":       nil,
		"static: 4 KiB":      {"route-run = static:" + dir + "/4k"},
		"ten rules + static": ten,
		"proxy":              {"route-run = proxy:" + keepAliveUpstream(b)},
	} {
		b.Run(name, func(b *testing.B) {
			site, _ := newSite(b, Config{Static: static.Config{Maps: []static.Map{{Prefix: "/s", Dir: dir}}}}, rules...)
			benchmark(b, site)
		})
	}
}

// benchmark sends requests over one in-memory connection, to measure net/http and the gateway without the kernel.
func benchmark(b *testing.B, site http.Handler) {
	g := New(Config{}, site, discardLog)
	ends := &pipeListener{conns: make(chan net.Conn, 1), closed: make(chan struct{})}
	server := g.newServer(b.Context(), false)
	go server.Serve(clientListener{ends, &ListenerConfig{}, nil, time.Minute, 0, new(atomic.Bool), new(atomic.Uint64)})
	defer server.Close()

	mine, theirs := net.Pipe()
	ends.conns <- theirs
	request := []byte("GET /s/4k HTTP/1.1\r\nHost: example.com\r\nUser-Agent: bench\r\n\r\n")
	buf := make([]byte, 16<<10)
	b.ReportAllocs()

	for b.Loop() {
		if _, err := mine.Write(request); err != nil {
			b.Fatal(err)
		}
		discardResponse(b, mine, buf)
	}
}

// discardResponse reads one response that has a Content-Length.
func discardResponse(b *testing.B, c net.Conn, buf []byte) {
	n, size := 0, -1
	for {
		k, err := c.Read(buf[n:])
		if err != nil {
			b.Fatal(err)
		}

		n += k
		end := bytes.Index(buf[:n], []byte("\r\n\r\n"))
		if end < 0 {
			continue
		}

		if size < 0 {
			at := bytes.Index(buf[:end], []byte("Content-Length: ")) + len("Content-Length: ")
			fmt.Sscan(string(buf[at:end]), &size)
		}
		if n >= end+4+size {
			return
		}
	}
}

// pipeListener is a net.Listener for in-memory connections.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeListener) Close() error {
	close(p.closed)
	return nil
}

func (p *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "memory", Net: "unix"} }

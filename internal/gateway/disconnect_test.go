package gateway

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/fcgi"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/router"
)

// accountedSite is a gateway whose first rule does what a limit with concurrency= and refund-on= does.
type accountedSite struct {
	*Handlers
	plain, secure string
	outcomes      chan int // Outcome.Status of each request that has ended
}

func startAccounted(t *testing.T, cfg Config, await bool, rules ...string) *accountedSite {
	t.Helper()
	_, files := trustedCert(t)
	cfg.Listen = append(loopbackConfig().Listen, ListenerConfig{Addr: "127.0.0.1:0", TLS: &files})
	h, err := NewHandlers(cfg, discardLog)
	must(t, err)
	t.Cleanup(h.Close)

	s := &accountedSite{Handlers: h, outcomes: make(chan int, 16)}
	registry := h.current.Load().Registry()
	registry.Actions["account"] = func(string, *router.RuleScope) (router.Action, error) {
		return func(r *router.Request) router.Verdict {
			outcome := r.Outcome()
			if await {
				r.AwaitResponse()
			}
			r.Defer(func() { s.outcomes <- outcome.Status() })
			return router.Next
		}, nil
	}

	var checks sync.WaitGroup
	checks.Go(func() { h.RunReadinessChecks(t.Context(), func() {}) })
	t.Cleanup(checks.Wait)
	g, plain := start(t, cfg, gatewaytest.NewRouter(t, registry, router.Config{}, discardLog, append([]string{"route-run = account:"}, rules...)...))
	s.plain, s.secure = plain, g.Addrs()[1].String()
	return s
}

func receive[T any](t *testing.T, c <-chan T, what string) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(10 * time.Second):
		t.Fatalf("timed out waiting until %s", what)
	}
	return v
}

// wantBlameless fails if a request has counted against an upstream.
func wantBlameless(t *testing.T, h *Handlers) {
	t.Helper()
	for _, u := range h.Upstreams() {
		if !u.Up || u.Failed > 0 || h.Stats().Retried > 0 {
			t.Errorf("upstream %+v after %d retries, want no failure", u, h.Stats().Retried)
		}
	}
}

// A departure sends a POST request, and returns the function with which the client abandons it.
type departure struct {
	name     string
	complete bool // the whole body is sent
	send     func(t *testing.T, s *accountedSite) (leave func())
}

func overHTTP1(framing string, leave func(*net.TCPConn)) func(*testing.T, *accountedSite) func() {
	return func(t *testing.T, s *accountedSite) func() {
		c, err := net.Dial("tcp", s.plain)
		must(t, err)
		t.Cleanup(func() { c.Close() })
		io.WriteString(c, "POST / HTTP/1.1\r\nHost: x\r\n"+framing)
		return func() { leave(c.(*net.TCPConn)) }
	}
}

func overHTTP2(length, body string, end bool, leave func(*http2.Framer)) func(*testing.T, *accountedSite) func() {
	return func(t *testing.T, s *accountedSite) func() {
		c, err := tls.Dial("tcp", s.secure, &tls.Config{NextProtos: []string{"h2"}})
		must(t, err)
		t.Cleanup(func() { c.Close() })
		io.WriteString(c, http2.ClientPreface)
		f := http2.NewFramer(c, c)
		f.WriteSettings()
		// HPACK for POST, https, /, the authority x and content-length.
		f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true, BlockFragment: fmt.Appendf(nil, "\x83\x87\x84\x01\x01x\x0f\x0d%c%s", len(length), length)})
		f.WriteData(1, end, []byte(body))
		return func() { leave(f) }
	}
}

const (
	streamedLength = "100000000" // too large to be prefetched, so the upstream receives the request before its body is complete
	wholeBody      = "Content-Length: 2\r\n\r\nab"
	partialBody    = "Content-Length: " + streamedLength + "\r\n\r\nab"
)

func resetStream(f *http2.Framer) { f.WriteRSTStream(1, http2.ErrCodeCancel) }

var departures = []departure{
	{"close", true, overHTTP1(wholeBody, func(c *net.TCPConn) { c.Close() })},
	{"reset", true, overHTTP1(wholeBody, func(c *net.TCPConn) { c.SetLinger(0); c.Close() })},
	{"half-close", true, overHTTP1(wholeBody, func(c *net.TCPConn) { c.CloseWrite() })},
	{"RST_STREAM", true, overHTTP2("2", "ab", true, resetStream)},
	{"aborted upload", false, overHTTP1(partialBody, func(c *net.TCPConn) { c.Close() })},
	{"RST_STREAM during upload", false, overHTTP2(streamedLength, "ab", false, resetStream)},
	{"short HTTP/2 upload", false, overHTTP2(streamedLength, "ab", false, func(f *http2.Framer) { f.WriteData(1, true, nil) })},
}

// rawUpstream starts an upstream that calls serve when the first byte of a request has arrived.
func rawUpstream(t *testing.T, serve func(net.Conn)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				if _, err := c.Read(make([]byte, 1)); err == nil {
					serve(c)
				}
			}()
		}
	}()
	return l.Addr().String()
}

// applications start an application that calls work, without reading the body, and then responds with 503. They return
// the rule action that leads to it, or add a mount.
var applications = map[string]func(t *testing.T, cfg *Config, work func()) (action string){
	"http":  func(t *testing.T, _ *Config, work func()) string { return "http:" + httpApp(t, "http", work) },
	"proxy": func(t *testing.T, _ *Config, work func()) string { return "proxy:" + httpApp(t, "http", work) },
	"https": func(t *testing.T, _ *Config, work func()) string { return "proxy:" + httpApp(t, "https", work) },
	"h2c":   func(t *testing.T, _ *Config, work func()) string { return "proxy:" + httpApp(t, "h2c", work) },
	"uwsgi": func(t *testing.T, _ *Config, work func()) string {
		return "uwsgi:" + rawApp(t, "HTTP/1.0", work) + ",0,0"
	},
	"scgi": func(t *testing.T, _ *Config, work func()) string { return "scgi:" + rawApp(t, "Status:", work) },
	"fcgi": func(t *testing.T, _ *Config, work func()) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		t.Cleanup(func() { l.Close() })
		go fcgi.Serve(l, unavailableAfter(work))
		return "fcgi:" + l.Addr().String()
	},
	"managed": func(t *testing.T, cfg *Config, work func()) string {
		cfg.Mounts = []Mount{{Prefix: "/", Target: "uwsgi:" + rawApp(t, "HTTP/1.0", work), Managed: &proxy.ManagedApp{WSGIMount: "/"}}}
		return "harakiri:60" // the request also has a deadline
	},
	"cgi": func(t *testing.T, _ *Config, work func()) string {
		dir := gatewaytest.WriteScripts(t, map[string]string{"a.sh": "#!/bin/sh\necho >started\nread line <done\nprintf 'Status: 503\\n\\n'\n"})
		var pipes []*os.File
		for _, name := range []string{"started", "done"} {
			must(t, syscall.Mkfifo(filepath.Join(dir, name), 0o600))
			pipe, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
			must(t, err)
			t.Cleanup(func() { pipe.Close() })
			pipes = append(pipes, pipe)
		}
		go func() {
			if _, err := pipes[0].Read(make([]byte, 1)); err == nil {
				work()
				pipes[1].WriteString("\n")
			}
		}()
		return "cgi:" + filepath.Join(dir, "a.sh")
	},
}

func unavailableAfter(work func()) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		work()
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func httpApp(t *testing.T, scheme string, work func()) string {
	return schemeUpstream(t, scheme, unavailableAfter(work))
}

func rawApp(t *testing.T, statusPrefix string, work func()) string {
	return rawUpstream(t, func(c net.Conn) {
		work()
		io.WriteString(c, statusPrefix+" 503 Busy\r\nContent-Length: 0\r\n\r\n")
		io.Copy(io.Discard, c)
	})
}

// Whichever way a client leaves, the request lasts as long as the application works on it, only a status of the
// application's own can be refunded, and nothing counts against the upstream.
func TestDisconnectGainsNothing(t *testing.T) {
	for name, startApp := range applications {
		for _, await := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/await=%t", name, await), func(t *testing.T) {
				finish := make(chan struct{})
				release := sync.OnceFunc(func() { close(finish) })
				defer release()
				sites := make([]*accountedSite, len(departures))

				for i, d := range departures {
					started, cfg := make(chan struct{}, 1), loopbackConfig()
					cfg.UpstreamTimeout = 8 * time.Second
					action := startApp(t, &cfg, func() { started <- struct{}{}; <-finish })
					sites[i] = startAccounted(t, cfg, await, "route-run = "+action)
					leave := d.send(t, sites[i])
					receive(t, started, "the application has the request")
					leave()
				}

				if await {
					time.Sleep(30 * time.Millisecond)
					for i, d := range departures {
						killed := name == "cgi" && !d.complete // a script must not see a truncated body
						if len(sites[i].outcomes) > 0 && !killed {
							t.Errorf("%s: the request ended while the application was working", d.name)
						}
					}
					release()
				}

				for i, d := range departures {
					want := 0
					if await && d.complete {
						want = http.StatusServiceUnavailable
					}
					if got := receive(t, sites[i].outcomes, d.name+" has ended"); got != want {
						t.Errorf("%s: outcome %d, want %d", d.name, got, want)
					}
					wantBlameless(t, sites[i].Handlers)
				}
			})
		}
	}
}

// The client stays connected, so only the failed upload shows that it caused the status.
func TestMalformedUploadGainsNothing(t *testing.T) {
	for _, scheme := range []string{"http", "h2c"} {
		started, finish := make(chan struct{}), make(chan struct{})
		s := startAccounted(t, loopbackConfig(), true, "route-run = proxy:"+httpApp(t, scheme, func() { close(started); <-finish }))
		var client net.Conn
		leave := overHTTP1("Trailer: X-A\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", func(c *net.TCPConn) {
			client = c
			io.WriteString(c, "nonsense\r\n")
		})(t, s)

		receive(t, started, "the application has the request")
		leave()
		time.Sleep(30 * time.Millisecond)
		if len(s.outcomes) > 0 {
			t.Errorf("%s: the request ended while the application was working", scheme)
		}

		close(finish)
		line, _ := bufio.NewReader(client).ReadString('\n')
		if got := receive(t, s.outcomes, "the request has ended"); got != 0 || !strings.HasPrefix(line, "HTTP/1.1 400 ") {
			t.Errorf("%s: outcome %d and response %q, want 0 and 400", scheme, got, line)
		}
		wantBlameless(t, s.Handlers)
	}
}

func TestAwaitedRequestEndsAtTimeout(t *testing.T) {
	for name, tc := range map[string]struct {
		framing string
		want    int
	}{
		"silent upstream": {wholeBody, http.StatusGatewayTimeout},
		"upstream that closes after a truncated body": {partialBody, 0},
	} {
		started, cfg := make(chan struct{}), shortTimeoutConfig()
		s := startAccounted(t, cfg, true, "route-run = proxy:"+rawUpstream(t, func(c net.Conn) {
			close(started)
			io.Copy(io.Discard, c)
		}))

		begin := time.Now()
		leave := overHTTP1(tc.framing, func(c *net.TCPConn) { c.Close() })(t, s)
		receive(t, started, "the application has the request")
		leave()
		if got := receive(t, s.outcomes, "the request has ended"); got != tc.want || time.Since(begin) < cfg.UpstreamTimeout {
			t.Errorf("%s: outcome %d after %v, want %d after the timeout", name, got, time.Since(begin), tc.want)
		}
	}
}

func TestShutdownCancelsAwaitedRequest(t *testing.T) {
	started, closed := make(chan struct{}), make(chan struct{})
	upstream := rawUpstream(t, func(c net.Conn) {
		close(started)
		io.Copy(io.Discard, c)
		close(closed)
	})
	t.Run("gateway", func(t *testing.T) {
		s := startAccounted(t, Config{StopGrace: time.Millisecond}, true, "route-run = proxy:"+upstream)
		departures[0].send(t, s)
		receive(t, started, "the application has the request")
	})
	receive(t, closed, "the upstream connection is closed")
}

// A reload shuts the gateway down. An HTTP/2 request outlives its stream, so its connection no longer counts as active.
func TestShutdownWaitsForAwaitedRequest(t *testing.T) {
	for _, d := range []departure{departures[0], {"RST_STREAM", true, overHTTP2("2", "ab", true, resetStream)}} {
		started := make(chan struct{})
		upstream := rawApp(t, "HTTP/1.0", func() { close(started); time.Sleep(50 * time.Millisecond) })
		var s *accountedSite
		t.Run(d.name, func(t *testing.T) { // its cleanup shuts the gateway down
			s = startAccounted(t, Config{StopGrace: 10 * time.Second}, true, "route-run = proxy:"+upstream)
			leave := d.send(t, s)
			receive(t, started, "the application has the request")
			leave()
		})

		if got := receive(t, s.outcomes, "the request has ended"); got != http.StatusServiceUnavailable {
			t.Errorf("%s: outcome %d, want the application's 503", d.name, got)
		}
	}
}

func TestStreamEndsWhenClientCloses(t *testing.T) {
	for status, response := range map[int]string{
		200: "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n",
		101: "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
	} {
		s := startAccounted(t, loopbackConfig(), true, "route-run = proxy:"+rawUpstream(t, func(c net.Conn) {
			io.WriteString(c, response)
			io.Copy(io.Discard, c)
		}))

		overHTTP1("Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n", func(c *net.TCPConn) {
			c.Read(make([]byte, 1))
			c.Close()
		})(t, s)()
		if got := receive(t, s.outcomes, "the stream has ended"); got != status {
			t.Errorf("outcome %d, want %d", got, status)
		}
	}
}

func TestGoHandlerStatusAfterDisconnectIsNotAnOutcome(t *testing.T) {
	started := make(chan struct{})
	s := startAccounted(t, Config{Handlers: map[string]http.Handler{"/": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		close(started)
		<-r.Context().Done()
		w.WriteHeader(http.StatusInternalServerError)
	})}}, true)

	leave := departures[0].send(t, s)
	receive(t, started, "the handler has the request")
	leave()
	if got := receive(t, s.outcomes, "the request has ended"); got != 0 {
		t.Errorf("outcome %d, want 0", got)
	}
}

// An upstream gives up on a client that pauses its upload, by closing the connection or with an error status.
func TestStalledUploadDoesNotCountAgainstUpstream(t *testing.T) {
	for _, response := range []string{"", "HTTP/1.0 500 Timeout\r\nContent-Length: 0\r\n\r\n"} {
		for _, action := range []string{"proxy:%s", "http:%s", "uwsgi:%s,0,0"} {
			upstream := rawUpstream(t, func(c net.Conn) {
				c.SetReadDeadline(time.Now().Add(30 * time.Millisecond))
				io.Copy(io.Discard, c)
				io.WriteString(c, response)
				c.(*net.TCPConn).CloseWrite()
				c.SetReadDeadline(time.Time{})
				io.Copy(io.Discard, c)
			})

			s := startAccounted(t, Config{SocketTimeout: 200 * time.Millisecond}, false, "route-run = "+fmt.Sprintf(action, upstream))
			overHTTP1(partialBody, nil)(t, s)
			if got := receive(t, s.outcomes, "the request has ended"); got != 0 {
				t.Errorf("%s, response %q: outcome %d, want 0", action, response, got)
			}
			wantBlameless(t, s.Handlers)
		}
	}
}

func TestInvalidRequestDoesNotCountAgainstUpstream(t *testing.T) {
	var resets atomic.Int32
	resetting := rawUpstream(t, func(c net.Conn) {
		io.CopyN(io.Discard, c, int64(len(http2.ClientPreface)-1))
		f := http2.NewFramer(c, c)
		f.WriteSettings(http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 1000})

		for frame, err := f.ReadFrame(); err == nil; frame, err = f.ReadFrame() {
			if h, ok := frame.(*http2.HeadersFrame); ok && resets.Add(1) == 1 {
				f.WriteHeaders(http2.HeadersFrameParam{StreamID: h.StreamID, EndHeaders: true, EndStream: true, BlockFragment: []byte{0x88}})
			} else if ok {
				f.WriteRSTStream(h.StreamID, http2.ErrCodeProtocol)
			}
		}
	})

	check := func(upstream string, want int, change func(*http.Request)) {
		t.Helper()
		resets.Store(0)
		site, h := newSite(t, Config{HTTPTo: []proxy.UpstreamConfig{{Target: upstream}, {Target: upstream}}})
		gatewaytest.Do(site, "GET", "/")
		got := gatewaytest.Do(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			change(r)
			site.ServeHTTP(w, r)
		}), "GET", "/").Code

		if got != want {
			t.Errorf("%s: status %d, want %d", upstream, got, want)
		}
		wantBlameless(t, h)
	}

	for _, scheme := range []string{"http", "h2c"} {
		upstream := httpApp(t, scheme, func() {})
		check(upstream, 400, func(r *http.Request) { r.Method = "A B" })
		check(upstream, 400, func(r *http.Request) { r.Host = "a b" })
		check(upstream, 400, func(r *http.Request) { r.RemoteAddr = "a\x01:1" })
	}
	check("h2c://"+resetting, 431, func(r *http.Request) { r.Header.Set("X-A", strings.Repeat("a", 2000)) })
	check("h2c://"+resetting, 502, func(r *http.Request) { r.Body, r.ContentLength = io.NopCloser(strings.NewReader("a")), 1 })
}

func TestGRPCErrorIsNotASuccessfulOutcome(t *testing.T) {
	s := startAccounted(t, loopbackConfig(), false, "route-run = proxy:"+schemeUpstream(t, "h2c", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		if query := r.URL.Query(); query.Has("header") {
			w.Header().Set("Grpc-Status", query.Get("header"))
		} else {
			w.Write(make([]byte, 5))
			w.(http.Flusher).Flush()
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", query.Get("trailer"))
		}
	}))

	for query, want := range map[string]int{"header=0": 200, "header=16": 0, "trailer=0": 200, "trailer=16": 0, "": 0} {
		rawRequest(t, "tcp", s.plain, "POST /?"+query+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/grpc\r\n\r\n")
		if got := receive(t, s.outcomes, "the request has ended"); got != want {
			t.Errorf("%s: outcome %d, want %d", query, got, want)
		}
	}
}

func TestErrorRuleKeepsRetryAfterOfUpstream(t *testing.T) {
	upstream := cannedUpstream(t, "HTTP/1.0 429 Slow Down\r\nRetry-After: 7\r\n\r\n")
	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream, "error-route = ^/ return:429")
	if got := gatewaytest.Do(site, "GET", "/").Result().Header["Retry-After"]; len(got) != 1 || got[0] != "7" {
		t.Errorf("Retry-After is %q, want 7", got)
	}
}

package gateway

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// httpsUpstream is an upstream that offers HTTP/2 and HTTP/1.1. It passes the requests for /test to a handler, and responds to
// others with its protocol and the body.
type httpsUpstream struct {
	*httptest.Server
	opened atomic.Int32  // connections
	closed chan struct{} // receives a value for each closed connection
}

func startHTTPSUpstream(t *testing.T, handler http.HandlerFunc, configure ...func(*httptest.Server)) *httpsUpstream {
	trustedCert(t)
	u := &httpsUpstream{closed: make(chan struct{}, 1000)}
	u.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/test" {
			handler(w, r)
			return
		}
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("X-Proto", r.Proto)
		w.Header().Set("X-Resumed", fmt.Sprint(r.TLS.DidResume))
		w.Write(body)
	}))

	u.Config.ErrorLog = slog.NewLogLogger(discardLog.Handler(), slog.LevelDebug)
	u.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			u.opened.Add(1)
		case http.StateClosed:
			u.closed <- struct{}{}
		}
	}
	u.EnableHTTP2 = true
	u.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	for _, f := range configure {
		f(u.Server)
	}

	u.StartTLS()
	t.Cleanup(u.Close)
	return u
}

func (u *httpsUpstream) site(t *testing.T) (http.Handler, *Handlers) {
	return newSite(t, loopbackConfig(), "route-run = proxy:"+u.URL)
}

// burstConfig is for tests that start hundreds of TLS handshakes at once. Under the race detector on a busy machine, those
// take longer than the default http-connect-timeout.
func burstConfig() Config {
	cfg := loopbackConfig()
	cfg.ConnectTimeout = time.Minute
	return cfg
}

func withStreamLimit(limit int) func(*httptest.Server) {
	return func(s *httptest.Server) { s.Config.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: limit} }
}

// wantEcho checks that a POST is served in the given protocol.
func wantEcho(t *testing.T, site http.Handler, proto string) {
	t.Helper()
	body := strings.Repeat("x", 20<<10)
	got := sendBody(site, "POST", "/", body)
	if got.Code != http.StatusOK || got.Body.String() != body || got.Header().Get("X-Proto") != proto {
		t.Errorf("a POST got status %d and %d bytes in %q, want %s", got.Code, got.Body.Len(), got.Header().Get("X-Proto"), proto)
	}
}

// awaitEvents receives n values.
func awaitEvents(t *testing.T, events <-chan struct{}, n int, what string) {
	t.Helper()
	timeout := time.After(30 * time.Second)
	for i := range n {
		select {
		case <-events:
		case <-timeout:
			t.Fatalf("only %d of %d %s", i, n, what)
		}
	}
}

func TestHTTPSUpstreamSharesHTTP2ConnectionWhereThatIsSafe(t *testing.T) {
	upstream := startHTTPSUpstream(t, nil)
	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: upstream.URL}}
	site, _ := newSite(t, cfg, "route = ^/proxy proxy:"+upstream.URL)
	wantEcho(t, site, "HTTP/2.0")

	for _, tc := range []struct {
		method  string
		size    int
		headers []string
		shares  bool
	}{
		{"GET", 0, nil, true},
		{"HEAD", 0, nil, true},
		{"POST", 0, nil, true},
		{"POST", 1000, []string{"Authorization", "Bearer " + strings.Repeat("x", 4000)}, true},
		{"PUT", spool.MaxInMemory, nil, true},
		{"PUT", spool.MaxInMemory + 1, nil, false},
		{"POST", 1000, []string{"Authorization", "NTLM abc"}, false},
		{"GET", 0, []string{"Authorization", "Negotiate abc"}, false},
		{"GET", 0, []string{"Connection", "Upgrade", "Upgrade", "websocket"}, false},
		{"POST", 0, []string{"Cookie", strings.Repeat("x", 9000)}, false},
		{"POST", 0, []string{"Cookie", strings.Repeat("a=b; ", 100)}, false},
	} {
		for _, path := range []string{"/proxy", "/http-to"} {
			before := upstream.opened.Load()
			got := sendBody(site, tc.method, path, strings.Repeat("x", tc.size), tc.headers...)
			result := fmt.Sprint(got.Code, got.Body.Len(), got.Header()["X-Proto"], upstream.opened.Load()-before)

			want := fmt.Sprint(200, tc.size, " [HTTP/1.1] ", 1)
			if tc.shares {
				want = fmt.Sprint(200, tc.size, " [HTTP/2.0] ", 0)
			}
			if result != want {
				t.Errorf("%s %s %.30q: status, size, protocol and new connections are %s, want %s", tc.method, path, tc.headers, result, want)
			}
		}
	}
}

func TestUpstreamWithoutHTTP2GetsNoExtraHandshake(t *testing.T) {
	var offersHTTP2 atomic.Bool
	upstream := startHTTPSUpstream(t, nil, func(s *httptest.Server) {
		s.TLS.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			cfg := s.TLS.Clone()
			if !offersHTTP2.Load() {
				cfg.NextProtos = []string{"http/1.1"}
			}
			return cfg, nil
		}
	})

	for _, methods := range []string{"GET GET POST POST GET", "POST GET GET POST GET"} {
		upstream.opened.Store(0)
		site, _ := upstream.site(t)
		for method := range strings.FieldsSeq(methods) {
			if got := sendBody(site, method, "/", "").Header().Get("X-Proto"); got != "HTTP/1.1" {
				t.Errorf("%s was served in %q", method, got)
			}
		}
		if n := upstream.opened.Load(); n != 3 {
			t.Errorf("%s: %d connections, want one for each POST and one for all GETs", methods, n)
		}
	}

	upstream.opened.Store(0)
	site, _ := upstream.site(t)
	var clients sync.WaitGroup
	for range 10 {
		clients.Go(func() { wantEcho(t, site, "HTTP/1.1") })
	}
	clients.Wait()
	if n := upstream.opened.Load(); n != 10 {
		t.Errorf("%d connections for 10 concurrent POSTs", n)
	}

	offersHTTP2.Store(true)
	wantEcho(t, site, "HTTP/2.0")
}

func TestTLSSessionsAreCachedByAddress(t *testing.T) {
	first := startHTTPSUpstream(t, nil)
	second := startHTTPSUpstream(t, nil)
	site, _ := newSite(t, loopbackConfig(), "route = ^/first http:"+first.URL, "route = ^/second http:"+second.URL)
	for _, want := range []string{"false", "true", "true"} {
		for _, path := range []string{"/first", "/second"} {
			if got := gatewaytest.Do(site, "GET", path).Header().Get("X-Resumed"); got != want {
				t.Errorf("%s: resumed is %q, want %s", path, got, want)
			}
		}
	}
}

// A streamFailure ends a stream without a response. It returns false to close the connection.
type streamFailure func(f *http2.Framer, stream uint32) bool

func resetWith(code http2.ErrCode) streamFailure {
	return func(f *http2.Framer, stream uint32) bool { return f.WriteRSTStream(stream, code) == nil }
}

func goAwayBefore(code http2.ErrCode) streamFailure {
	return func(f *http2.Framer, stream uint32) bool { return f.WriteGoAway(max(stream, 2)-2, code, nil) == nil }
}

func goAwayAfterAndClose(f *http2.Framer, stream uint32) bool {
	f.WriteGoAway(stream, http2.ErrCodeNo, nil)
	return false
}

func closeConnection(*http2.Framer, uint32) bool { return false }

// failingHTTP2 replaces the HTTP/2 server with one that applies fail to a request while failures is positive, and otherwise
// echoes the body. It counts the requests in received.
func failingHTTP2(fail streamFailure, failures, received *atomic.Int32) func(*httptest.Server) {
	serve := func(_ *http.Server, conn *tls.Conn, _ http.Handler) {
		io.ReadFull(conn, make([]byte, len(http2.ClientPreface)))
		f := http2.NewFramer(conn, conn)
		f.WriteSettings()
		f.WriteWindowUpdate(0, 1<<20)

		var body []byte
		for {
			frame, err := f.ReadFrame()
			if err != nil {
				return
			}

			var ended bool
			switch frame := frame.(type) {
			case *http2.PingFrame:
				f.WritePing(true, frame.Data)
			case *http2.HeadersFrame:
				body = nil
				ended = frame.StreamEnded()
			case *http2.DataFrame:
				body = append(body, frame.Data()...)
				ended = frame.StreamEnded()
			}
			if !ended {
				continue
			}

			received.Add(1)
			stream := frame.Header().StreamID
			if failures.Add(-1) >= 0 {
				if !fail(f, stream) {
					return
				}
				continue
			}

			var block bytes.Buffer
			hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: ":status", Value: "200"})
			f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true})
			f.WriteData(stream, true, body)
		}
	}
	return func(s *httptest.Server) {
		s.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){"h2": serve}
	}
}

func TestPostIsRepeatedOnlyIfHTTP2ProvesThatItWasNotProcessed(t *testing.T) {
	for name, tc := range map[string]struct {
		fail             streamFailure
		failures         int32
		status, received int
	}{
		"refused":              {resetWith(http2.ErrCodeRefusedStream), 4, 200, 5},
		"always refused":       {resetWith(http2.ErrCodeRefusedStream), 100, 502, 5},
		"above GOAWAY":         {goAwayBefore(http2.ErrCodeNo), 4, 200, 5},
		"above GOAWAY's error": {goAwayBefore(http2.ErrCodeEnhanceYourCalm), 2, 200, 3},
		"below GOAWAY":         {goAwayAfterAndClose, 1, 502, 1},
		"closed":               {closeConnection, 1, 502, 1},
		"internal error":       {resetWith(http2.ErrCodeInternal), 1, 502, 1},
		"protocol error":       {resetWith(http2.ErrCodeProtocol), 1, 502, 1},
		"canceled":             {resetWith(http2.ErrCodeCancel), 1, 502, 1},
	} {
		var failures, received atomic.Int32
		upstream := startHTTPSUpstream(t, nil, failingHTTP2(tc.fail, &failures, &received))
		for _, body := range []string{"", "body"} {
			site, _ := upstream.site(t)
			failures.Store(0)
			sendBody(site, "POST", "/", "opens the connection")

			failures.Store(tc.failures)
			received.Store(0)
			got := sendBody(site, "POST", "/", body, "Idempotency-Key", "1")
			if got.Code != tc.status || int(received.Load()) != tc.received || (got.Code == 200 && got.Body.String() != body) {
				t.Errorf("%s, body %q: got %d %q after %d requests, want %d after %d", name, body, got.Code, got.Body, received.Load(), tc.status, tc.received)
			}
		}
	}
}

func TestGetIsSentOnceMoreAfterReusedHTTP2ConnectionIsLost(t *testing.T) {
	for lost, want := range map[int32]int{1: 200, 100: 502} {
		var failures, received atomic.Int32
		site, _ := startHTTPSUpstream(t, nil, failingHTTP2(closeConnection, &failures, &received)).site(t)
		gatewaytest.Do(site, "GET", "/")

		failures.Store(lost)
		received.Store(0)
		if got := gatewaytest.Do(site, "GET", "/"); got.Code != want || received.Load() != 2 {
			t.Errorf("status %d after %d requests, want %d after 2", got.Code, received.Load(), want)
		}
	}
}

// pausableListener accepts connections that deliver nothing to the server while paused is locked, as if it had received SIGSTOP.
type pausableListener struct {
	net.Listener
	paused *sync.RWMutex
}

func (l pausableListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return pausableConn{conn, l.paused}, err
}

type pausableConn struct {
	net.Conn
	paused *sync.RWMutex
}

func (c pausableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.paused.RLock()
	defer c.paused.RUnlock()
	return n, err
}

func TestPostAvoidsSharedConnectionOfPausedUpstream(t *testing.T) {
	var paused sync.RWMutex
	var received atomic.Int32
	count := func(http.ResponseWriter, *http.Request) { received.Add(1) }
	first := startHTTPSUpstream(t, count, func(s *httptest.Server) { s.Listener = pausableListener{s.Listener, &paused} })
	second := startHTTPSUpstream(t, count)
	cfg := loopbackConfig()
	cfg.ConnectTimeout = 2 * time.Second
	cfg.UpstreamTimeout = 10 * time.Second
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: first.URL}, {Target: second.URL}}
	site, _ := newSite(t, cfg)
	wantEcho(t, site, "HTTP/2.0")
	wantEcho(t, site, "HTTP/2.0")

	paused.Lock()
	time.Sleep(200 * time.Millisecond) // the gateway trusts a connection for 100 ms after its last data
	var clients sync.WaitGroup
	for range 10 {
		clients.Go(func() {
			if got := sendBody(site, "POST", "/test", "x"); got.Code != http.StatusOK {
				t.Errorf("a POST got status %d", got.Code)
			}
		})
	}
	clients.Wait()

	paused.Unlock()
	first.Close() // waits for its handlers
	if n := received.Load(); n != 10 {
		t.Errorf("10 POSTs arrived %d times", n)
	}
}

func TestHTTP11RequiredIsObeyed(t *testing.T) {
	for _, fail := range []streamFailure{resetWith(http2.ErrCodeHTTP11Required), goAwayBefore(http2.ErrCodeHTTP11Required)} {
		var failures, received atomic.Int32
		failures.Store(100)
		site, _ := startHTTPSUpstream(t, nil, failingHTTP2(fail, &failures, &received)).site(t)
		for range 3 {
			wantEcho(t, site, "HTTP/1.1")
		}
		if n := received.Load(); n != 1 {
			t.Errorf("%d requests were sent in HTTP/2, want 1", n)
		}
	}
}

func TestUpstreamThatSelectsHTTP2WithoutSpeakingItGetsHTTP1(t *testing.T) {
	upstream := startHTTPSUpstream(t, nil, func(s *httptest.Server) {
		s.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){
			"h2": func(_ *http.Server, conn *tls.Conn, _ http.Handler) {
				io.WriteString(conn, "HTTP/1.1 400 Bad Request\r\n\r\n")
				io.Copy(io.Discard, conn)
			},
		}
	})

	site, _ := upstream.site(t)
	wantEcho(t, site, "HTTP/1.1")
	wantEcho(t, site, "HTTP/1.1")
	if n := upstream.opened.Load(); n != 3 {
		t.Errorf("%d connections, want one for HTTP/2 and one for each POST", n)
	}
}

// Each request waits in the upstream's handler until the test ends.
func TestWaitingRequestsDelayNoOtherOnHTTP2Upstream(t *testing.T) {
	for name, tc := range map[string]struct{ streamLimit, requests, size int }{
		"beyond the limit of streams":     {3, 30, 0},
		"beyond 100 streams":              {1000, 250, 0},
		"unread bodies beyond its window": {1000, 40, spool.MaxInMemory},
	} {
		t.Run(name, func(t *testing.T) {
			arrived := make(chan struct{}, tc.requests)
			upstream := startHTTPSUpstream(t, func(w http.ResponseWriter, r *http.Request) {
				arrived <- struct{}{}
				<-t.Context().Done()
				io.Copy(io.Discard, r.Body)
				io.WriteString(w, r.Proto)
			}, withStreamLimit(tc.streamLimit))
			site, _ := newSite(t, burstConfig(), "route-run = proxy:"+upstream.URL)
			for range 200 { // raises the connection's limit of streams to its max
				gatewaytest.Do(site, "GET", "/")
			}

			var clients sync.WaitGroup
			t.Cleanup(clients.Wait)
			for range tc.requests {
				clients.Go(func() {
					if got := sendBody(site, "POST", "/test", strings.Repeat("x", tc.size)); got.Body.String() != "HTTP/2.0" {
						t.Errorf("a waiting request got %d %q", got.Code, got.Body)
					}
				})
			}

			awaitEvents(t, arrived, tc.requests, "requests have arrived")
			wantEcho(t, site, "HTTP/2.0")
		})
	}
}

// Apache serves only six streams of a new connection at a time, although it advertises 100.
func TestEventStreamsOnNewHTTP2ConnectionDelayNoOtherRequest(t *testing.T) {
	const streams = 20
	var mu sync.Mutex
	perConn := map[string]int{}
	arrived := make(chan struct{}, streams)
	site, _ := startHTTPSUpstream(t, func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		perConn[r.RemoteAddr]++
		queued := perConn[r.RemoteAddr] > 6
		mu.Unlock()

		if queued {
			t.Error("Apache would queue this request")
		}
		arrived <- struct{}{}
		<-t.Context().Done()
	}).site(t)

	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for range streams {
		clients.Go(func() { gatewaytest.Do(site, "GET", "/test") })
		awaitEvents(t, arrived, 1, "requests have arrived")
	}
}

func TestHTTP2ConnectionCarriesMoreStreamsAfterCompletedOnes(t *testing.T) {
	const streams = 50
	arrived := make(chan struct{}, streams)
	upstream := startHTTPSUpstream(t, func(http.ResponseWriter, *http.Request) {
		arrived <- struct{}{}
		<-t.Context().Done()
	})
	site, _ := upstream.site(t)
	for range 2 * streams {
		gatewaytest.Do(site, "GET", "/")
	}

	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for range streams {
		clients.Go(func() { gatewaytest.Do(site, "GET", "/test") })
	}
	awaitEvents(t, arrived, streams, "requests have arrived")
	if n := upstream.opened.Load(); n != 1 {
		t.Errorf("%d connections, want 1", n)
	}
}

// stalledClient is a response writer that blocks until its context is canceled.
type stalledClient struct {
	*httptest.ResponseRecorder
	ctx context.Context
}

func (c stalledClient) Write([]byte) (int, error) {
	<-c.ctx.Done()
	return 0, c.ctx.Err()
}

// stallOn sends a GET request, and reads nothing until ctx is canceled.
func stallOn(ctx context.Context, site http.Handler, path string) {
	defer func() {
		if err := recover(); err != nil && err != http.ErrAbortHandler {
			panic(err)
		}
	}()
	site.ServeHTTP(stalledClient{httptest.NewRecorder(), ctx}, httptest.NewRequestWithContext(ctx, "GET", path, nil))
}

func TestSlowClientsOfHTTP2UpstreamBlockNoOtherAndHoldBoundedMemory(t *testing.T) {
	const clients, wide, wideWindow, narrowWindow, chunk = 90, 64, 1 << 20, 128 << 10, 16 << 10
	const windows = wide*wideWindow + (clients-wide)*narrowWindow
	var sent atomic.Int64
	filled := make(chan struct{}, 1)
	site, h := startHTTPSUpstream(t, func(w http.ResponseWriter, _ *http.Request) {
		for data := make([]byte, chunk); ; {
			if _, err := w.Write(data); err != nil {
				return
			}
			if sent.Add(chunk) == windows {
				filled <- struct{}{}
			}
		}
	}).site(t)
	h.spool.ResponseCapacity = 0

	var stalled sync.WaitGroup
	t.Cleanup(stalled.Wait)
	for range clients {
		stalled.Go(func() { stallOn(t.Context(), site, "/test") })
	}

	awaitEvents(t, filled, 1, "windows are full")
	for range 20 {
		wantEcho(t, site, "HTTP/2.0")
	}
	if buffers := int64(clients * 128 << 10); sent.Load() > windows+buffers {
		t.Errorf("the gateway holds %d bytes, want about %d", sent.Load(), windows)
	}
}

// Go's server counts a canceled request until its handler returns. It queues new requests meanwhile, and closes the connection
// once the queue is long.
func TestCancellationsDelayAndFailNoOtherRequestOnHTTP2Upstream(t *testing.T) {
	arrived := make(chan struct{}, 1)
	site, _ := startHTTPSUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-t.Context().Done()
		io.WriteString(w, r.Proto)
	}, withStreamLimit(10)).site(t)

	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	clients.Go(func() {
		if got := sendBody(site, "POST", "/test", "x"); got.Body.String() != "HTTP/2.0" {
			t.Errorf("the long request got %d %q", got.Code, got.Body)
		}
	})
	awaitEvents(t, arrived, 1, "long requests have arrived")

	for range 100 {
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan struct{})
		clients.Go(func() {
			defer close(ended)
			site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, "POST", "/test", nil))
		})
		awaitEvents(t, arrived, 1, "requests have arrived")
		cancel()
		<-ended
	}
	wantEcho(t, site, "HTTP/2.0")
}

func TestRetiredHTTP2ConnectionClosesAfterItsLastStream(t *testing.T) {
	arrived, finish := make(chan struct{}), make(chan struct{})
	upstream := startHTTPSUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		close(arrived)
		<-finish
		io.WriteString(w, r.Proto)
	})
	cfg := loopbackConfig()
	cfg.UpstreamTimeout = time.Hour // so that no connection closes for being idle
	site, h := newSite(t, cfg, "route-run = proxy:"+upstream.URL)

	response := make(chan string)
	go func() { response <- sendBody(site, "POST", "/test", "x").Body.String() }()
	<-arrived
	h.proxy.RetireConnections()
	wantEcho(t, site, "HTTP/2.0")
	if n := upstream.opened.Load(); n != 2 {
		t.Errorf("%d connections, want a new one after the reload", n)
	}

	close(finish)
	if got := <-response; got != "HTTP/2.0" {
		t.Errorf("the request in flight got %q", got)
	}
	awaitEvents(t, upstream.closed, 1, "retired connections are closed")

	h.Close()
	awaitEvents(t, upstream.closed, 1, "idle connections are closed")
}

func TestIdleHTTP2ConnectionsToUpstreamsAreBoundedAndExpire(t *testing.T) {
	first := startHTTPSUpstream(t, nil)
	second := startHTTPSUpstream(t, nil)
	cfg := loopbackConfig()
	cfg.MaxIdleUpstreamConns = 4 // one of them for HTTP/2
	cfg.UpstreamTimeout = time.Hour
	site, _ := newSite(t, cfg, "route = ^/first proxy:"+first.URL, "route-run = proxy:"+second.URL)
	gatewaytest.Do(site, "GET", "/first")
	wantEcho(t, site, "HTTP/2.0")
	awaitEvents(t, second.closed, 1, "connections beyond the bound are closed")

	cfg.UpstreamTimeout = time.Second
	site, _ = newSite(t, cfg, "route-run = proxy:"+second.URL)
	gatewaytest.Do(site, "GET", "/")
	awaitEvents(t, second.closed, 1, "idle connections have expired")
}

func TestNegotiatedHTTP2StreamsResponseWithHostAndTrailers(t *testing.T) {
	received := make(chan struct{})
	upstream := startHTTPSUpstream(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "X-Cost")
		fmt.Fprintf(w, "%s %s %q\n", r.Proto, r.Host, r.Header["X-Padded"])
		http.NewResponseController(w).Flush()
		<-received
		w.Header().Set("X-Cost", "7")
	})

	client, gateways := startBoth(t, Config{}, "route-run = addvar:HTTP_X_PADDED=${NONE} a ${NONE}", "route-run = proxy:"+upstream.URL+",other.example")
	for _, gateway := range gateways {
		resp, err := client.Post(gateway+"/test", "text/plain", strings.NewReader("x"))
		must(t, err)
		var proto, host, padded string
		fmt.Fscanln(resp.Body, &proto, &host, &padded)
		received <- struct{}{}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()

		if got := fmt.Sprintln(proto, host, padded, resp.Trailer); got != "HTTP/2.0 other.example [\"a\"] map[X-Cost:[7]]\n" {
			t.Errorf("%s: got %s", resp.Proto, got)
		}
	}
}

func TestSilentStreamOfNegotiatedHTTP2TimesOutAndIsNotRepeated(t *testing.T) {
	var received atomic.Int32
	upstream := startHTTPSUpstream(t, func(_ http.ResponseWriter, r *http.Request) {
		received.Add(1)
		<-r.Context().Done()
	})
	cfg := loopbackConfig()
	cfg.UpstreamTimeout = 300 * time.Millisecond
	site, _ := newSite(t, cfg, "route-run = proxy:"+upstream.URL)

	gatewaytest.Do(site, "GET", "/")
	if got := gatewaytest.Do(site, "GET", "/test"); got.Code != http.StatusGatewayTimeout || received.Load() > 1 {
		t.Errorf("status %d after %d requests, want 504 after one", got.Code, received.Load())
	}
}

func TestUnrequestedUpgradeIsNotTunneled(t *testing.T) {
	upstream := cannedUpstream(t, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
	_, addr := start(t, loopbackConfig(), site)
	if got := rawRequest(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 502") {
		t.Errorf("got %q", got)
	}
}

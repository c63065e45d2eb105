package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// countingUpstream starts an upstream that counts requests and echoes the start of the body. It calls hook, if not nil,
// before responding.
func countingUpstream(t *testing.T, requests *atomic.Int64, hook func(http.ResponseWriter, *http.Request)) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		body, _ := io.ReadAll(r.Body)
		if hook != nil {
			hook(w, r)
		}
		fmt.Fprintf(w, "%s %d %.5s", r.Method, len(body), body)
	}))
	t.Cleanup(server.Close)
	return strings.TrimPrefix(server.URL, "http://")
}

// http-fallback is used only when no other upstream responds, and may use a different protocol.
func TestFallbackIsUsedWhenNoUpstreamResponds(t *testing.T) {
	var requests, last atomic.Int64
	dead, good := testenv.FreeAddr(t), countingUpstream(t, &requests, nil)
	for name, tt := range map[string]struct {
		to   []proxy.UpstreamConfig
		last int64
	}{
		"one upstream down":  {[]proxy.UpstreamConfig{{Target: "http:" + dead}, {Target: "http:" + good}}, 0},
		"all upstreams down": {[]proxy.UpstreamConfig{{Target: "uwsgi:" + dead}}, 1},
		"no upstreams":       {nil, 1},
		"upstream healthy":   {[]proxy.UpstreamConfig{{Target: "http:" + good}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			last.Store(0)
			cfg := loopbackConfig()
			cfg.HTTPTo, cfg.HTTPFallback = tt.to, []proxy.UpstreamConfig{{Target: "http:" + countingUpstream(t, &last, nil)}}
			site, _ := newSiteWith(t, cfg, router.Config{}, new(logBuffer).logger())
			_, addr := start(t, cfg, site)
			got := rawRequest(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
			if !strings.HasPrefix(got, "HTTP/1.1 200 ") || last.Load() != tt.last {
				t.Errorf("response %.300q, fallback got %d requests, want %d", got, last.Load(), tt.last)
			}
		})
	}
}

// Retries also work for the uwsgi protocol, which needs the body length in advance.
func TestRetryResendsBodyOverUWSGI(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}

			length := 0
			uwsgi.ReadPacket(c, func(name, value string) {
				if name == "CONTENT_LENGTH" {
					fmt.Sscan(value, &length)
				}
			})

			body := make([]byte, length)
			io.ReadFull(c, body)
			fmt.Fprintf(c, "HTTP/1.0 200 OK\r\n\r\n%d %.5s", length, body)
			c.Close()
		}
	}()

	for _, n := range []int{0, 3, 70_000} { // buffered in memory and in a file
		for _, chunked := range []bool{true, false} {
			cfg := loopbackConfig()
			cfg.HTTPTo = []proxy.UpstreamConfig{{Target: l.Addr().String()}, {Target: testenv.FreeAddr(t)}}
			site, _ := newSite(t, cfg)
			_, addr := start(t, cfg, site)
			body := strings.Repeat("x", n)
			framed := fmt.Sprintf("Content-Length: %d\r\n\r\n%s", n, body)

			if chunked {
				framed = fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", n, body)
				if n == 0 {
					framed = "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
				}
			}

			got := rawRequest(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"+framed)
			if want := fmt.Sprintf("%d %.5s", n, body); !strings.Contains(got, want) {
				t.Errorf("%d bytes, chunked %v: %.300q, want %s", n, chunked, got, want)
			}
		}
	}
}

// Requests that are blocked on an upstream neither delay other requests nor leak goroutines.
func TestBlockedRequestsDoNotDelayOthers(t *testing.T) {
	before := runtime.NumGoroutine()
	free := make(chan struct{})
	var requests atomic.Int64
	backend := countingUpstream(t, &requests, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stuck" {
			<-free
		}
	})

	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:" + backend}, {Target: "http:" + testenv.FreeAddr(t)}}
	site, h := newSite(t, cfg)
	g, addr := start(t, cfg, site)
	const many = 50
	var stuck sync.WaitGroup
	for range many {
		stuck.Go(func() { rawRequestEOF(t, addr, "GET /stuck HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n") })
	}

	for requests.Load() < many {
		time.Sleep(time.Millisecond)
	}

	for i := range many {
		if got := rawRequest(t, "tcp", addr, "GET /fine HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 200 ") {
			t.Fatalf("request %d while others are blocked: %q", i, got)
		}
	}

	close(free)
	stuck.Wait()
	g.running.Wait()
	h.Close()
	waitForGoroutines(t, before+8) // allow for the gateway and the upstream's open connections
}

// In uWSGI, http-to commonly points at the instance's own socket. The gateway must not proxy to itself.
func TestHTTPToSkipsOwnAddress(t *testing.T) {
	for _, tt := range []struct {
		listen, to string
		ours       bool
	}{
		{"127.0.0.1:3031", "127.0.0.1:3031", true},
		{"127.0.0.1:3031", "localhost:3031", true},
		{":3031", "127.0.0.1:3031", true},
		{"0.0.0.0:3031", "[::1]:3031", true},
		{"/run/app.sock", "unix:/run//app.sock", true},
		{"127.0.0.1:3031", "127.0.0.1:3032", false},
		{"127.0.0.1:3031", "192.0.2.1:3031", false},
		{":3031", "192.0.2.1:3031", false},
		{"/run/app.sock", "/run/other.sock", false},
		{"/run/app.sock", "127.0.0.1:3031", false},
	} {
		cfg := Config{Listen: []ListenerConfig{{Addr: tt.listen, Protocol: ProtocolUWSGI}}, HTTPTo: []proxy.UpstreamConfig{{Target: tt.to}}}
		if _, h := newSite(t, cfg); (h.current.Load().httpTo == nil) != tt.ours {
			t.Errorf("on %s http-to = %s skipped as own address = %v, want %v", tt.listen, tt.to, h.current.Load().httpTo == nil, tt.ours)
		}
	}
}

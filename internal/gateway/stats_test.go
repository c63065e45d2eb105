package gateway

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// A request watcher can determine which listener accepted a request and what produced the response.
func TestListenerIndexIdentifiesListener(t *testing.T) {
	cfg := loopbackConfig()
	cfg.Listen = append(cfg.Listen, ListenerConfig{Addr: filepath.Join(t.TempDir(), "second"), Where: "app.ini:3"})
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}

	cfg.Static.CheckDirs = []string{dir}
	site, _ := newSite(t, cfg, "route = ^/rule return:200")
	seen := &listenerWatcher{done: make(chan string, 1)}
	site.SetObserver(seen)
	g, addr := start(t, cfg, site)
	seen.gateway = g

	for _, tt := range []struct{ network, addr, path, want string }{
		{"tcp", addr, "/file", "0 file"}, {"unix", cfg.Listen[1].Addr, "/rule", "1 rules"}, {"tcp", addr, "/nothing", "0 handler"},
	} {
		rawRequest(t, tt.network, tt.addr, "GET "+tt.path+" HTTP/1.0\r\n\r\n")
		if got := <-seen.done; got != tt.want {
			t.Errorf("%s on %s is %q, want %q", tt.path, tt.addr, got, tt.want)
		}
	}

	if q := g.AcceptQueues(); len(q) != 2 || q[0].Max < 1 || q[0].Waiting != 0 || q[1] != (AcceptQueue{}) {
		t.Errorf("queues %+v", q)
	}
	gatewaytest.Do(site, "GET", "/rule")
	if got := <-seen.done; got != "-1 rules" {
		t.Errorf("request without a listener: got %q", got)
	}
}

// listenerWatcher is a router.Observer that reports the listener index and response source of each request.
type listenerWatcher struct {
	gateway *Gateway
	done    chan string
}

func (w *listenerWatcher) RequestStarted(*router.Request) {}

func (w *listenerWatcher) RequestFinished(r *router.Request) {
	at := w.gateway.ListenerIndex(r.Context())
	w.done <- []string{"-1", "0", "1"}[at+1] + " " + map[router.ResponseSource]string{router.SourceHandler: "handler", router.SourceRules: "rules", router.SourceFile: "file"}[r.Source]
}

// Request body bytes are counted per listener, for both fixed-length and chunked bodies.
func TestBytesReceivedCountsPerListener(t *testing.T) {
	cfg := loopbackConfig()
	cfg.Listen = append(cfg.Listen, ListenerConfig{Addr: filepath.Join(t.TempDir(), "second"), Where: "app.ini:3"})
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:" + echoUpstream(t)}}
	site, _ := newSite(t, cfg)
	g, addr := start(t, cfg, site)

	for _, tt := range []struct{ network, addr, text string }{
		{"tcp", addr, "GET / HTTP/1.0\r\n\r\n"},
		{"tcp", addr, "POST / HTTP/1.0\r\nContent-Length: 5\r\n\r\nhello"},
		{"unix", cfg.Listen[1].Addr, "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n4\r\ndefg\r\n0\r\n\r\n"},
	} {
		if got := rawRequest(t, tt.network, tt.addr, tt.text); !strings.Contains(got, " 200 ") {
			t.Errorf("%q: got %q", tt.text, got)
		}
	}

	if got := g.BytesReceived(); !slices.Equal(got, []uint64{5, 7}) {
		t.Errorf("BytesReceived() = %d, want 5 and 7", got)
	}
}

// Only configured upstreams have statistics, because requests can name any number of other addresses.
func TestUpstreamStatsCoverOnlyConfiguredAddresses(t *testing.T) {
	backend, dead := echoUpstream(t), testenv.FreeAddr(t)
	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:" + backend}}
	cfg.Mounts = []Mount{{Prefix: "/dead", Target: "http:" + dead}}
	site, h := newSite(t, cfg, "route = ^/rule http:"+backend, "route = ^/any/(.*) http:$1", "route = ^/gone uwsgi:"+dead+",0,0")
	timed := map[string]int{}

	h.ObserveLatency(func(addr string) func(time.Duration) {
		return func(took time.Duration) {
			if took > 0 {
				timed[addr]++
			}
		}
	})

	for path, want := range map[string]int{"/": 200, "/rule": 200, "/any/" + backend: 200, "/any/127.0.0.1:1": 502, "/dead/x": 502, "/gone": 502} {
		if got := gatewaytest.Do(site, "GET", path); got.Code != want {
			t.Errorf("%s: %d %s, want %d", path, got.Code, got.Body, want)
		}
	}

	want := []proxy.UpstreamStatus{{Address: backend, Up: true, Responses: 3}, {Address: dead, LastFailed: true, Failed: 2}}
	slices.SortFunc(want, func(a, b proxy.UpstreamStatus) int { return strings.Compare(a.Address, b.Address) })
	if got := h.Upstreams(); !slices.Equal(got, want) {
		t.Errorf("upstreams %+v, want %+v", got, want)
	}
	if len(timed) != 1 || timed[backend] != 3 {
		t.Errorf("latency observations = %v, want 3 of %s", timed, backend)
	}
}

// OpenListener applies the same socket permissions and error messages as the gateway's listeners.
func TestOpenListenerAppliesModeAndReportsErrors(t *testing.T) {
	cfg := Config{SocketMode: 0o660}
	path := filepath.Join(t.TempDir(), "stats")
	l, err := cfg.OpenListener(t.Context(), ListenerConfig{Addr: path, Where: "app.ini:4"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o660 {
		t.Errorf("%v, %v", info, err)
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	_, err = cfg.OpenListener(t.Context(), ListenerConfig{Addr: taken.Addr().String(), Where: "app.ini:5"}, nil)
	if err == nil || !strings.HasPrefix(err.Error(), "app.ini:5: cannot listen on ") || !strings.Contains(err.Error(), "another process is listening there") {
		t.Errorf("Open = %v", err)
	}
}

package gateway

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

var discardLog = slog.New(slog.NewTextHandler(io.Discard, nil))

// start runs a gateway until the test ends, and returns it with its first address.
func start(t *testing.T, cfg Config, handler http.Handler) (g *Gateway, addr string) {
	t.Helper()
	g = New(cfg, handler, discardLog)
	ctx, stop := context.WithCancel(context.Background())
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- g.Run(ctx, func() { close(ready) }) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("Run = %v", err)
		}
	})

	select {
	case <-ready:
	case err := <-done:
		t.Fatalf("Run = %v", err)
	}
	return g, g.Addrs()[0].String()
}

func loopbackConfig() Config {
	return Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", Where: "app.ini:2"}}}
}

// routerWith returns a router that runs the given actions for every request.
func routerWith(t *testing.T, actions ...string) *router.Router {
	t.Helper()
	var all []router.Rule
	for i, action := range actions {
		all = append(all, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: fmt.Sprintf("app.ini:%d", i+1)})
	}
	site, err := router.Compile(all, router.Builtins(), discardLog)
	if err != nil {
		t.Fatal(err)
	}
	return site
}

// rawRequest sends text on a new connection and returns everything received until the server closes it.
func rawRequest(t *testing.T, network, addr, text string) string {
	t.Helper()
	c, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(10 * time.Second))
	io.WriteString(c, text)
	all, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("after %q: %v", all, err)
	}
	return string(all)
}

func TestUnhandledRequestGets404(t *testing.T) {
	_, addr := start(t, loopbackConfig(), routerWith(t))
	got := rawRequest(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
	for _, want := range []string{"HTTP/1.1 404 Not Found\r\n", "\r\nConnection: close\r\n", "\r\nContent-Type: text/plain\r\n", "\r\n\r\nNot Found"} {
		if !strings.Contains(got, want) {
			t.Errorf("response %q lacks %q", got, want)
		}
	}
}

// A reason phrase set by a rule appears in each response on a keep-alive connection.
func TestCustomReasonPhraseOnKeepAliveConnection(t *testing.T) {
	_, addr := start(t, loopbackConfig(), routerWith(t, "clearheaders:202 Custom Text", "send:${QUERY_STRING}", "break:"))
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	in := bufio.NewReader(c)
	for i := range 3 {
		body := strings.Repeat("x", i*3000)
		fmt.Fprintf(c, "POST /?%s HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 0\r\n\r\n", body)
		resp, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatal(err)
		}

		got, err := io.ReadAll(resp.Body)
		if resp.Status != "202 Custom Text" || string(got) != body || err != nil {
			t.Errorf("response %d: status %q, %d bytes, %v", i, resp.Status, len(got), err)
		}
	}
}

func TestReasonPhraseCannotInjectHeaders(t *testing.T) {
	_, addr := start(t, Config{Listen: loopbackConfig().Listen, AllowControlChars: true}, routerWith(t, "clearheaders:200 A${PATH_INFO}", "break:"))
	got := rawRequest(t, "tcp", addr, "GET /b%0d%0aX-Evil:%201 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 200 A/b  X-Evil: 1\r\n") {
		t.Errorf("response %q, want the path in the status line", got)
	}
}

func TestGatewayRejectsInvalidRequests(t *testing.T) {
	cfg := loopbackConfig()
	cfg.LimitPost = 10
	g, addr := start(t, cfg, routerWith(t, "return:200"))
	for request, want := range map[string]string{
		"GET /a%0a HTTP/1.1\r\nHost: x\r\n\r\n":                                                   "400",
		"GET /a%00b?x HTTP/1.1\r\nHost: x\r\n\r\n":                                                "400",
		"GET /a%7F HTTP/1.1\r\nHost: x\r\n\r\n":                                                   "400",
		"GET /a%zz HTTP/1.1\r\nHost: x\r\n\r\n":                                                   "400",
		"nonsense\r\n\r\n":                                                                        "400",
		"GET / HTTP/1.1\r\nHost: x\r\nnocolon\r\n\r\n":                                            "400",
		"GET / HTTP/1.1\r\n\r\n":                                                                  "400",
		"GET / HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("a", 80<<10) + "\r\n\r\n":             "431",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 11\r\n\r\n0123456789a":                     "413",
		"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 10\r\n\r\n0123456789": "200",
		"GET /a%20b?%0a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n":                         "200",
	} {
		if got := rawRequest(t, "tcp", addr, request); !strings.HasPrefix(got, "HTTP/1.1 "+want+" ") {
			t.Errorf("%.60q: got %.60q, want %s", request, got, want)
		}
	}

	if got := rawRequest(t, "tcp", addr, "OPTIONS * HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasSuffix(got, "\r\n\r\nOK") {
		t.Errorf("OPTIONS *: got %q, want the response of the routing rule", got)
	}
	if got := g.Stats().Refused; got != 4 {
		t.Errorf("Stats().Refused = %d, want 4", got)
	}
}

func TestGatewayServesAndRemovesUnixSocket(t *testing.T) {
	deep := filepath.Join(t.TempDir(), strings.Repeat("d", 100))
	if err := os.Mkdir(deep, 0o700); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{filepath.Join(t.TempDir(), "s"), filepath.Join(deep, "long.socket")} {
		t.Run(fmt.Sprint(len(path)), func(t *testing.T) {
			t.Chdir(filepath.Dir(path)) // a long path can only be dialed relative to its directory
			_, addr := start(t, Config{Listen: []ListenerConfig{{Addr: path}}}, routerWith(t, "clearheaders:200 OK", "send:${REMOTE_ADDR}", "break:"))
			if addr != path {
				t.Errorf("Addrs() = %q, want %q", addr, path)
			}

			got := rawRequest(t, "unix", filepath.Base(path), "GET / HTTP/1.0\r\n\r\n")
			if !strings.HasSuffix(got, "\r\n\r\nunix:") {
				t.Errorf("response %q, want unix: as the client's address", got)
			}
			if err := New(Config{Listen: []ListenerConfig{{Addr: path, Where: "b.ini:1"}}}, nil, discardLog).Run(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "another process") {
				t.Errorf("a second Run = %v, want the socket to be in use", err)
			}
		})

		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("after Run, %s still exists (%v)", path, err)
		}
	}
}

// With freebind, the gateway can bind an address that the host does not have yet, such as a virtual IP that follows the
// lord.
func TestFreebindBindsNonLocalAddress(t *testing.T) {
	for _, addr := range []string{"203.0.113.7:0", "[2001:db8::7]:0"} { // documentation addresses (RFC 5737 and RFC 3849)
		start(t, Config{Listen: []ListenerConfig{{Addr: addr}}, Freebind: true}, routerWith(t))
		if err := New(Config{Listen: []ListenerConfig{{Addr: addr, Where: "a.ini:1"}}}, nil, discardLog).Run(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "does not have that address") {
			t.Errorf("Run on %s without freebind = %v", addr, err)
		}
	}
}

// A stale socket left by a killed process is replaced, but a regular file is not.
func TestStaleSocketIsReplacedButFileIsNot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	l.Close()
	start(t, Config{Listen: []ListenerConfig{{Addr: path}}}, routerWith(t))

	file := filepath.Join(t.TempDir(), "f")
	os.WriteFile(file, []byte("mine"), 0o600)
	err = New(Config{Listen: []ListenerConfig{{Addr: file, Where: "app.ini:3"}}}, nil, discardLog).Run(t.Context(), nil)
	if kept, _ := os.ReadFile(file); err == nil || string(kept) != "mine" {
		t.Errorf("Run on a regular file = %v, file content %q; want an error and the file intact", err, kept)
	}
}

func TestRunReportsEveryBindError(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	cfg := Config{Listen: []ListenerConfig{
		{Addr: taken.Addr().String(), Where: "app.ini:2"},
		{Addr: "192.0.2.1:80", Where: "app.ini:3"},
		{Addr: "8080", Where: "app.ini:4"},
		{Addr: filepath.Join(t.TempDir(), "none", "s"), Where: "app.ini:5"},
		{Addr: "127.0.0.1:0", Where: "app.ini:6"},
	}}

	err = New(cfg, nil, discardLog).Run(t.Context(), func() { t.Error("ready was called although binding failed") })
	for _, want := range []string{
		"app.ini:2: cannot listen on " + taken.Addr().String(), "another process is listening there",
		"app.ini:3: ", "does not have that address",
		`app.ini:4: address "8080" is neither host:port nor a socket path: use :8080 or ./8080`,
		"app.ini:5: ", "create its directory first",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Run = %v, want an error containing %q", err, want)
		}
	}
}

func TestConfigCheckReportsEveryError(t *testing.T) {
	cfg := Config{LimitPost: -1, Listen: []ListenerConfig{{Addr: ":80", Where: "a:1"}, {Addr: ":80", Where: "a:2"}, {Addr: "", Where: "a:3"}, {Addr: "h:x", Where: "a:4"}, {Addr: "./s", Where: "a:5"}, {Addr: "@s", Where: "a:6"}}}
	err := cfg.Check()
	for _, want := range []string{"limit-post: -1", "a:2: address :80 is already configured at a:1", "a:3: missing address", `a:4: invalid port "x"`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check() = %v, want an error containing %q", err, want)
		}
	}
	if err := loopbackConfig().Check(); err != nil {
		t.Errorf("Check() = %v", err)
	}
}

// runUntil runs a gateway until stop is called. The channel receives the result of Run.
func runUntil(t *testing.T, g *Gateway) (stop context.CancelFunc, done <-chan error) {
	ctx, stop := context.WithCancel(t.Context())
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() { ended <- g.Run(ctx, func() { close(ready) }) }()
	<-ready
	return stop, ended
}

// At shutdown, an in-flight request may finish within the grace period and is aborted after it.
func TestShutdownFinishesOrAbortsRequests(t *testing.T) {
	for name, tt := range map[string]struct {
		grace time.Duration
		want  string
	}{
		"finishes":   {time.Minute, "done"},
		"is aborted": {time.Millisecond, ""},
	} {
		t.Run(name, func(t *testing.T) {
			started, finish := make(chan struct{}), make(chan struct{})
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				close(started)
				select {
				case <-finish:
					io.WriteString(w, "done")
				case <-r.Context().Done():
					panic(http.ErrAbortHandler)
				}
			})

			cfg := loopbackConfig()
			cfg.StopGrace = tt.grace
			g := New(cfg, handler, discardLog)
			stop, done := runUntil(t, g)
			response := make(chan string, 1)

			go func() {
				resp, err := http.Get("http://" + g.Addrs()[0].String())
				if err != nil {
					response <- ""
					return
				}
				defer resp.Body.Close()
				body, _ := io.ReadAll(resp.Body)
				response <- string(body)
			}()

			<-started
			stop()
			if tt.want != "" {
				close(finish)
			}

			if err := <-done; err != nil {
				t.Errorf("Run = %v", err)
			}
			if got := <-response; got != tt.want {
				t.Errorf("the request got %q, want %q", got, tt.want)
			}
			if n := g.Stats().Connections; n != 0 {
				t.Errorf("%d connections are open after Run", n)
			}
		})
	}
}

// Shutdown does not wait forever for a handler that ignores cancellation, such as one blocked on a failed disk.
func TestShutdownAbandonsHungRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(loopbackConfig(), nil, discardLog)
		g.running.Add(1)
		defer g.running.Done()
		g.awaitRequests()
	})
}

func FuzzHasControlChar(f *testing.F) {
	f.Add("/a%0a")
	f.Add("/%%30%7f")
	f.Fuzz(func(t *testing.T, target string) {
		req, err := http.ReadRequest(bufio.NewReader(strings.NewReader("GET " + target + " HTTP/1.1\r\nHost: x\r\n\r\n")))
		if err != nil || strings.Contains(target, " ") {
			return
		}
		has := strings.ContainsFunc(req.URL.Path, func(r rune) bool { return r < ' ' || r == 0x7f })
		if has && !hasControlChar(req.RequestURI) {
			t.Errorf("hasControlChar(%q) = false for the path %q", target, req.URL.Path)
		}
	})
}

func ExampleNew() {
	site, err := router.Compile([]router.Rule{{Chain: "route", Kind: router.KindRun, Action: "return:200", Where: "app.ini:3"}}, router.Builtins(), discardLog)
	if err != nil {
		fmt.Println(err)
		return
	}

	g := New(Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", Where: "app.ini:2"}}}, site, discardLog)
	ctx, stop := context.WithCancel(context.Background())
	err = g.Run(ctx, func() {
		resp, err := http.Get("http://" + g.Addrs()[0].String())
		fmt.Println(resp.Status, err)
		resp.Body.Close()
		stop()
	})

	fmt.Println(err)
	// Output:
	// 200 OK <nil>
	// <nil>
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestHTTPListenerRedirectsToHTTPS(t *testing.T) {
	cfg := Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", ToHTTPS: true}, {Addr: "127.0.0.1:0", ToHTTPS: true, HTTPSPort: "8443"}}}
	g, _ := start(t, cfg, http.NotFoundHandler())
	for request, want := range map[string][2]string{
		"GET /a?b=c HTTP/1.1\r\nHost: example.com\r\n":         {"https://example.com/a?b=c", "https://example.com:8443/a?b=c"},
		"GET /%2f HTTP/1.1\r\nHost: example.com:80\r\n":        {"https://example.com/%2f", "https://example.com:8443/%2f"},
		"GET /a%2Fb|c HTTP/1.1\r\nHost: h\r\n":                 {"https://h/a%2Fb%7Cc", "https://h:8443/a%2Fb%7Cc"},
		"POST / HTTP/1.1\r\nHost: [::1]:80\r\n":                {"https://[::1]/", "https://[::1]:8443/"},
		"GET / HTTP/1.1\r\nHost: [::1]\r\n":                    {"https://[::1]/", "https://[::1]:8443/"},
		"OPTIONS * HTTP/1.1\r\nHost: h\r\n":                    {"https://h/", "https://h:8443/"},
		"GET http://other/x HTTP/1.1\r\nHost: example.com\r\n": {"https://other/x", "https://other:8443/x"},
		"GET / HTTP/1.0\r\n":                                   {"", ""},
	} {
		for i, addr := range g.Addrs() {
			got := rawRequest(t, "tcp", addr.String(), request+"Connection: close\r\n\r\n")
			status, location := "HTTP/1.1 301 ", "\r\nLocation: "+want[i]+"\r\n"
			if want[i] == "" {
				status, location = "HTTP/1.0 400 ", ""
			}
			if !strings.HasPrefix(got, status) || !strings.Contains(got, location) {
				t.Errorf("%q = %q, want %s%q", request, got, status, location)
			}
		}
	}
}

// newSite returns a router with all gateway actions and the given rules, each written as "OPTION = VALUE".
func newSite(t testing.TB, cfg Config, lines ...string) (*router.Router, *Handlers) {
	t.Helper()
	return newSiteWith(t, cfg, router.Config{}, discardLog, lines...)
}

// newSiteWith is like newSite, but also takes a router configuration and a logger.
func newSiteWith(t testing.TB, cfg Config, rules router.Config, log *slog.Logger, lines ...string) (*router.Router, *Handlers) {
	t.Helper()
	h, err := NewHandlers(cfg, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	return gatewaytest.NewRouter(t, h.current.Load().Registry(), rules, log, lines...), h
}

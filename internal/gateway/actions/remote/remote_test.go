package remote

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

func startProcess(t *testing.T, program string, args ...string) {
	t.Helper()
	cmd := exec.Command(program, args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
}

// newTestRouter compiles "PATTERN ACTION" lines as route rules.
func newTestRouter(t *testing.T, log io.Writer, lines ...string) *router.Router {
	t.Helper()
	var rules []router.Rule
	for _, line := range lines {
		test, action, _ := strings.Cut(line, " ")
		rules = append(rules, router.Rule{Chain: "route", Kind: router.KindMatch, Test: test, Action: action, Where: "app.ini:1"})
	}
	s, err := router.Compile(rules, router.Builtins().With(Registry()), slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func get(s *router.Router, target string) string {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
	return fmt.Sprintf("%d %s %s", w.Code, w.Header().Get("Content-Type"), w.Body)
}

// startFakeServer starts a server that sends a fixed reply and then closes the connection or hangs. It returns the
// address.
func startFakeServer(t *testing.T, reply string, hang bool) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}

			wg.Go(func() {
				defer c.Close()
				bufio.NewReader(c).ReadString('\n')
				io.WriteString(c, reply)
				if hang {
					<-stop
				}
			})
		}
	})
	t.Cleanup(func() {
		close(stop)
		l.Close()
		wg.Wait()
	})
	return l.Addr().String()
}

func TestFaultyServerIsMissOr503(t *testing.T) {
	for _, tt := range []struct {
		name, protocol, reply string
		hang                  bool
	}{
		{"closes", "memcached", "", false},
		{"hangs", "memcached", "", true},
		{"nonsense", "memcached", "HTTP/1.1 400 Bad Request\r\n", false},
		{"another key", "memcached", "VALUE other 0 3\r\nabc\r\nEND\r\n", false},
		{"no end of line", "memcached", strings.Repeat("x", 1<<20), true},
		{"non-numeric size", "memcached", "VALUE k 0 x\r\n", false},
		{"size below zero", "memcached", "VALUE k 0 -5\r\n", false},
		{"size too large", "memcached", "VALUE k 0 99999999999\r\n", false},
		{"closes", "redis", "", false},
		{"hangs", "redis", "", true},
		{"error", "redis", "-NOAUTH Authentication required.\r\n", false},
		{"number", "redis", ":5\r\n", false},
		{"non-numeric size", "redis", "$x\r\n", false},
		{"size too large", "redis", "$99999999999\r\n", false},
	} {
		addr := startFakeServer(t, tt.reply, tt.hang)
		begin := time.Now()
		s := newTestRouter(t, io.Discard, "^/open "+tt.protocol+":addr="+addr+",key=k,deadline=100ms", "^/closed "+tt.protocol+":addr="+addr+",key=k,deadline=100ms,unavailable=closed")
		if got := get(s, "/open"); got != "404 text/plain Not Found" {
			t.Errorf("%s, %s: response %q, want a cache miss", tt.protocol, tt.name, got)
		}
		if got := get(s, "/closed"); got != "503 text/plain Service Unavailable" {
			t.Errorf("%s, %s: response %q, want 503", tt.protocol, tt.name, got)
		}
		if took := time.Since(begin); took > 30*time.Second {
			t.Errorf("%s, %s took %v", tt.protocol, tt.name, took)
		}
	}
}

// A truncated item must not reach the client as a complete response.
func TestTruncatedItemAbortsResponse(t *testing.T) {
	for protocol, reply := range map[string]string{"memcached": "VALUE k 0 100000\r\nabc", "redis": "$100000\r\nabc"} {
		s := newTestRouter(t, io.Discard, "^ "+protocol+":addr="+startFakeServer(t, reply, false)+",key=k,deadline=30s")
		web := httptest.NewServer(s)
		resp, err := web.Client().Get(web.URL)
		if err == nil {
			_, err = io.ReadAll(resp.Body)
			resp.Body.Close()
		}
		if err == nil {
			t.Errorf("%s: client read a truncated response without an error", protocol)
		}
		web.Close()
	}
}

// If the server has closed a pooled connection, the request is retried on a new one.
func TestClosedPooledConnectionIsRetried(t *testing.T) {
	var mu sync.Mutex
	requests := 0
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

			bufio.NewReader(c).ReadString('\n') // serve one request per connection
			mu.Lock()
			requests++
			mu.Unlock()
			io.WriteString(c, "VALUE k 0 1\r\nv\r\nEND\r\n")
			c.Close()
		}
	}()

	s := newTestRouter(t, io.Discard, "^ memcached:addr="+l.Addr().String()+",key=k,deadline=30s")
	for range 3 {
		if got := get(s, "/"); got != "200 text/html v" {
			t.Fatalf("response %q, want the item", got)
		}
	}

	mu.Lock()
	defer mu.Unlock()
	if requests != 3 {
		t.Errorf("server received %d requests, want 3", requests)
	}
}

func TestCompileRejectsInvalidArguments(t *testing.T) {
	for action, want := range map[string]string{
		"memcached:key=k":                                 "missing addr=",
		"redis:addr=127.0.0.1:1":                          "missing key=",
		"redis:addr=127.0.0.1,key=k":                      "expected HOST:PORT",
		"redis:addr=:1,key=k":                             "expected HOST:PORT",
		"redis:addr=h:port,key=k":                         "expected HOST:PORT",
		"redisstore:addr=127.0.0.1:1,key=k,expires=soon":  "expected a number of seconds",
		"memcachedstore:addr=127.0.0.1:1,key=k,expirse=3": "did you mean expires=?",
		"redis:addr=127.0.0.1:1,key=k,unavailable=never":  "expected open or closed",
		"redis:addr=127.0.0.1:1,key=k,deadline=soon":      "expected a duration",
	} {
		_, err := router.Compile([]router.Rule{{Chain: "route", Kind: router.KindRun, Action: action, Where: "app.ini:7"}}, router.Builtins().With(Registry()), slog.Default())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Compile(%s) = %v, want ...%s", action, err, want)
		}
	}
}

func FuzzReplies(f *testing.F) {
	for _, seed := range []string{"VALUE k 0 3\r\nabc\r\nEND\r\n", "END\r\n", "$3\r\nabc\r\n", "$-1\r\n", "-ERR\r\n"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, reply string) {
		for _, p := range []cacheProtocol{memcachedProtocol{}, redisProtocol{}} {
			here, there := net.Pipe()
			go func() {
				io.Copy(io.Discard, there)
			}()
			go func() {
				io.WriteString(there, reply)
				there.Close()
			}()

			c := &conn{Conn: here, r: bufio.NewReader(here)}
			size, err := p.get(c, "k")
			if err == nil && size < -1 {
				t.Errorf("%q is an item of %d bytes", reply, size)
			}
			here.Close()
		}
	})
}

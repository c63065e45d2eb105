//go:build integration

package remote

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// startServer starts a real memcached or Redis server on a Unix socket and returns its address.
func startServer(t *testing.T, name string) string {
	t.Helper()
	program := map[string]string{"memcached": "memcached", "redis": "redis-server"}[name]
	testenv.RequireProgram(t, program)
	dir, err := os.MkdirTemp("", "remote") // Unix socket paths have a length limit
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	socket := filepath.Join(dir, "s")
	args := map[string][]string{
		"memcached": {"-s", socket, "-U", "0", "-u", "root", "-I", "2m"},
		"redis":     {"--port", "0", "--unixsocket", socket, "--save", "", "--appendonly", "no", "--dir", dir},
	}[name]

	startProcess(t, program, args...)
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		c, err := net.Dial("unix", socket)
		if err == nil {
			c.Close()
			return socket
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s does not listen: %v", program, err)
		}
	}
}

func TestRealServers(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := startServer(t, name)
			var log strings.Builder
			s := newTestRouter(t, &log,
				"^/get "+name+":addr="+addr+",key=${qs[k]},content_type=text/x-item,deadline=30s",
				"^/more "+name+"-continue:addr="+addr+",key=${qs[k]},deadline=30s",
				"^/more send:+more",
				"^/more break:",
				"^/short "+name+"store:addr="+addr+",key=${qs[k]},expires=1,deadline=30s",
				"^/put "+name+"store:addr="+addr+",key=${qs[k]},deadline=30s",
				"^/(?:put|short)/fail return:503",
				"^/(?:put|short) clearheaders:200 OK",
				"^/(?:put|short) send:${qs[v]}",
				"^/(?:put|short) break:",
			)

			for _, tt := range []struct{ target, want string }{
				{"/get?k=a", "404 text/plain Not Found"},
				{"/put?k=a&v=one", "200  one"},
				{"/get?k=a", "200 text/x-item one"},
				{"/put?k=a&v=two", "200  two"},
				{"/get?k=a", "200 text/x-item two"},
				{"/more?k=none", "200  +more"},
				{"/put/fail?k=b", "503 text/plain Service Unavailable"},
				{"/get?k=b", "404 text/plain Not Found"},
				{"/put?k=c", "200  "}, // an empty body is not stored
				{"/get?k=c", "404 text/plain Not Found"},
				{"/get?k=", "404 text/plain Not Found"},
				{"/get?k=" + strings.Repeat("x", 300), "404 text/plain Not Found"},
				{"/short?k=s&v=soon", "200  soon"},
			} {
				if got := get(s, tt.target); got != tt.want {
					t.Errorf("%s: got %q, want %q", tt.target, got, tt.want)
				}
			}

			for deadline := time.Now().Add(20 * time.Second); get(s, "/get?k=s") != "404 text/plain Not Found"; time.Sleep(20 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatal("an item of one second does not expire")
				}
			}
			if log.Len() > 0 {
				t.Errorf("unexpected log output:\n%s", &log)
			}
		})
	}
}

// Cached items are served regardless of Accept-Encoding, so an encoded body is stored only if the rule declares that
// encoding.
func TestStoreRequiresMatchingEncoding(t *testing.T) {
	addr := startServer(t, "memcached")
	registry := router.Builtins().With(Registry())
	registry.Handler = func(r *router.Request) {
		r.Header().Set("Content-Encoding", "gzip")
		r.WriteString("zipped")
	}

	s, err := router.Compile([]router.Rule{
		{Chain: "route", Kind: router.KindMatch, Test: "^/get/(.*)", Action: "memcached:key=$1,deadline=30s,addr=" + addr},
		{Chain: "route", Kind: router.KindMatch, Test: "^/get/", Action: "return:404"},
		{Chain: "route", Kind: router.KindRun, Action: "memcachedstore:key=a,deadline=30s,addr=" + addr},
		{Chain: "route", Kind: router.KindRun, Action: "memcachedstore:key=b,deadline=30s,content_encoding=gzip,addr=" + addr},
	}, registry, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	get(s, "/")
	for target, want := range map[string]string{"/get/a": "404 text/plain Not Found", "/get/b": "200 text/html zipped"} {
		if got := get(s, target); got != want {
			t.Errorf("%s: got %q, want %q", target, got, want)
		}
	}
}

func TestStoreAfterClientDisconnects(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		addr := startServer(t, name)
		ctx, disconnect := context.WithCancel(t.Context())
		registry := router.Builtins().With(Registry())
		registry.Handler = func(r *router.Request) {
			r.WriteString("whole")
			disconnect()
		}

		rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: name + "store:addr=" + addr + ",key=page,deadline=30s", Where: "app.ini:1"}}
		s, err := router.Compile(rules, registry, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}

		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil).WithContext(ctx))
		if got := get(newTestRouter(t, io.Discard, "^/ "+name+":addr="+addr+",key=page,deadline=30s"), "/"); got != "200 text/html whole" {
			t.Errorf("%s: the page: got %q", name, got)
		}
	}
}

func TestConcurrentStoreAndFetch(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := startServer(t, name)
			s := newTestRouter(t, io.Discard,
				"^/get "+name+":addr="+addr+",key=${qs[k]},deadline=30s",
				"^/put "+name+"store:addr="+addr+",key=${qs[k]},deadline=30s",
				"^/put clearheaders:200 OK", "^/put send:<${qs[k]}>", "^/put break:")

			var wg sync.WaitGroup
			for i := range 64 {
				wg.Go(func() {
					for n := range 10 {
						key := fmt.Sprintf("k%d-%d", i, n)
						get(s, "/put?k="+key)
						if got, want := get(s, "/get?k="+key), "200 text/html <"+key+">"; got != want {
							t.Errorf("%s: got %q, want %q", key, got, want)
							return
						}
					}
				})
			}
			wg.Wait()
		})
	}
}

// A large item is streamed. An item that the server rejects as too large is logged and does not affect the response.
func TestLargeItems(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := startServer(t, name)
			var log strings.Builder
			registry := router.Builtins().With(Registry())
			body := strings.Repeat("0123456789abcdef", 1<<16) // 1 MiB

			registry.Handler = func(r *router.Request) {
				r.StartResponse(200, "")
				r.WriteString(body)
				if r.HTTP.URL.Path == "/huge" {
					r.WriteString(body + body)
				}
			}

			rules := []router.Rule{
				{Chain: "route", Kind: router.KindMatch, Test: "^/get", Action: name + ":addr=" + addr + ",key=${qs[k]},deadline=30s"},
				{Chain: "route", Kind: router.KindRun, Action: name + "store:addr=" + addr + ",key=${qs[k]},deadline=30s"},
			}

			s, err := router.Compile(rules, registry, slog.New(slog.NewTextHandler(&log, nil)))
			if err != nil {
				t.Fatal(err)
			}

			get(s, "/large?k=l")
			if got := get(s, "/get?k=l"); got != "200 text/html "+body {
				t.Errorf("the item came back with %d bytes, want %d", len(got), len(body))
			}
			if got := get(s, "/huge?k=h"); len(got) < 3*len(body) {
				t.Errorf("the response has only %d bytes", len(got))
			}
			if refused := strings.Contains(log.String(), "unexpected memcached reply"); refused != (name == "memcached") {
				t.Errorf("unexpected log output %q", log.String())
			}
		})
	}
}

// A client cannot inject cache server commands through a key.
func TestKeyCannotInjectCommands(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		addr := startServer(t, name)
		s := newTestRouter(t, io.Discard, "(?s)^/(.*)$ "+name+":addr="+addr+",key=$1,deadline=30s", "^/x$ "+name+"store:addr="+addr+",key=victim,deadline=30s", "^ clearheaders:200 OK", "^ send:kept", "^ break:")
		get(s, "/x")
		for _, path := range []string{"/a%0d%0aflush_all", "/a%0d%0aFLUSHALL", "/a%20victim", "/a%00b"} {
			get(s, path)
		}
		if got := get(s, "/victim"); got != "200 text/html kept" {
			t.Errorf("%s: the item is %q after requests with commands in their keys", name, got)
		}
	}
}

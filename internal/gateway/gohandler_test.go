package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// A handler of the host application sees the request as modified by the routing rules.
func TestGoHandlerSeesRewrittenRequest(t *testing.T) {
	cfg := loopbackConfig()
	cfg.Handlers = map[string]http.Handler{"/shop": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s?%s for %q by %s from %s, body %q", r.Method, r.URL.Path, r.URL.RawQuery, r.Header.Get("Remote-User"), r.Header.Get("X-Rule"), r.Host, body)
	})}

	site, _ := newSite(t, cfg, "route = ^/shop/login addvar:REMOTE_USER=alice", "route-run = addvar:HTTP_X_RULE=a rule", "route = ^/shop/old rewrite:/shop/new?x=y")
	for path, want := range map[string]string{
		"/shop/login?a=b": `POST /shop/login?a=b for "alice" by a rule from x, body "abc"`,
		"/shop":           `POST /shop? for "" by a rule from x, body "abc"`,
		"/shop/old":       `POST /shop/new?x=y for "" by a rule from x, body "abc"`,
		"/shop/a%20b":     `POST /shop/a b? for "" by a rule from x, body "abc"`,
		"/shopping":       "Not Found",
	} {
		_, addr := start(t, loopbackConfig(), site)
		got := rawRequest(t, "tcp", addr, "POST "+path+" HTTP/1.1\r\nHost: x\r\nRemote-User: root\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc")
		if !strings.HasSuffix(got, want) || !strings.Contains(got, "\r\nContent-Type: text/plain") {
			t.Errorf("%s: got %q, want text/plain and %s", path, got, want)
		}
	}
}

// A handler that a configured mount refers to is served there, and no longer at its registered prefix.
func TestMountMovesGoHandler(t *testing.T) {
	cfg := loopbackConfig()
	say := func(text string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) })
	}
	cfg.Handlers = map[string]http.Handler{"/shop": say("shop"), "/blog/": say("blog"), "/": say("home")}
	cfg.Mounts = []Mount{{Prefix: "/store", Target: "go:shop", Where: "app.ini:2"}, {Prefix: "/news", Target: "go:/blog", Where: "app.ini:3"}}
	site, _ := newSite(t, cfg)

	for path, want := range map[string]string{"/store/x": "shop", "/news": "blog", "/shop": "home", "/blog": "home", "/": "home"} {
		if got := gatewaytest.Do(site, "GET", path).Body.String(); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}

	for handlers, want := range map[string]string{"": "app.ini:2: mount: go:shop requires a Go application", "/blog": "unknown handler go:shop; handlers are registered for /blog"} {
		cfg.Handlers = map[string]http.Handler{}
		if handlers != "" {
			cfg.Handlers[handlers] = say("")
		}
		if _, err := NewHandlers(cfg, discardLog); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with handlers %q: %v, want %s", handlers, err, want)
		}
	}
}

// A Go handler gets the same ResponseWriter behavior as under net/http.
func TestGoHandlerResponsesMatchNetHTTP(t *testing.T) {
	for name, tt := range map[string]struct {
		do    http.HandlerFunc
		wants []string
	}{
		"nothing": {func(http.ResponseWriter, *http.Request) {}, []string{"HTTP/1.1 200 OK"}},
		"a status": {func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
			io.WriteString(w, "<html>")
		}, []string{"HTTP/1.1 418 ", "Content-Type: text/html", "<html>"}},
		"a stream": {func(w http.ResponseWriter, _ *http.Request) {
			io.Copy(w, strings.NewReader("a"))
			http.NewResponseController(w).Flush()
			io.Copy(w, strings.NewReader("b"))
		}, []string{"Transfer-Encoding: chunked", "1\r\na\r\n1\r\nb\r\n"}},
		"a panic": {func(http.ResponseWriter, *http.Request) { panic("no") }, []string{"HTTP/1.1 500 "}},
		"another protocol": {func(w http.ResponseWriter, r *http.Request) {
			conn, buf, err := http.NewResponseController(w).Hijack()
			if err != nil {
				panic(err)
			}
			defer conn.Close()
			line, _ := buf.ReadString('\n')
			fmt.Fprintf(conn, "%s after %s", line, r.Header.Get("Upgrade"))
		}, []string{"hello\n after chat"}},
	} {
		cfg := loopbackConfig()
		cfg.Handlers = map[string]http.Handler{"/": tt.do}
		site, _ := newSite(t, cfg)
		_, addr := start(t, loopbackConfig(), site)
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}

		fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: chat\r\n\r\nhello\n")
		conn.(*net.TCPConn).CloseWrite()
		got, _ := io.ReadAll(bufio.NewReader(conn))
		conn.Close()

		for _, want := range tt.wants {
			if !strings.Contains(string(got), want) {
				t.Errorf("%s: got %q, want %q in it", name, got, want)
			}
		}
	}
}

package remote

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// server starts the real program on a unix socket and gives its address.
func server(t *testing.T, name string) string {
	t.Helper()
	program := map[string]string{"memcached": "memcached", "redis": "redis-server"}[name]
	testenv.Program(t, program)
	dir, err := os.MkdirTemp("", "remote") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	args := map[string][]string{
		"memcached": {"-s", socket, "-U", "0", "-u", "root", "-I", "2m"},
		"redis":     {"--port", "0", "--unixsocket", socket, "--save", "", "--appendonly", "no", "--dir", dir},
	}[name]
	start(t, program, args...)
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

func start(t *testing.T, program string, args ...string) {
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

// site answers with what stands under qs[k], or makes a page of qs[v] and stores it under qs[s].
func site(t *testing.T, log io.Writer, lines ...string) *router.Router {
	t.Helper()
	var rules []router.Rule
	for _, line := range lines {
		test, action, _ := strings.Cut(line, " ")
		rules = append(rules, router.Rule{Table: "route", Kind: router.Match, Test: test, Action: action, Where: "app.ini:1"})
	}
	s, err := router.Compile(rules, router.Core().With(Menu()), slog.New(slog.NewTextHandler(log, nil)))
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

func TestRealServers(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := server(t, name)
			var log strings.Builder
			s := site(t, &log,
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
					t.Errorf("%s is answered %q, want %q", tt.target, got, tt.want)
				}
			}
			for deadline := time.Now().Add(20 * time.Second); get(s, "/get?k=s") != "404 text/plain Not Found"; time.Sleep(20 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatal("an item of one second does not expire")
				}
			}
			if log.Len() > 0 {
				t.Errorf("the log says:\n%s", &log)
			}
		})
	}
}

// What is stored is given to every client, whatever it can read.
func TestStoreByCoding(t *testing.T) {
	addr := server(t, "memcached")
	menu := router.Core().With(Menu())
	menu.Handler = func(r *router.Request) {
		r.Header().Set("Content-Encoding", "gzip")
		r.WriteString("zipped")
	}
	s, err := router.Compile([]router.Rule{
		{Table: "route", Kind: router.Match, Test: "^/get/(.*)", Action: "memcached:key=$1,deadline=30s,addr=" + addr},
		{Table: "route", Kind: router.Match, Test: "^/get/", Action: "return:404"},
		{Table: "route", Kind: router.Run, Action: "memcachedstore:key=a,deadline=30s,addr=" + addr},
		{Table: "route", Kind: router.Run, Action: "memcachedstore:key=b,deadline=30s,content_encoding=gzip,addr=" + addr},
	}, menu, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	get(s, "/")
	for target, want := range map[string]string{"/get/a": "404 text/plain Not Found", "/get/b": "200 text/html zipped"} {
		if got := get(s, target); got != want {
			t.Errorf("%s is answered %q, want %q", target, got, want)
		}
	}
}

func TestStoreWhenTheClientIsGone(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		addr := server(t, name)
		ctx, leave := context.WithCancel(t.Context())
		menu := router.Core().With(Menu())
		menu.Handler = func(r *router.Request) {
			r.WriteString("whole")
			leave()
		}
		rules := []router.Rule{{Table: "route", Kind: router.Run, Action: name + "store:addr=" + addr + ",key=page,deadline=30s", Where: "app.ini:1"}}
		s, err := router.Compile(rules, menu, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil).WithContext(ctx))
		if got := get(site(t, io.Discard, "^/ "+name+":addr="+addr+",key=page,deadline=30s"), "/"); got != "200 text/html whole" {
			t.Errorf("%s: the page is answered %q", name, got)
		}
	}
}

func TestManyAtOnce(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := server(t, name)
			s := site(t, io.Discard,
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
							t.Errorf("%s is answered %q, want %q", key, got, want)
							return
						}
					}
				})
			}
			wg.Wait()
		})
	}
}

// A large item comes through in pieces, and what is too large for the server is logged and nothing else.
func TestLarge(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		t.Run(name, func(t *testing.T) {
			addr := server(t, name)
			var log strings.Builder
			menu := router.Core().With(Menu())
			body := strings.Repeat("0123456789abcdef", 1<<16) // 1 MiB
			menu.Handler = func(r *router.Request) {
				r.Head(200, "")
				r.WriteString(body)
				if r.HTTP.URL.Path == "/huge" {
					r.WriteString(body + body)
				}
			}
			rules := []router.Rule{
				{Table: "route", Kind: router.Match, Test: "^/get", Action: name + ":addr=" + addr + ",key=${qs[k]},deadline=30s"},
				{Table: "route", Kind: router.Run, Action: name + "store:addr=" + addr + ",key=${qs[k]},deadline=30s"},
			}
			s, err := router.Compile(rules, menu, slog.New(slog.NewTextHandler(&log, nil)))
			if err != nil {
				t.Fatal(err)
			}
			get(s, "/large?k=l")
			if got := get(s, "/get?k=l"); got != "200 text/html "+body {
				t.Errorf("the item came back with %d bytes, want %d", len(got), len(body))
			}
			if got := get(s, "/huge?k=h"); len(got) < 3*len(body) {
				t.Errorf("the answer has %d bytes", len(got))
			}
			if refused := strings.Contains(log.String(), "memcached answers"); refused != (name == "memcached") {
				t.Errorf("the log says %q", log.String())
			}
		})
	}
}

// A client cannot write commands of its own into a key.
func TestInjection(t *testing.T) {
	for _, name := range []string{"memcached", "redis"} {
		addr := server(t, name)
		s := site(t, io.Discard, "(?s)^/(.*)$ "+name+":addr="+addr+",key=$1,deadline=30s", "^/x$ "+name+"store:addr="+addr+",key=victim,deadline=30s", "^ clearheaders:200 OK", "^ send:kept", "^ break:")
		get(s, "/x")
		for _, path := range []string{"/a%0d%0aflush_all", "/a%0d%0aFLUSHALL", "/a%20victim", "/a%00b"} {
			get(s, path)
		}
		if got := get(s, "/victim"); got != "200 text/html kept" {
			t.Errorf("%s: the item is %q after requests with commands in their keys", name, got)
		}
	}
}

// fake is a server that answers what it is told to, and then closes the connection or hangs.
func fake(t *testing.T, answer string, hang bool) string {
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
				io.WriteString(c, answer)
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

func TestBadServers(t *testing.T) {
	for _, tt := range []struct {
		name, protocol, answer string
		hang                   bool
	}{
		{"closes", "memcached", "", false},
		{"hangs", "memcached", "", true},
		{"nonsense", "memcached", "HTTP/1.1 400 Bad Request\r\n", false},
		{"another key", "memcached", "VALUE other 0 3\r\nabc\r\nEND\r\n", false},
		{"no end of line", "memcached", strings.Repeat("x", 1<<20), true},
		{"size is no number", "memcached", "VALUE k 0 x\r\n", false},
		{"size below zero", "memcached", "VALUE k 0 -5\r\n", false},
		{"size beyond all", "memcached", "VALUE k 0 99999999999\r\n", false},
		{"closes", "redis", "", false},
		{"hangs", "redis", "", true},
		{"error", "redis", "-NOAUTH Authentication required.\r\n", false},
		{"number", "redis", ":5\r\n", false},
		{"size is no number", "redis", "$x\r\n", false},
		{"size beyond all", "redis", "$99999999999\r\n", false},
	} {
		addr := fake(t, tt.answer, tt.hang)
		begin := time.Now()
		s := site(t, io.Discard, "^/open "+tt.protocol+":addr="+addr+",key=k,deadline=100ms", "^/closed "+tt.protocol+":addr="+addr+",key=k,deadline=100ms,unavailable=closed")
		if got := get(s, "/open"); got != "404 text/plain Not Found" {
			t.Errorf("%s that %s: answer %q, want the request to go on", tt.protocol, tt.name, got)
		}
		if got := get(s, "/closed"); got != "503 text/plain Service Unavailable" {
			t.Errorf("%s that %s: answer %q, want 503", tt.protocol, tt.name, got)
		}
		if took := time.Since(begin); took > 30*time.Second {
			t.Errorf("%s that %s took %v", tt.protocol, tt.name, took)
		}
	}
}

// Half an item is never taken for a whole one.
func TestCutItem(t *testing.T) {
	for protocol, answer := range map[string]string{"memcached": "VALUE k 0 100000\r\nabc", "redis": "$100000\r\nabc"} {
		s := site(t, io.Discard, "^ "+protocol+":addr="+fake(t, answer, false)+",key=k,deadline=30s")
		web := httptest.NewServer(s)
		resp, err := web.Client().Get(web.URL)
		if err == nil {
			_, err = io.ReadAll(resp.Body)
			resp.Body.Close()
		}
		if err == nil {
			t.Errorf("%s: the client has read an answer that it takes for whole", protocol)
		}
		web.Close()
	}
}

// A server that was restarted is asked once more on a new connection.
func TestRestart(t *testing.T) {
	var mu sync.Mutex
	asked := 0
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
			bufio.NewReader(c).ReadString('\n') // one request for each connection
			mu.Lock()
			asked++
			mu.Unlock()
			io.WriteString(c, "VALUE k 0 1\r\nv\r\nEND\r\n")
			c.Close()
		}
	}()
	s := site(t, io.Discard, "^ memcached:addr="+l.Addr().String()+",key=k,deadline=30s")
	for range 3 {
		if got := get(s, "/"); got != "200 text/html v" {
			t.Fatalf("answer %q, want the item", got)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if asked != 3 {
		t.Errorf("the server was asked %d times, want 3", asked)
	}
}

func TestMistakes(t *testing.T) {
	for action, want := range map[string]string{
		"memcached:key=k":                                 "it needs addr=",
		"redis:addr=127.0.0.1:1":                          "it needs key=",
		"redis:addr=127.0.0.1,key=k":                      "it is HOST:PORT",
		"redis:addr=:1,key=k":                             "it is HOST:PORT",
		"redis:addr=h:port,key=k":                         "it is HOST:PORT",
		"redisstore:addr=127.0.0.1:1,key=k,expires=soon":  "it is a number of seconds",
		"memcachedstore:addr=127.0.0.1:1,key=k,expirse=3": "did you mean expires=?",
		"redis:addr=127.0.0.1:1,key=k,unavailable=never":  "it is open or closed",
		"redis:addr=127.0.0.1:1,key=k,deadline=soon":      "it is a time",
	} {
		_, err := router.Compile([]router.Rule{{Table: "route", Kind: router.Run, Action: action, Where: "app.ini:7"}}, router.Core().With(Menu()), slog.Default())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Compile(%s) = %v, want ...%s", action, err, want)
		}
	}
}

func FuzzAnswers(f *testing.F) {
	for _, seed := range []string{"VALUE k 0 3\r\nabc\r\nEND\r\n", "END\r\n", "$3\r\nabc\r\n", "$-1\r\n", "-ERR\r\n"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, answer string) {
		for _, p := range []protocol{memcached{}, redis{}} {
			here, there := net.Pipe()
			go func() {
				io.Copy(io.Discard, there)
			}()
			go func() {
				io.WriteString(there, answer)
				there.Close()
			}()
			c := &conn{Conn: here, r: bufio.NewReader(here)}
			size, err := p.get(c, "k")
			if err == nil && size < -1 {
				t.Errorf("%q is an item of %d bytes", answer, size)
			}
			here.Close()
		}
	})
}

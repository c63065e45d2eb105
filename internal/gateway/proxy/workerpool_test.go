package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// worker is a process of an application as the gateway sees it: it listens on a unix socket, and answers with its name.
type worker struct {
	ready   atomic.Bool
	entered chan string   // the paths of requests that wait in it
	leave   chan struct{} // lets one of them go on
	server  *http.Server
}

func enlist(t *testing.T, path, name string) *worker {
	t.Helper()
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	w := &worker{entered: make(chan string, 100), leave: make(chan struct{})}
	w.server = &http.Server{Handler: http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/ready" && !w.ready.Load():
			rw.WriteHeader(http.StatusServiceUnavailable)
			return
		case strings.HasPrefix(r.URL.Path, "/wait"):
			w.entered <- r.URL.Path
			<-w.leave
		case !w.ready.Load():
			t.Errorf("%s gets %s before it is ready", name, r.URL.Path)
		}
		io.WriteString(rw, name)
	})}
	go w.server.Serve(l) //nolint:errcheck // Close ends it
	t.Cleanup(func() { w.server.Close() })
	return w
}

// managedSite returns a router that forwards every request to a managed application whose first worker is at addr.
func managedSite(t *testing.T, addr string, app ManagedApp) (*router.Router, *Proxy) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	p := New(Config{ConnectTimeout: 20 * time.Second, Timeout: 20 * time.Second}, spool.New(0), log.Warn)
	t.Cleanup(p.Close)
	group, err := p.ParseGroup("http:" + addr)
	if err != nil {
		t.Fatal(err)
	}
	return gatewaytest.NewRouter(t, router.Menu{Handler: p.Manage(group, app)}, router.Config{}, log), p
}

// crewOf is a gateway before an application with processes at a and b below dir, which are looked after until the test ends.
func crewOf(t *testing.T, dir, ready string) (*Proxy, func(method, path string) string) {
	t.Helper()
	site, p := managedSite(t, dir+"/a", ManagedApp{More: []string{dir + "/b"}, Ready: ready})
	front := httptest.NewServer(site)
	t.Cleanup(front.Close)
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- p.RunReadinessChecks(ctx, func() {}) }()
	t.Cleanup(func() { stop(); <-done })
	return p, func(method, path string) string {
		req, _ := http.NewRequest(method, front.URL+path, nil)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return fmt.Sprint(res.StatusCode, " ", strings.TrimSpace(string(body)))
	}
}

// Requests wait until a process is ready, and go to one that is. Who dies with a request leaves it to another one, if it may
// be asked for again, and the next process on its socket has to be ready anew.
func TestRequestsWaitForAProcess(t *testing.T) {
	dir := t.TempDir()
	p, send := crewOf(t, dir, "/ready")
	early := make(chan string)
	go func() { early <- send("GET", "/") }()
	a := enlist(t, dir+"/a", "a")
	a.ready.Store(true)
	if got := <-early; got != "200 a" {
		t.Fatalf("a request that came before any process is answered %q, want 200 a", got)
	}
	b := enlist(t, dir+"/b", "b")
	if got := send("GET", "/"); got != "200 a" {
		t.Errorf("while b is not ready the answer is %q", got)
	}
	if !p.Ready(dir+"/a") || p.Ready(dir+"/b") || p.Ready(dir+"/c") {
		t.Error("of a, b and c not a alone is said to be ready")
	}
	b.ready.Store(true)
	for until := time.Now().Add(20 * time.Second); send("GET", "/") != "200 b"; {
		if time.Now().After(until) {
			t.Fatal("b is ready and gets nothing")
		}
	}
	workers, names := []*worker{a, b}, []string{"a", "b"}
	for method, again := range map[string]bool{"GET": true, "POST": false} {
		answer := make(chan string, 1)
		go func() { answer <- send(method, "/wait") }()
		dead, other := 0, 1
		select {
		case <-a.entered:
		case <-b.entered:
			dead, other = 1, 0
		}
		workers[dead].server.Close()
		want := "502 Bad Gateway" // it may have been carried out
		if again {
			<-workers[other].entered
			workers[other].leave <- struct{}{}
			want = "200 " + names[other]
		}
		if got := <-answer; got != want {
			t.Errorf("a %s whose process died is answered %q, want %q", method, got, want)
		}
		close(workers[dead].leave)
		next := enlist(t, dir+"/"+names[dead], names[dead])
		for range 20 {
			if got := send("GET", "/"); got != "200 "+names[other] {
				t.Errorf("while another process starts again the answer is %q", got)
			}
		}
		next.ready.Store(true)
		workers[dead] = next
		a, b = workers[0], workers[1]
	}
}

// A process is exchanged when its last request has its answer, and meanwhile the other one gets the new ones.
func TestExchange(t *testing.T) {
	dir := t.TempDir()
	p, send := crewOf(t, dir, "")
	a, b := enlist(t, dir+"/a", "a"), enlist(t, dir+"/b", "b")
	a.ready.Store(true)
	b.ready.Store(true)
	for seen := map[string]bool{}; !seen["200 a"] || !seen["200 b"]; seen[send("GET", "/")] = true {
	}
	held := make(chan string, 2)
	for range 2 { // the one with less to do gets the second
		go func() { held <- send("GET", "/wait") }()
	}
	<-a.entered
	<-b.entered
	swapped, done := make(chan struct{}), make(chan error)
	go func() {
		done <- p.ReplaceWorker(t.Context(), filepath.Join(dir, "a"), 10*time.Second, func() {
			a.server.Close()
			next := enlist(t, dir+"/a", "next")
			next.ready.Store(true)
			close(swapped)
		})
	}()
	var wg sync.WaitGroup
	for !p.leaves(dir + "/a") {
		time.Sleep(time.Millisecond) // until the exchange has begun
	}
	for range 10 {
		wg.Go(func() {
			if got := send("GET", "/"); got != "200 b" {
				t.Errorf("while a is about to go the answer is %q, want 200 b", got)
			}
		})
	}
	wg.Wait()
	select {
	case <-swapped:
		t.Fatal("a was exchanged before its request had its answer")
	default:
	}
	a.leave <- struct{}{}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	b.leave <- struct{}{}
	for range 2 {
		if got := <-held; got != "200 a" && got != "200 b" {
			t.Errorf("a request that ran during the exchange is answered %q", got)
		}
	}
	for until := time.Now().Add(20 * time.Second); send("GET", "/") != "200 next"; {
		if time.Now().After(until) {
			t.Fatal("the new process gets nothing")
		}
	}
}

// breaking is a ResponseWriter that takes nothing.
type breaking struct{ http.ResponseWriter }

func (breaking) Write([]byte) (int, error) { panic(http.ErrAbortHandler) }

// A process whose answer breaks off has one request less to do.
func TestLeavingInTheMiddle(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "body") }))
	defer server.Close()
	site, p := managedSite(t, server.Listener.Addr().String(), ManagedApp{})
	m := p.crews[0].members[0]
	m.up = true
	func() {
		defer func() {
			if recover() == nil {
				t.Error("the answer does not break off")
			}
		}()
		site.ServeHTTP(breaking{httptest.NewRecorder()}, httptest.NewRequest("GET", "/", nil))
	}()
	if m.running != 0 {
		t.Errorf("%d requests are counted afterwards", m.running)
	}
}

func (p *Proxy) leaves(addr string) bool {
	c := p.crews[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		if m.addr == addr {
			return m.leaving
		}
	}
	return false
}

// Kept connections of one server are never those of another.
func TestPoolNamesDiffer(t *testing.T) {
	if a, b := poolName("/run/app-a.b"), poolName("/run/app-a-b"); a == b {
		t.Errorf("two sockets share the connections of %s", a)
	}
}

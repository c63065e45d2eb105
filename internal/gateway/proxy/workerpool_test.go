package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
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

// fakeWorker simulates a worker process: it listens on a Unix socket and responds with its name.
type fakeWorker struct {
	ready   atomic.Bool
	entered chan string   // receives the path of each request that blocks
	unblock chan struct{} // unblocks one such request
	server  *http.Server
}

func startFakeWorker(t *testing.T, path, name string) *fakeWorker {
	t.Helper()
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}

	w := &fakeWorker{entered: make(chan string, 100), unblock: make(chan struct{})}
	w.server = &http.Server{Handler: http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/ready" && !w.ready.Load():
			rw.WriteHeader(http.StatusServiceUnavailable)
			return
		case strings.HasPrefix(r.URL.Path, "/wait"):
			w.entered <- r.URL.Path
			<-w.unblock
		case !w.ready.Load():
			t.Errorf("worker %s received %s before it was ready", name, r.URL.Path)
		}
		io.WriteString(rw, name)
	})}

	go w.server.Serve(l) // returns on Close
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
	return gatewaytest.NewRouter(t, router.Registry{Handler: p.Manage(group, app)}, router.Config{}, log), p
}

// startPool serves an application with workers at dir/a and dir/b, and runs readiness checks until the test ends. It
// returns the proxy and a function that sends a request and returns "STATUS BODY".
func startPool(t *testing.T, dir, ready string) (*Proxy, func(method, path string) string) {
	t.Helper()
	site, p := managedSite(t, dir+"/a", ManagedApp{ExtraAddrs: []string{dir + "/b"}, ReadyPath: ready})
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

// Requests wait for a ready worker and go only to ready workers. If a worker dies, an idempotent request is retried on
// another one, and the restarted worker must pass the readiness check again.
func TestWorkerPoolWaitsForReadyWorker(t *testing.T) {
	dir := t.TempDir()
	p, send := startPool(t, dir, "/ready")
	early := make(chan string)
	go func() { early <- send("GET", "/") }()
	a := startFakeWorker(t, dir+"/a", "a")
	a.ready.Store(true)

	if got := <-early; got != "200 a" {
		t.Fatalf("request sent before any worker started: got %q, want 200 a", got)
	}
	b := startFakeWorker(t, dir+"/b", "b")
	if got := send("GET", "/"); got != "200 a" {
		t.Errorf("got %q while b is not ready, want 200 a", got)
	}
	if !p.Ready(dir+"/a") || p.Ready(dir+"/b") || p.Ready(dir+"/c") {
		t.Error("Ready must be true for a and false for b and c")
	}

	b.ready.Store(true)
	for until := time.Now().Add(20 * time.Second); send("GET", "/") != "200 b"; {
		if time.Now().After(until) {
			t.Fatal("worker b is ready but receives no requests")
		}
	}

	workers, names := []*fakeWorker{a, b}, []string{"a", "b"}
	for method, again := range map[string]bool{"GET": true, "POST": false} {
		response := make(chan string, 1)
		go func() { response <- send(method, "/wait") }()
		dead, other := 0, 1
		select {
		case <-a.entered:
		case <-b.entered:
			dead, other = 1, 0
		}

		workers[dead].server.Close()
		want := "502 Bad Gateway" // not retried, because it may have been processed
		if again {
			<-workers[other].entered
			workers[other].unblock <- struct{}{}
			want = "200 " + names[other]
		}

		if got := <-response; got != want {
			t.Errorf("%s request whose worker died: got %q, want %q", method, got, want)
		}
		close(workers[dead].unblock)
		next := startFakeWorker(t, dir+"/"+names[dead], names[dead])

		for range 20 {
			if got := send("GET", "/"); got != "200 "+names[other] {
				t.Errorf("got %q while the other worker restarts", got)
			}
		}
		next.ready.Store(true)
		workers[dead] = next
		a, b = workers[0], workers[1]
	}
}

// A worker is restarted only after its last request has finished. Meanwhile the other worker gets all new requests.
func TestReplaceWorkerDrainsFirst(t *testing.T) {
	dir := t.TempDir()
	p, send := startPool(t, dir, "")
	a, b := startFakeWorker(t, dir+"/a", "a"), startFakeWorker(t, dir+"/b", "b")
	a.ready.Store(true)
	b.ready.Store(true)
	for seen := map[string]bool{}; !seen["200 a"] || !seen["200 b"]; seen[send("GET", "/")] = true {
	}
	held := make(chan string, 2)
	for range 2 { // least-loaded balancing gives each worker one request
		go func() { held <- send("GET", "/wait") }()
	}

	<-a.entered
	<-b.entered
	swapped, done := make(chan struct{}), make(chan error)
	go func() {
		done <- p.ReplaceWorker(t.Context(), filepath.Join(dir, "a"), 10*time.Second, func() {
			a.server.Close()
			next := startFakeWorker(t, dir+"/a", "next")
			next.ready.Store(true)
			close(swapped)
		})
	}()

	var wg sync.WaitGroup
	for !p.isDraining(dir + "/a") {
		time.Sleep(time.Millisecond) // wait for draining to start
	}

	for range 10 {
		wg.Go(func() {
			if got := send("GET", "/"); got != "200 b" {
				t.Errorf("got %q while a is draining, want 200 b", got)
			}
		})
	}

	wg.Wait()
	select {
	case <-swapped:
		t.Fatal("worker a was restarted before its request finished")
	default:
	}

	a.unblock <- struct{}{}
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	b.unblock <- struct{}{}
	for range 2 {
		if got := <-held; got != "200 a" && got != "200 b" {
			t.Errorf("request in flight during the restart: got %q", got)
		}
	}

	for until := time.Now().Add(20 * time.Second); send("GET", "/") != "200 next"; {
		if time.Now().After(until) {
			t.Fatal("the restarted worker receives no requests")
		}
	}
}

// abortingWriter is a ResponseWriter that aborts the handler on the first write.
type abortingWriter struct{ http.ResponseWriter }

func (abortingWriter) Write([]byte) (int, error) { panic(http.ErrAbortHandler) }

// An aborted response still decrements the worker's count of in-flight requests.
func TestAbortedResponseReleasesWorker(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "body") }))
	defer server.Close()
	site, p := managedSite(t, server.Listener.Addr().String(), ManagedApp{})
	w := p.pools[0].workers[0]
	w.ready = true

	func() {
		defer func() {
			if recover() == nil {
				t.Error("the response was not aborted")
			}
		}()
		site.ServeHTTP(abortingWriter{httptest.NewRecorder()}, httptest.NewRequest("GET", "/", nil))
	}()

	if w.inFlight != 0 {
		t.Errorf("%d requests still counted as in flight, want 0", w.inFlight)
	}
}

func (p *Proxy) isDraining(addr string) bool {
	c := p.pools[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range c.workers {
		if w.addr == addr {
			return w.draining
		}
	}
	return false
}

// Different Unix sockets never share pooled connections.
func TestPoolKeysDifferPerSocket(t *testing.T) {
	if a, b := poolKey("/run/app-a.b"), poolKey("/run/app-a-b"); a == b {
		t.Errorf("two sockets have the same pool key %s", a)
	}
}

// An idle node must not report a restarted worker as starting until its next request.
func TestRestartedWorkerBecomesReadyWithoutRequests(t *testing.T) {
	dir := t.TempDir()
	p, _ := startPool(t, dir, "/ready")

	for _, run := range []string{"first", "second"} {
		// Both sockets exist at once, so their inodes differ.
		w := startFakeWorker(t, dir+"/next", run)
		if err := os.Rename(dir+"/next", dir+"/a"); err != nil {
			t.Fatal(err)
		}
		if p.Ready(dir + "/a") {
			t.Fatalf("the %s process is ready before its check has passed", run)
		}

		w.ready.Store(true)
		for until := time.Now().Add(20 * time.Second); !p.Ready(dir + "/a"); time.Sleep(time.Millisecond) {
			if time.Now().After(until) {
				t.Fatalf("the %s process does not become ready", run)
			}
		}
	}
}

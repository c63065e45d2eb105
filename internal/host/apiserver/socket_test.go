package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
)

// serve serves n in a new directory for the duration of the test.
func serve(t *testing.T, n *fakeNode) (dir string, stop func() error) {
	t.Helper()
	dir = t.TempDir()
	return dir, serveIn(t, dir, n)
}

func serveIn(t *testing.T, dir string, n *fakeNode) (stop func() error) {
	t.Helper()
	l, err := Listen(dir)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Serve(ctx, l, n.routes()) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("Serve = %v, want nil", err)
		}
	})
	return stop
}

func kindOf(err error) api.ErrorKind {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e.Kind
	}
	return ""
}

// A client that connects between ExportListener and ResumeListener waits and is then served.
func TestSocketSurvivesUpgradeHandoff(t *testing.T) {
	dir := t.TempDir()
	l, err := Listen(dir)
	if err != nil {
		t.Fatal(err)
	}

	kept, err := ExportListener(l)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}

	waiting, err := net.Dial("unix", filepath.Join(dir, api.SocketName))
	if err != nil {
		t.Fatalf("connect during the handoff: %v", err)
	}
	defer waiting.Close()

	if _, err := waiting.Write([]byte("GET /v1/status HTTP/1.0\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	next, err := ResumeListener(dir, kept)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Serve(ctx, next, new(fakeNode).routes()) }()
	if response, err := io.ReadAll(waiting); err != nil || !strings.Contains(string(response), "200 OK") {
		t.Errorf("a request sent during the handoff got %q, %v", response, err)
	}

	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, api.SocketName)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the socket still exists after shutdown: %v", err)
	}

	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ResumeListener(dir, null); err == nil {
		t.Error("ResumeListener accepted a file that is not a socket")
	}
}

func TestClientRoundTripsRequests(t *testing.T) {
	n := &fakeNode{}
	dir, _ := serve(t, n)
	c := api.NewClient(dir)
	ctx := t.Context()
	if s, err := c.Status(ctx); err != nil || s.Node != "n1" || s.Uptime != 90*time.Second {
		t.Errorf("Status() = %+v, %v", s, err)
	}
	if _, err := c.Drain(ctx, true, api.DrainOptions{}); err != nil {
		t.Errorf("Drain(true): %v", err)
	}
	if s, err := c.Status(ctx); err != nil || !s.Draining {
		t.Errorf("Status() after a drain = %+v, %v", s, err)
	}
	if _, err := c.Drain(ctx, false, api.DrainOptions{}); err != nil {
		t.Errorf("Drain(false): %v", err)
	}
	if s, err := c.Status(ctx); err != nil || s.Draining {
		t.Errorf("Status() after canceling the drain = %+v, %v", s, err)
	}
	if u, err := c.Upgrade(ctx, api.UpgradeRequest{Binary: "/new"}); err != nil || !reflect.DeepEqual(u, api.UpgradeAccepted{Node: "n1", From: "1", To: "2", Binary: "/new"}) {
		t.Errorf("Upgrade() = %+v, %v", u, err)
	}
	if a, err := c.TestAuth(ctx, api.AuthTestRequest{Route: "/", User: "u", Password: []byte("right\xff")}); err != nil || !a.Allowed {
		t.Errorf("AuthTest() = %+v, %v; the password was altered in transit", a, err)
	}
	if _, err := c.TestAuth(ctx, api.AuthTestRequest{Route: "/", User: "\xff"}); kindOf(err) != api.BadRequest {
		t.Errorf("AuthTest() with a non-UTF-8 user = %v, want a bad request", err)
	}
	if err := c.RaiseAlarm(ctx, "ops", "disk full"); err != nil {
		t.Errorf("RaiseAlarm() = %v", err)
	}
	if err := c.RaiseAlarm(ctx, "ops", "\xff"); kindOf(err) != api.BadRequest {
		t.Errorf("RaiseAlarm() with non-UTF-8 text = %v, want a bad request", err)
	}
	if good, bad := c.TestAlarm(ctx, "ops"), c.TestAlarm(ctx, "a/b"); good != nil || kindOf(bad) != api.Failed {
		t.Errorf("TestAlarm() = %v for a working alarm and %v for a failing one", good, bad)
	}
	if _, err := c.Upgrade(ctx, api.UpgradeRequest{Binary: "/not/ours"}); kindOf(err) != api.Conflict {
		t.Errorf("Upgrade() with an invalid binary = %v, want a conflict", err)
	}

	var requested string
	n.stepDown = func(_ context.Context, legion string) error {
		requested = legion
		return &api.Error{Kind: api.Conflict, Message: "not lord"}
	}

	const name = "a/b c?d%"
	if _, err := c.StepDown(ctx, name, "n&2"); kindOf(err) != api.Conflict || requested != name+"n&2" {
		t.Errorf("StepDown with a successor = %v, and the node received %q", err, requested)
	}
	if _, err := c.ClearLegion(ctx, name); kindOf(err) != api.Conflict || requested != "clear "+name {
		t.Errorf("ClearLegion(%q) = %v, and the node received %q", name, err, requested)
	}
	if _, err := c.StepDown(ctx, name, ""); kindOf(err) != api.Conflict || err.Error() != "not lord" || requested != name {
		t.Errorf("StepDown(%q) = %v, and the node received %q", name, err, requested)
	}

	amount := int64(-9223372036854775808)
	want := api.CacheRequest{Verb: "inc", Cache: "c", Key: "ключ\x00\n", Amount: &amount, Expires: time.Second, Local: true}
	n.cache = func(_ context.Context, r api.CacheRequest) (api.CacheResponse, error) {
		if r.Verb != want.Verb || r.Cache != want.Cache || r.Key != want.Key || *r.Amount != amount || r.Expires != want.Expires || !r.Local {
			t.Errorf("the node received %+v, want %+v", r, want)
		}
		return api.CacheResponse{Found: true, Value: []byte("\x00\xff"), Number: r.Amount}, nil
	}

	if a, err := c.Cache(ctx, want); err != nil || !a.Found || *a.Number != amount || string(a.Value) != "\x00\xff" {
		t.Errorf("Cache(%+v) = %+v, %v", want, a, err)
	}
	if _, err := c.Cache(ctx, api.CacheRequest{Verb: "get", Key: "\xff"}); kindOf(err) != api.BadRequest {
		t.Errorf("Cache with a non-UTF-8 key = %v, want %s", err, api.BadRequest)
	}
}

func TestServeHandlesConcurrentClients(t *testing.T) {
	n := &fakeNode{}
	dir, _ := serve(t, n)
	const clients, each = 16, 50
	var wg sync.WaitGroup
	var mu sync.Mutex
	seen := map[int64]bool{}

	for range clients {
		wg.Go(func() {
			c := api.NewClient(dir)
			for range each {
				a, err := c.Cache(t.Context(), api.CacheRequest{Verb: "inc", Key: "a"})
				if err != nil {
					t.Errorf("Cache: %v", err)
					return
				}
				mu.Lock()
				seen[*a.Number] = true
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	if len(seen) != clients*each {
		t.Errorf("got %d distinct numbers, want %d", len(seen), clients*each)
	}
}

func TestListenSupportsLongDirectoryPath(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("d", 100), strings.Repeat("e", 100))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}

	stop := serveIn(t, dir, &fakeNode{})
	if _, err := api.NewClient(dir).Status(t.Context()); err != nil {
		t.Errorf("Status of a node in a directory of %d characters: %v", len(dir), err)
	}
	if err := stop(); err != nil {
		t.Errorf("Serve = %v", err)
	}
	if _, err := os.Lstat(filepath.Join(dir, api.SocketName)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the socket after shutdown: %v, want it gone", err)
	}
}

func TestStaleSocketIsReplaced(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, api.SocketName)
	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}

	stale.SetUnlinkOnClose(false) // as after kill -9
	stale.Close()
	if _, err := api.NewClient(dir).Status(t.Context()); kindOf(err) != api.Unreachable || !strings.Contains(err.Error(), "no node is running") {
		t.Errorf("Status of a killed node = %v, want %s", err, api.Unreachable)
	}

	serveIn(t, dir, &fakeNode{})
	if _, err := api.NewClient(dir).Status(t.Context()); err != nil {
		t.Errorf("Status after the restart: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket is %v, %v, want 0600", info.Mode(), err)
	}
}

func TestClientReportsMissingNodeAsUnreachable(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, dir := range []string{filepath.Join(t.TempDir(), "nothing"), t.TempDir(), file} {
		_, err := api.NewClient(dir).Status(t.Context())
		if kindOf(err) != api.Unreachable || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "--data") {
			t.Errorf("Status with data in %s = %v, want %s that names it", dir, err, api.Unreachable)
		}
	}

	if _, err := Listen(file); err == nil {
		t.Error("Listen in a file succeeded")
	}
}

func TestIsAuthorizedUID(t *testing.T) {
	for _, tt := range []struct {
		peer uint32
		own  int
		want bool
	}{{0, 0, true}, {0, 1000, true}, {1000, 1000, true}, {1001, 1000, false}, {1000, 0, false}, {1<<32 - 2, 1000, false}} {
		if got := isAuthorizedUID(tt.peer, tt.own); got != tt.want {
			t.Errorf("mayAsk(%d, %d) = %v, want %v", tt.peer, tt.own, got, tt.want)
		}
	}
}

// getStatusAsUser requests the status from a thread that runs as uid. The thread exits afterwards.
func getStatusAsUser(uid int, path string) (response string, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so that the runtime discards the thread
		if _, _, e := syscall.RawSyscall(syscall.SYS_SETRESUID, uintptr(uid), uintptr(uid), uintptr(uid)); e != 0 {
			err = fmt.Errorf("become user %d: %w", uid, e)
			return
		}
		response, err = getStatusRaw(path)
	}()
	<-done
	return response, err
}

// getStatusRaw requests the status with raw system calls, because net.Dial may switch to another thread.
func getStatusRaw(path string) (string, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)

	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: path}); err != nil {
		return "", err
	}

	// An unauthorized client is disconnected, possibly before this write.
	_ = unix.Sendto(fd, []byte("GET /v1/status HTTP/1.0\r\n\r\n"), unix.MSG_NOSIGNAL, nil)
	b := make([]byte, 64)
	n, err := unix.Read(fd, b)
	if errors.Is(err, unix.ECONNRESET) {
		return "", nil
	}
	return string(b[:max(n, 0)]), err
}

func TestServeWaitsForRequests(t *testing.T) {
	started, finished := make(chan struct{}), false
	n := &fakeNode{cache: func(ctx context.Context, _ api.CacheRequest) (api.CacheResponse, error) {
		close(started)
		<-ctx.Done() // shutdown cancels a request that takes too long
		finished = true
		return api.CacheResponse{}, ctx.Err()
	}}

	dir, stop := serve(t, n)
	result := make(chan error, 1)
	go func() {
		_, err := api.NewClient(dir).Cache(context.WithoutCancel(t.Context()), api.CacheRequest{Verb: "get", Key: "a"})
		result <- err
	}()

	<-started
	if err := stop(); err != nil {
		t.Errorf("Serve = %v, want nil", err)
	}
	if !finished {
		t.Error("Serve returned before the in-flight request finished")
	}
	if err := <-result; kindOf(err) != api.NoQuorum || !strings.Contains(err.Error(), "stopping") {
		t.Errorf("request canceled by shutdown = %v, want %s", err, api.NoQuorum)
	}
}

func TestServeReturnsListenerError(t *testing.T) {
	l, err := Listen(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	if err := Serve(t.Context(), l, new(fakeNode).routes()); err == nil || !strings.Contains(err.Error(), "admin API") {
		t.Errorf("Serve on a closed listener = %v, want an error", err)
	}
}

func TestClientReportsCanceledContextAsUnreachable(t *testing.T) {
	dir, _ := serve(t, &fakeNode{cache: func(ctx context.Context, _ api.CacheRequest) (api.CacheResponse, error) {
		<-ctx.Done()
		return api.CacheResponse{}, ctx.Err()
	}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := api.NewClient(dir).Cache(ctx, api.CacheRequest{Verb: "get", Key: "a"}); kindOf(err) != api.Unreachable {
		t.Errorf("Cache with a canceled context = %v, want %s", err, api.Unreachable)
	}
}

// The client returns an error of the right kind for every malformed response.
func TestClientHandlesMalformedResponses(t *testing.T) {
	for name, tt := range map[string]struct {
		response string
		want     api.ErrorKind
	}{
		"closes at once":        {"", api.Unreachable},
		"not HTTP":              {"hello\r\n\r\n", api.Unreachable},
		"truncated":             {"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{", api.Unreachable},
		"no JSON":               {"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", api.Failed},
		"error without JSON":    {"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 2\r\n\r\nno", api.Failed},
		"error without kind":    {"HTTP/1.1 503 No\r\nContent-Length: 2\r\n\r\n{}", api.Failed},
		"error of another kind": {"HTTP/1.1 500 No\r\nContent-Length: 30\r\n\r\n" + `{"kind":"moved","error":"abc"}`, "moved"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			l, err := Listen(dir)
			if err != nil {
				t.Fatal(err)
			}

			var wg sync.WaitGroup
			wg.Go(func() {
				c, err := l.Accept()
				if err != nil {
					return
				}
				defer c.Close()

				if tt.response != "" { // otherwise close without reading the request
					_, _ = c.Read(make([]byte, 1024))
				}
				_, _ = c.Write([]byte(tt.response))
			})

			if _, err := api.NewClient(dir).Status(t.Context()); kindOf(err) != tt.want {
				t.Errorf("Status = %v of kind %q, want %q", err, kindOf(err), tt.want)
			}
			l.Close()
			wg.Wait()
		})
	}
}

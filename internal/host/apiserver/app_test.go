package apiserver

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestListenAppReplacesOnlyStaleSocket(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("long", 30))
	path := filepath.Join(dir, "app.sock")
	l, err := ListenApp(path)
	if err != nil {
		t.Fatal(err)
	}

	before, _ := os.Stat(dir)
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o660 || before.Mode().Perm() != 0o755 {
		t.Errorf("socket %v in directory %v, error %v; want modes 0660 and 0755", info.Mode(), before.Mode(), err)
	}

	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, taken := range []string{path, file} {
		if _, err := ListenApp(taken); err == nil || !strings.Contains(err.Error(), taken+" is in use") {
			t.Errorf("ListenApp(%s) = %v, want an error that it is in use", taken, err)
		}
	}

	l.Close()
	if l, err = ListenApp(path); err != nil {
		t.Fatalf("ListenApp after a restart: %v", err)
	}
	l.Close()
	if after, _ := os.Stat(dir); !os.SameFile(before, after) {
		t.Error("the directory was replaced, so a container that has mounted it would not see the new socket")
	}
}

func TestSetGroup(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.sock")
	l, err := ListenApp(path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if err := SetGroup(path, "no-such-group"); err == nil || !strings.Contains(err.Error(), "groupadd --system no-such-group") {
		t.Errorf("SetGroup = %v, want advice to create the group", err)
	}
	gid := os.Getgid()
	if testenv.CanChown(t) {
		gid = 1 // daemon or bin
	}

	group, err := user.LookupGroupId(strconv.Itoa(gid))
	if err == nil {
		err = SetGroup(path, group.Name)
	}
	if info, _ := os.Stat(path); err != nil || int(info.Sys().(*syscall.Stat_t).Gid) != gid {
		t.Errorf("SetGroup = %v, want the group %d", err, gid)
	}
}

// Requests whose body never arrives neither keep out a new request nor delay a reload.
func TestSlowAppClientsBlockNeitherRequestsNorShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, header = 8, "POST /renew HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\n\r\n"
		l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
		routes := []host.Route{{Pattern: "POST /renew", Scope: host.ScopeApp, Handle: host.WithBody(func(*host.Request, struct{}) (any, error) { return nil, nil })}}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- ServeApp(ctx, l, routes, limit, slog.New(slog.DiscardHandler)) }()
		for range 2 * limit {
			io.WriteString(l.dial(), header)
			synctest.Wait()
		}

		if got := exchange(l.dial(), header+"{}").StatusCode; got != http.StatusOK {
			t.Errorf("status %d at the connection limit, want 200", got)
		}

		// net/http pauses for 500 ms before it closes a connection with unread input.
		oversized := l.dial()
		go io.WriteString(oversized, "GET /"+strings.Repeat("x", 2*maxHeaderBytes))
		go io.Copy(io.Discard, oversized)
		synctest.Wait()
		defer time.Sleep(time.Second)

		start := time.Now()
		stop()
		if err := <-done; err != nil || time.Since(start) > 100*time.Millisecond {
			t.Errorf("ServeApp = %v after %v, want nil within 100ms", err, time.Since(start))
		}
	})
}

package hooks

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Each wait_for handler succeeds for an argument that meets its condition, and times out for one that does not.
func TestWaitActionsSucceedOrTimeOut(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()

	unix, err := net.Listen("unix", filepath.Join(dir, "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close()

	for _, tt := range []struct{ do, present, absent string }{
		{"wait_for_fs", dir, dir + "/none"},
		{"wait_for_file", file, dir},
		{"wait_for_dir", dir, file},
		{"wait_for_mountpoint", "/proc", "/proc/self"},
		{"wait_for_socket", tcp.Addr().String(), file},
		{"wait_for_socket", unix.Addr().String(), dir + "/none"},
		{"wait_for_interface", "lo", "none"},
	} {
		d := Runner{WaitTimeout: time.Nanosecond}
		if err := d.Run(t.Context(), []Step{{Handler: tt.do, Args: tt.present}}); err != nil {
			t.Errorf("%s:%s: %v", tt.do, tt.present, err)
		}
		if err := d.Run(t.Context(), []Step{{Handler: tt.do, Args: tt.absent}}); err == nil || !strings.Contains(err.Error(), "timed out after 1ns") {
			t.Errorf("%s:%s: %v, want a timeout", tt.do, tt.absent, err)
		}
	}
}

// spinningfifo writes as soon as the FIFO has a reader, and gives up after a minute without one.
func TestSpinningFIFOWaitsForReader(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		start, steps := time.Now(), []Step{{Handler: "spinningfifo", Args: path + " hello you"}}
		if err := (Runner{}).Run(t.Context(), steps); err == nil || time.Since(start) != time.Minute {
			t.Errorf("without a reader: %v after %v", err, time.Since(start))
		}

		done := make(chan error)
		go func() { done <- Runner{}.Run(t.Context(), steps) }()
		time.Sleep(10 * time.Second)
		reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer reader.Close()

		if err := <-done; err != nil {
			t.Error(err)
		}
		text := make([]byte, 20)
		if n, err := syscall.Read(int(reader.Fd()), text); err != nil || string(text[:n]) != "hello you" {
			t.Errorf("the reader got %q, %v", text[:max(n, 0)], err)
		}
	})
}

// A FIFO reader that never reads must not block the hook, because an exit hook would then block shutdown.
func TestWriteToFullFIFOTimesOut(t *testing.T) {
	path := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()

	done := make(chan error, 1)
	go func() {
		done <- Runner{}.Run(t.Context(), []Step{{Handler: "writefifo", Args: path + " " + strings.Repeat("x", 100_000)}})
	}()

	select {
	case err := <-done:
		if err == nil {
			t.Error("write beyond the FIFO's capacity succeeded")
		}
	case <-time.After(time.Minute):
		t.Fatal("hook is still blocked on the full FIFO")
	}
}

// An http hook fails if the server returns an error status or never responds.
func TestHTTPActionFailsOnErrorStatusAndTimeout(t *testing.T) {
	requests := make(chan string, 3)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r.Method + " " + r.URL.String()
		switch r.URL.Path {
		case "/no":
			w.WriteHeader(http.StatusServiceUnavailable)
		case "/never":
			<-r.Context().Done()
		}
	}))
	defer server.Close()

	do := func(d Runner, path string) string {
		s := Step{Handler: "http", Args: strings.TrimPrefix(server.URL, "http:") + path}
		if err := s.Check(); err != nil {
			return err.Error()
		}
		if err := d.Run(t.Context(), []Step{s}); err != nil {
			return err.Error()
		}
		return ""
	}

	if err := do(Runner{}, "/yes?a=b"); err != "" {
		t.Error(err)
	}
	if err := do(Runner{}, "/no"); !strings.HasSuffix(err, ": 503 Service Unavailable") {
		t.Errorf("/no: %q", err)
	}
	if err := do(Runner{Timeout: 50 * time.Millisecond}, "/never"); !strings.Contains(err, context.DeadlineExceeded.Error()) {
		t.Errorf("/never: %q", err)
	}
	if first, second := <-requests, <-requests; first != "GET /yes?a=b" || second != "GET /no" {
		t.Errorf("server got requests %q and %q", first, second)
	}
}

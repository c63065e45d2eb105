//go:build integration

package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// listenNotifySocket creates a socket that stands in for systemd's NOTIFY_SOCKET.
func listenNotifySocket(t *testing.T) (conn *net.UnixConn, path string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "sd") // t.TempDir may be too long for a socket path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	path = filepath.Join(dir, "notify")
	conn, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	if err := conn.SetReadDeadline(time.Now().Add(2 * processTimeout)); err != nil {
		t.Fatal(err)
	}
	return conn, path
}

// waitForNotification reads datagrams until one matches want.
func waitForNotification(t *testing.T, conn *net.UnixConn, want string) {
	t.Helper()
	re := regexp.MustCompile(`(?m)` + want)
	var all []string
	for b := make([]byte, 4096); ; {
		n, err := conn.Read(b)
		if err != nil {
			t.Fatalf("the service manager never received %q, only %q: %v", want, all, err)
		}
		if all = append(all, string(b[:n])); re.Match(b[:n]) {
			return
		}
	}
}

// Under a service manager, the node reports its state, serves on an inherited socket and keeps it across reloads.
func TestNodeNotifiesServiceManager(t *testing.T) {
	conn, path := listenNotifySocket(t)
	dir := t.TempDir()
	file := filepath.Join(dir, "node.ini")
	ini := "[cohort]\nnode = one\ndata = data\nhttp-socket = fd:web\nlegion = l 10 bf-cbc:abc\nlegion-timing = l stop-grace=90s\nexec-as-user-atexit = sleep 1.5\nroute-run = return:200\n"

	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write(ini)
	web, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer web.Close()

	socket, err := web.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	var log bytes.Buffer
	cmd := exec.Command("sh", "-c", "LISTEN_PID=$$ WATCHDOG_PID=$$ exec cohort run node.ini")
	cmd.Dir, cmd.Stderr, cmd.ExtraFiles = dir, &log, []*os.File{socket}
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0", "NOTIFY_SOCKET="+path, "WATCHDOG_USEC=3000000", "LISTEN_FDS=1", "LISTEN_FDNAMES=web")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	ended := false
	defer func() {
		if !ended {
			cmd.Process.Kill() // it may have exited
			cmd.Wait()         // the test has already failed
		}
		if t.Failed() {
			t.Logf("log of the node:\n%s", &log)
		}
	}()

	get := func(when string) {
		t.Helper()
		client := http.Client{Timeout: processTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
		resp, err := client.Get("http://" + web.Addr().String())
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}

		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", when, resp.Status)
		}
	}

	waitForNotification(t, conn, `^READY=1$`)
	get("at first")
	waitForNotification(t, conn, `^WATCHDOG=1\nSTATUS=1 of 1 node up, lord of l$`)

	for _, text := range []string{ini + "legion-scroll = l hello\n", ini + "no-such-option = 1\n"} {
		write(text)
		if err := cmd.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		waitForNotification(t, conn, `^RELOADING=1\nMONOTONIC_USEC=\d+\nWATCHDOG=1$`)
		waitForNotification(t, conn, `^READY=1$`)
		get("after a reload")
		waitForNotification(t, conn, `^WATCHDOG=1\nSTATUS=1 of 1 node up, lord of l$`)
	}

	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	waitForNotification(t, conn, `^STOPPING=1\nEXTEND_TIMEOUT_USEC=1[5-9]\d{7}$`) // the stop-grace and over a minute
	waitForNotification(t, conn, `^WATCHDOG=1\n`)                                 // during the exit hook
	err = cmd.Wait()
	if ended = true; err != nil {
		t.Errorf("the node exited with %v", err)
	}
}

// The watchdog is pinged only after a successful status request.
func TestWatchdogSkipsPingWhenNodeHangs(t *testing.T) {
	conn, path := listenNotifySocket(t)
	s := serviceNotifier{socket: path, watchdog: 3 * time.Millisecond}
	ctx, cancel := context.WithCancel(t.Context())
	calls := 0

	s.runWatchdog(ctx, func(context.Context) (api.Status, error) {
		switch calls++; {
		case calls < 4:
			return api.Status{}, errors.New("no answer")
		case calls == 5:
			cancel()
		}
		return api.Status{Draining: true}, nil
	}, &nodeLogs{Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})

	s.notify("the end")
	waitForNotification(t, conn, `^WATCHDOG=1\nSTATUS=0 of 0 nodes up, draining$`)
	b := make([]byte, 100)
	if n, err := conn.Read(b); err != nil || string(b[:n]) != "the end" {
		t.Errorf("want one ping for the one successful status request; the next datagram is %q, %v", b[:n], err)
	}
}

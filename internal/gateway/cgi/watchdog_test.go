package cgi

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// envScriptDir makes the test binary act as a node that runs the scripts in this directory.
const envScriptDir = "COHORT_TEST_CGI_DIR"

func TestScriptDoesNotOutliveKilledNode(t *testing.T) {
	if dir := os.Getenv(envScriptDir); dir != "" {
		site := newSite(t, Config{Dirs: []Dir{{Path: dir}}})
		gatewaytest.Do(site, "GET", "/finished.sh")
		scriptWatchdog.killAndAwait(t) // the next script replaces it
		gatewaytest.Do(site, "GET", "/finished.sh")
		gatewaytest.Do(site, "GET", "/running.sh")
		return
	}

	dir := gatewaytest.WriteScripts(t, map[string]string{
		"finished.sh": "#!/bin/sh\n[ ! -e first ] || { sleep 100 >/dev/null 2>&1 & echo $! >background; }\n: >first\necho\n",
		"running.sh":  "#!/bin/sh\nsleep 100 &\necho $! >child\necho $$ >script\necho\nhead -c 1000000 /dev/zero\n: >relaying\nwait\n",
	})
	node := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	node.Env = append(os.Environ(), envScriptDir+"="+dir)
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	defer node.Process.Kill()

	await(t, "the node relays the output of the script", func() bool {
		_, err := os.Stat(filepath.Join(dir, "relaying"))
		return err == nil
	})
	script, child, background := openPidfd(t, dir, "script"), openPidfd(t, dir, "child"), openPidfd(t, dir, "background")
	node.Process.Kill()
	node.Wait()

	await(t, "the script and its child exit", func() bool { return hasExited(script) && hasExited(child) })
	if hasExited(background) {
		t.Error("the background process of a finished script was killed")
	}
}

func (w *watchdog) killAndAwait(t *testing.T) {
	fd, err := unix.PidfdOpen(w.process.Pid, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)

	w.process.Kill()
	await(t, "the watchdog exits", func() bool { return hasExited(fd) })
}

// openPidfd opens the process that a file names, and kills it at the end of the test.
func openPidfd(t *testing.T, dir, name string) int {
	t.Helper()
	text, _ := os.ReadFile(filepath.Join(dir, name))
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		t.Fatalf("open the process in %s: %v", name, err)
	}

	t.Cleanup(func() {
		unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
		unix.Close(fd)
	})
	return fd
}

func hasExited(pidfd int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return n > 0
}

func await(t *testing.T, what string, isDone func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !isDone(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

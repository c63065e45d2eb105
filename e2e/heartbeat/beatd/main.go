// Command beatd is the daemon that end-to-end tests run under a legion. It writes heartbeats to a board. KIND selects
// how it resists being stopped.
//
//	beatd BOARD KIND [N]
package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/heartbeat"
)

func main() {
	if len(os.Args) < 3 {
		fail(fmt.Errorf("usage: beatd BOARD KIND [N]; got %q", os.Args))
	}
	board, err := heartbeat.Open(os.Args[1])
	fail(err)
	epoch, err := strconv.ParseUint(os.Getenv("COHORT_EPOCH"), 10, 64)
	fail(err)
	last := ""
	if len(os.Args) > 3 {
		last = os.Args[3]
	}
	every := time.Millisecond
	kind := os.Args[2]
	switch kind {
	case "obey": // exits on SIGTERM
	case "deaf":
		ignore()
	case "away": // leaves an orphan in its own session, with no terminal or open pipe
		fail(fork("+away", nil))
	case "hold": // the same, but the orphan keeps the output pipe open
		fail(fork("+hold", os.Stdout))
	case "crowd":
		n, err := strconv.Atoi(last)
		fail(err)
		for range n {
			fail(child("+crowd", os.Stdout).Start())
		}
	case "flood": // writes large amounts of output
		go func() {
			text := []byte(strings.Repeat(strings.Repeat("flood ", 20)+"\n", 500))
			for {
				os.Stdout.Write(text) //nolint:errcheck // the reader may have exited
				time.Sleep(time.Second)
			}
		}()
	case "pidfile": // forks into the background
		c := child("behind", nil)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		fail(c.Start())
		fail(os.WriteFile(last, []byte(strconv.Itoa(c.Process.Pid)+"\n"), 0o600))
		return
	case "middle": // exits immediately, which orphans its child
		c := child(last, os.Stdout)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		fail(c.Start())
		return
	case "+crowd":
		every = 20 * time.Millisecond // saves CPU, because there are many
		ignore()
	case "+away", "+hold":
		ignore()
	}
	p, err := board.Begin(epoch, kind)
	fail(err)
	for {
		fail(p.Beat())
		sleep(every)
	}
}

// sleep calls nanosleep directly, which takes a quarter of the CPU time of time.Sleep. Hundreds of these processes
// sleep up to a thousand times per second on the same machine as the nodes under test.
func sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&ts)), 0, 0) //nolint:errcheck // an early wakeup only causes an early heartbeat
}

func ignore() { signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT) }

// startOrphan starts a process of the given kind by double fork, so that its parent has exited.
func fork(kind string, out *os.File) error {
	c := child("middle", out)
	c.Args = append(c.Args, kind)
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return c.Run()
}

func child(kind string, out *os.File) *exec.Cmd {
	c := exec.Command("/proc/self/exe", os.Args[1], kind)
	if out != nil {
		c.Stdout, c.Stderr = out, out
	}
	return c
}

func fail(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "beatd:", err)
		os.Exit(1)
	}
}

// Command beatd is what the tests have a legion run: it beats on a board, and is as hard to get rid of as it is told
// to be.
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
		fail(fmt.Errorf("want BOARD KIND, not %q", os.Args))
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
	case "obey": // ends with SIGTERM
	case "deaf":
		ignore()
	case "away": // leaves a child behind in a session of its own, without a parent, a terminal or an open pipe
		fail(fork("+away", nil))
	case "hold": // the same, and the child keeps our output open
		fail(fork("+hold", os.Stdout))
	case "crowd":
		n, err := strconv.Atoi(last)
		fail(err)
		for range n {
			fail(child("+crowd", os.Stdout).Start())
		}
	case "flood": // says more than anybody wants to hear
		go func() {
			text := []byte(strings.Repeat(strings.Repeat("flood ", 20)+"\n", 500))
			for {
				os.Stdout.Write(text) //nolint:errcheck // whoever reads may be gone
				time.Sleep(time.Second)
			}
		}()
	case "pidfile": // goes to the background
		c := child("behind", nil)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		fail(c.Start())
		fail(os.WriteFile(last, []byte(strconv.Itoa(c.Process.Pid)+"\n"), 0o600))
		return
	case "middle": // dies at once, so that its child has no parent
		c := child(last, os.Stdout)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		fail(c.Start())
		return
	case "+crowd":
		every = 20 * time.Millisecond // there are many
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

// sleep is time.Sleep for a quarter of the processor's time, without Go's scheduler: hundreds of programs do this a thousand
// times a second, beside the nodes that they test.
func sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&ts)), 0, 0) //nolint:errcheck // woken early, it beats early
}

func ignore() { signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT) }

// fork leaves a process of a kind behind whose parent is dead.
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

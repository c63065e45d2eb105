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
		exitOnError(fmt.Errorf("usage: beatd BOARD KIND [N]; got %q", os.Args))
	}

	board, err := heartbeat.Open(os.Args[1])
	exitOnError(err)
	epoch, err := strconv.ParseUint(os.Getenv("COHORT_EPOCH"), 10, 64)
	exitOnError(err)
	last := ""
	if len(os.Args) > 3 {
		last = os.Args[3]
	}

	every := time.Millisecond
	kind := os.Args[2]
	switch kind {
	case "plain": // exits on SIGTERM
	case "no-term":
		ignoreSignals()
	case "orphan": // leaves an orphan in its own session, with no terminal or open pipe
		exitOnError(startOrphan("+orphan", nil))
	case "orphan-pipe": // the same, but the orphan keeps the output pipe open
		exitOnError(startOrphan("+orphan-pipe", os.Stdout))
	case "children":
		n, err := strconv.Atoi(last)
		exitOnError(err)
		for range n {
			exitOnError(childCommand("+child", os.Stdout).Start())
		}
	case "flood": // writes large amounts of output
		go func() {
			text := []byte(strings.Repeat(strings.Repeat("flood ", 20)+"\n", 500))
			for {
				os.Stdout.Write(text) // the reader may have exited
				time.Sleep(time.Second)
			}
		}()
	case "pidfile": // forks into the background
		c := childCommand("background", nil)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		exitOnError(c.Start())
		exitOnError(os.WriteFile(last, []byte(strconv.Itoa(c.Process.Pid)+"\n"), 0o600))
		return
	case "middle": // exits immediately, which orphans its child
		c := childCommand(last, os.Stdout)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		exitOnError(c.Start())
		return
	case "+child":
		every = 20 * time.Millisecond // saves CPU, because there are many
		ignoreSignals()
	case "+orphan", "+orphan-pipe":
		ignoreSignals()
	}

	recorder, err := board.NewRecorder(epoch, kind)
	exitOnError(err)
	for {
		exitOnError(recorder.Beat())
		sleep(every)
	}
}

// sleep calls nanosleep directly, which takes a quarter of the CPU time of time.Sleep. Hundreds of these processes
// sleep up to a thousand times per second on the same machine as the nodes under test.
func sleep(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&ts)), 0, 0) // an early wakeup only causes an early heartbeat
}

func ignoreSignals() { signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT) }

// startOrphan starts a process of the given kind by double fork, so that its parent has exited.
func startOrphan(kind string, out *os.File) error {
	c := childCommand("middle", out)
	c.Args = append(c.Args, kind)
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return c.Run()
}

func childCommand(kind string, out *os.File) *exec.Cmd {
	c := exec.Command("/proc/self/exe", os.Args[1], kind)
	if out != nil {
		c.Stdout, c.Stderr = out, out
	}
	return c
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "beatd:", err)
		os.Exit(1)
	}
}

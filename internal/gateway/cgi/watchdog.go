package cgi

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/session"
)

// This file keeps scripts from outliving a node that is killed.
//
// The watchdog is this binary, executed again when the first script starts. It reads the sessions of the running scripts from a
// pipe, and kills them when the pipe closes. A guardian for each script would take longer to start than most scripts run, and a
// parent-death signal would miss the commands of a shell script.
//
// A message is the ID of a session as a 32-bit integer, negated when its script has ended. Both ends are always the same binary,
// because an upgrade closes the pipe.

// watchdogName is argv[0] of the watchdog.
const watchdogName = "cohort-cgiwatch"

// init runs the watchdog instead of main, so that it also works in a program that embeds a node.
func init() {
	if len(os.Args) == 1 && os.Args[0] == watchdogName {
		_ = os.WriteFile("/proc/self/comm", []byte(watchdogName), 0) // only for ps
		killSessionsAtEOF(os.Stdin)
		os.Exit(0)
	}
}

func killSessionsAtEOF(messages io.Reader) {
	running := map[int32]bool{}
	for {
		var id int32
		if binary.Read(messages, binary.NativeEndian, &id) != nil {
			break
		}

		if id > 0 {
			running[id] = true
		} else {
			delete(running, -id)
		}
	}

	for id := range running {
		session.Kill(int(id))
	}
}

// watchdog is the node's handle on the watchdog process. It is safe for concurrent use.
type watchdog struct {
	mu       sync.Mutex
	process  *os.Process // nil if there is none
	pipe     int         // the non-blocking write end; valid while there is a process
	sessions map[int]bool
}

// scriptWatchdog serves all handlers, because it must last as long as the process.
var scriptWatchdog = watchdog{sessions: map[int]bool{}}

// watch has the session of leader killed if this process exits before it calls forget. It replaces a watchdog that has died or
// does not read.
func (w *watchdog) watch(leader int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sessions[leader] = true
	if w.process != nil && w.send(leader) == nil {
		return nil
	}

	if err := w.start(); err != nil {
		return fmt.Errorf("start %s: %w", watchdogName, err)
	}
	for id := range w.sessions {
		if err := w.send(id); err != nil {
			return fmt.Errorf("write to %s: %w", watchdogName, err)
		}
	}
	return nil
}

// forget ends the watch of a session.
func (w *watchdog) forget(leader int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.sessions, leader)
	if w.process != nil {
		_ = w.send(-leader) // the next script starts a new watchdog
	}
}

// send writes a message. After an error it kills the watchdog, which could otherwise kill a session that reuses an ID.
func (w *watchdog) send(id int) error {
	_, err := unix.Write(w.pipe, binary.NativeEndian.AppendUint32(nil, uint32(id)))
	if err != nil {
		w.stop()
	}
	return err
}

func (w *watchdog) stop() {
	_ = w.process.Kill() // it may have exited
	_, _ = w.process.Wait()
	unix.Close(w.pipe)
	w.process = nil
}

// StopWatchdog ends the watchdog process unless a script is running, so that a node that stops leaves no process. A later script
// starts a new one.
func StopWatchdog() {
	w := &scriptWatchdog
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.process != nil && len(w.sessions) == 0 {
		w.stop()
	}
}

func (w *watchdog) start() error {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe2", err)
	}
	input := os.NewFile(uintptr(ends[0]), "sessions")
	defer input.Close()
	_ = unix.SetNonblock(ends[1], true) // cannot fail on a pipe

	// The scripts may belong to another user.
	capabilities := slices.DeleteFunc(capability.Granted(), func(c uintptr) bool { return c != unix.CAP_KILL })
	process, err := os.StartProcess("/proc/self/exe", []string{watchdogName}, &os.ProcAttr{
		Env:   []string{"GOMAXPROCS=1"},
		Files: []*os.File{input, nil, nil},
		Sys:   &syscall.SysProcAttr{Setsid: true, AmbientCaps: capabilities},
	})
	if err != nil {
		unix.Close(ends[1])
		return err
	}

	w.process = process
	w.pipe = ends[1]
	return nil
}

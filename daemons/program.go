package daemons

import (
	"cmp"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// Program is a foreground program: it runs once, with this process's environment, working directory and standard input,
// output and error, as if a shell had started it in place of this process.
type Program = protocol.Program

// ProgramResult reports how a Program ended.
type ProgramResult = protocol.ProgramResult

// FilterAdvice explains an exit by SIGSYS, and names the remedy.
const FilterAdvice = protocol.FilterAdvice

// FindProgram looks up args[0] as a shell does. The error matches fs.ErrNotExist if there is no such file.
func FindProgram(args []string) (Program, error) {
	path, err := exec.LookPath(args[0])
	switch {
	case err == nil, errors.Is(err, exec.ErrDot): // the caller put the working directory in PATH
		return Program{Path: path, Args: args}, nil
	case errors.Is(err, exec.ErrNotFound):
		return Program{}, syscall.ENOENT
	}
	err = errors.Unwrap(err)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	return Program{}, err
}

// StartProgram starts a guardian that runs p under the lease in c, and shuts down when p has exited. This process must
// start no other children while the guardian runs: if the guardian dies, they are killed as its orphans.
func StartProgram(c Spec, p Program, log *slog.Logger) (*Guardian, error) {
	c.Program = p
	c.Program.Group = programGroup()
	return start(c, startOptions{}, log)
}

// programGroup chooses the process group of a foreground program. With a controlling terminal it is normally that of
// this process, so that the shell's job control and the rest of a pipeline work as usual. PID 1 has no such shell, and
// gives the terminal to the program.
func programGroup() int {
	if group, err := unix.IoctlGetUint32(0, unix.TIOCGPGRP); err == nil && group == 1 && os.Getpid() == 1 {
		return protocol.NewForegroundGroup
	}
	if terminalGroup() < 0 {
		return protocol.NewSession
	}
	return unix.Getpgrp() // 0, which is NewSession, if the group's leader is outside this PID namespace
}

// terminalGroup returns the foreground process group of the controlling terminal, or -1 if there is no such terminal.
func terminalGroup() int {
	tty, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1
	}
	defer unix.Close(tty)
	group, err := unix.IoctlGetUint32(tty, unix.TIOCGPGRP)
	if err != nil {
		return -1
	}
	return int(group)
}

// Forward sends the foreground program a signal that this process has received. If stops is set, the signal replaces the
// stop signal of a following Stop. SIGTERM is translated to the program's stop signal.
//
// A signal that terminals generate is not sent while the program shares the terminal's foreground process group with this
// process. The program has then received it too, and many programs take a second SIGINT as a request to skip their cleanup.
func (g *Guardian) Forward(sig syscall.Signal, stops bool) {
	group := g.spec.Program.Group
	if (sig == unix.SIGINT || sig == unix.SIGQUIT || sig == unix.SIGWINCH) && group > 0 && group == terminalGroup() {
		sig = 0
	}
	if sig == unix.SIGTERM {
		sig = cmp.Or(g.spec.Program.StopSignal, sig)
	}
	g.send(protocol.Message{Kind: protocol.KindSignal, Signal: sig, Stops: stops})
}

// SignalAllOnStop makes a following Stop send the stop signal to all processes of the foreground program at once.
func (g *Guardian) SignalAllOnStop() { g.send(protocol.Message{Kind: protocol.KindSignalAllOnStop}) }

// ProgramResult returns how the foreground program ended. It is valid once Down is closed. ok is false if the guardian
// was killed before it could report that.
func (g *Guardian) ProgramResult() (r ProgramResult, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.programResult == nil {
		return r, false
	}
	return *g.programResult, true
}

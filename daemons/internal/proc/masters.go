package proc

import (
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

var (
	// shells do not forward SIGTERM to the command that they wait for.
	shells = []string{"sh", "ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "mksh", "tcsh", "zsh"}

	// bypassedWrappers exit with their command, but must not be asked to stop it. su and runuser kill it 2 s after SIGTERM,
	// and unshare --fork blocks that signal.
	bypassedWrappers = []string{"runuser", "su", "unshare"}
)

// argumentsTimeout limits the wait for a command line. Reading it blocks while the process waits for a hung file system.
const argumentsTimeout = 500 * time.Millisecond

// Masters returns the processes that must receive SIGTERM to stop the program that begins with pid, parents first. These
// are pid itself and, if it is a shell or ignores SIGTERM, the masters of its children in the same process group. Any other
// process is expected to stop its own children.
//
// A wrapper such as su is replaced by its command, and is listed in wrappers.
func Masters(pid int) (masters, wrappers []int) {
	children := Children(pid)
	if len(children) == 0 {
		return []int{pid}, nil
	}

	isReachable := func(child int) bool { return unix.Kill(child, 0) == nil }
	switch {
	case slices.Contains(bypassedWrappers, Name(pid)) && slices.ContainsFunc(children, isReachable):
		wrappers = []int{pid}
	case Ignores(pid, unix.SIGTERM), mayBeShell(pid):
		masters = []int{pid}
		children = slices.DeleteFunc(children, func(child int) bool { return !inSameGroup(pid, child) })
	default:
		return []int{pid}, nil
	}

	for _, child := range children {
		moreMasters, moreWrappers := Masters(child)
		masters = append(masters, moreMasters...)
		wrappers = append(wrappers, moreWrappers...)
	}
	return masters, wrappers
}

func inSameGroup(a, b int) bool {
	groupA, errA := unix.Getpgid(a)
	groupB, errB := unix.Getpgid(b)
	return errA == nil && errB == nil && groupA == groupB
}

// mayBeShell reports whether a process is a shell, or its command line cannot be read in time.
func mayBeShell(pid int) bool {
	if slices.Contains(shells, Name(pid)) {
		return true
	}

	// A script that was started through its #! line has its own name, and only the command line shows the interpreter.
	found := make(chan []string, 1)
	go func() { found <- arguments(pid) }() // abandoned if it blocks

	select {
	case args := <-found:
		return len(args) > 0 && slices.Contains(shells, path.Base(args[0]))
	case <-time.After(argumentsTimeout):
		return true
	}
}

package proc

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/sys/capability"
)

// pipe identifies an anonymous pipe by its name in /proc, such as "pipe:[1234]". The zero value is no pipe.
type pipe string

// pipeTimeout limits the search for the ends of a pipe. A process that is stuck in execve can block it.
const pipeTimeout = 500 * time.Millisecond

// PipeWriters returns a writer for each of the processes whose standard input is a pipe, by the PID of that reader. A writer is a
// related process below one of the reapers that has the pipe as its standard output or error. A descendant of the reader does not
// count, because only the reader would stop it.
//
// The result omits the processes whose descriptors cannot be read, and is empty after a timeout.
func PipeWriters(reapers, pids []int) map[int]int {
	found := make(chan map[int]int, 1)
	go func() { // abandoned if it blocks
		writers := map[int]int{}
		for _, pid := range pids {
			if writer := writerOf(reapers, pid); writer != 0 {
				writers[pid] = writer
			}
		}
		found <- writers
	}()

	select {
	case writers := <-found:
		return writers
	case <-time.After(pipeTimeout):
		return nil
	}
}

func writerOf(reapers []int, reader int) int {
	input := pipeAt(reader, syscall.Stdin)
	if input == "" {
		return 0
	}

	for queue := relatedChildren(reapers, reader); len(queue) > 0; queue = queue[1:] {
		pid := queue[0]
		if pid == reader {
			continue
		}
		if pipeAt(pid, syscall.Stdout) == input || pipeAt(pid, syscall.Stderr) == input {
			return pid
		}
		queue = append(queue, Children(pid)...)
	}
	return 0
}

// relatedChildren returns the children of the reapers that are an ancestor of pid, or in its session. A guardian can have hundreds
// of other programs.
func relatedChildren(reapers []int, pid int) (related []int) {
	session, err := unix.Getsid(pid)
	if err != nil {
		return nil
	}

	ancestors := Ancestors(pid)
	for _, reaper := range reapers {
		for _, child := range Children(reaper) {
			id, _ := unix.Getsid(child) // -1 if it has exited
			isRelated := id == session || slices.Contains(ancestors, child)
			if isRelated && !slices.Contains(reapers, child) {
				related = append(related, child)
			}
		}
	}
	return related
}

// HasExited reports whether a process is gone or a zombie. It reads no file that a process can block.
func HasExited(pid int) bool {
	state := statusField(pid, "State")
	return state == "" || state[0] == 'Z' || state[0] == 'X'
}

// pipeAt returns the pipe that a process has open as fd, if any.
func pipeAt(pid, fd int) pipe {
	var target string
	read := func() (err error) {
		target, err = os.Readlink("/proc/" + strconv.Itoa(pid) + "/fd/" + strconv.Itoa(fd))
		return err
	}

	// Without CAP_SYS_PTRACE, which services and containers lack, only the user of a process can read its descriptors.
	if errors.Is(read(), os.ErrPermission) {
		_ = capability.AsUser(credentialOf(pid), read) // target stays empty after an error
	}

	if !strings.HasPrefix(target, "pipe:") {
		return ""
	}
	return pipe(target)
}

// credentialOf returns the real user and group of a process, or nil if it has exited.
func credentialOf(pid int) *syscall.Credential {
	users := statusIDs(pid, "Uid")
	groups := statusIDs(pid, "Gid")
	if len(users) == 0 || len(groups) == 0 {
		return nil
	}
	return &syscall.Credential{Uid: users[0], Gid: groups[0]}
}

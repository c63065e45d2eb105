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

// Input is the pipe that a process has as its standard input. While an Input is open, that process does not see the end of the pipe.
type Input struct {
	Writer int // the PID of one process that writes to the pipe
	fd     int // another write end, which is not valid on a thread with its own descriptor table
}

// Close closes the Input in the background, because a process can hold the lock of the pipe.
func (in Input) Close() { go unix.Close(in.fd) }

// OpenInputs returns an Input for each of the processes whose standard input is a pipe with a writer, by the PID of that reader;
// see [PipeWriter]. It omits the processes whose descriptors cannot be opened, and returns none after a timeout.
func OpenInputs(reapers, pids []int) map[int]Input {
	open := func() map[int]Input {
		inputs := map[int]Input{}
		for _, pid := range pids {
			if in, ok := openInput(reapers, pid); ok {
				inputs[pid] = in
			}
		}
		return inputs
	}

	return withPipeTimeout(open, func(late map[int]Input) {
		for _, in := range late {
			in.Close()
		}
	})
}

func openInput(reapers []int, pid int) (in Input, ok bool) {
	in.Writer = writerOf(reapers, pid, 0)
	if in.Writer == 0 {
		return Input{}, false
	}

	// The process can replace its input meanwhile, so this must open nothing that its user could not.
	user := credentialOf(pid)
	if user == nil {
		return Input{}, false
	}
	if int(user.Uid) == os.Geteuid() {
		user = nil
	}

	err := capability.AsUser(user, func() (err error) {
		in.fd, err = unix.Open(descriptorPath(pid, syscall.Stdin), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
		return err
	})
	return in, err == nil
}

// PipeWriter returns a process that writes to the standard input of reader, or 0 if it finds none in time. A writer is a related
// process below one of the reapers that has the pipe as its standard output or error. A descendant of the reader does not count,
// because only the reader would stop it. The earlier result known, which may be 0, saves the search while it still writes.
func PipeWriter(reapers []int, reader, known int) int {
	return withPipeTimeout(func() int { return writerOf(reapers, reader, known) }, func(int) {})
}

// withPipeTimeout returns the result of search, which runs in a new goroutine. After pipeTimeout it returns the zero value
// instead, and the result goes to discard.
func withPipeTimeout[T any](search func() T, discard func(T)) (result T) {
	found := make(chan T, 1)
	go func() { found <- search() }()

	select {
	case result = <-found:
	case <-time.After(pipeTimeout):
		go func() { discard(<-found) }()
	}
	return result
}

func descriptorPath(pid, fd int) string {
	return "/proc/" + strconv.Itoa(pid) + "/fd/" + strconv.Itoa(fd)
}

func writerOf(reapers []int, reader, known int) int {
	input := pipeAt(reader, syscall.Stdin)
	if input == "" {
		return 0
	}

	writes := func(pid int) bool {
		return pipeAt(pid, syscall.Stdout) == input || pipeAt(pid, syscall.Stderr) == input
	}
	if known != 0 && writes(known) {
		return known
	}

	for queue := relatedChildren(reapers, reader); len(queue) > 0; queue = queue[1:] {
		pid := queue[0]
		if pid == reader {
			continue
		}
		if writes(pid) {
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

// pipeAt returns the pipe that a process has open as fd, if any.
func pipeAt(pid, fd int) pipe {
	var target string
	read := func() (err error) {
		target, err = os.Readlink(descriptorPath(pid, fd))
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

package guardian

import (
	"encoding/binary"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/sys/headroom"
)

// The guardian may be paused between any two instructions, including between checking the lease and starting a program.
// Programs are therefore started in three steps:
//   - The guardian checks the deadline and forks. The child is the exec helper: this binary again, which waits on a
//     socket called the barrier.
//   - The guardian moves the child into the cgroup, reads the control socket, checks the deadline again, and sends an
//     execPermit with the current deadline. If the guardian dies before that, the helper reads EOF and exits.
//   - The helper checks that the guardian is alive, compares the clocks with the permit, and immediately calls execve.
//
// A guardian that is paused after its check and resumes after the deadline thus starts nothing. The helper itself can
// still be paused between its check and execve. The program then starts late, but inside the guardian's process tree,
// which both the guardian and the node kill at the kill time, before another node can become lord.
const (
	ProcessName    = "cohort-guardian" // argv[0] of the guardian
	ExecHelperName = "cohort-stage"    // argv[0] of the exec helper
	controlFD      = 3                 // the guardian's control socket, or the helper's barrier
	exitTooLate    = 75
	exitExecFailed = 127
	execTooLate    = "late" // reported by the helper when its permit has expired
	execProgram    = ""     // in place of the command line: the path and the arguments of a foreground program follow
	endOfNote      = "\x00" // ends a report that does not prevent the exec: a warning, or the program's directory
)

// execPermit is the message with which the guardian allows the exec helper to execute its program.
type execPermit struct {
	since       clock.Reading
	maxAge      time.Duration // the permit expires this long after since; negative means never
	oomScoreAdj int64         // this and nice replace the values of harden
	nice        int64
}

const execPermitSize = 6 * 8

func (p execPermit) encode() []byte {
	b := make([]byte, 0, execPermitSize)
	for _, v := range []int64{int64(p.since.Boot), int64(p.since.Mono), int64(p.since.Raw), int64(p.maxAge), p.oomScoreAdj, p.nice} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return b
}

func decodeExecPermit(b []byte) execPermit {
	at := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return execPermit{
		since:  clock.Reading{Boot: time.Duration(at(0)), Mono: time.Duration(at(1)), Raw: time.Duration(at(2))},
		maxAge: time.Duration(at(3)), oomScoreAdj: at(4), nice: at(5),
	}
}

// expired reports whether it is too late to start the program.
func (p execPermit) expired(now clock.Reading) bool {
	return p.maxAge >= 0 && now.MaxSince(p.since) > p.maxAge
}

// execHelperMain is the main function of the exec helper. It waits for the guardian's permit and executes the program.
// It returns an exit code only if the program was not executed.
func execHelperMain(args []string) int {
	runtime.LockOSThread() // the nice value and the capabilities are per thread
	syscall.CloseOnExec(controlFD)

	// Have the kernel kill this process when the guardian dies. The setting is tied to the guardian's forking thread,
	// which lives as long as the guardian. It is not inherited across fork, and is cleared when credentials change.
	dieWithParent()
	b := make([]byte, execPermitSize)
	n, err := readFull(controlFD, b)
	if err != nil || n < execPermitSize || len(args) < 2 {
		return exitTooLate
	}

	p := decodeExecPermit(b)
	headroom.SetScore(int(p.oomScoreAdj))
	unix.Setpriority(unix.PRIO_PROCESS, 0, int(p.nice)) // best effort
	if args[1] == execProgram && len(args) > 3 {        // it keeps the caller's capabilities and limits
		return execWithPermit(p, args[2], args[3:])
	}

	if os.Getppid() == 0 { // the guardian is outside this PID namespace
		if err := mountProc(); err != nil {
			reportExecError("cannot mount /proc for the PID namespace; the daemon sees the host's /proc, where its PIDs differ: " +
				err.Error() + endOfNote)
		}
	}

	if err := capability.ConfineThread(); err != nil { // changing between two users other than root keeps the ambient set
		reportExecError(err.Error())
		return exitExecFailed
	}
	if err := protocol.ApplyProcAttr(args[2:]); err != nil {
		reportExecError(err.Error())
		return exitExecFailed
	}

	dieWithParent() // changing credentials cleared the setting
	if dir, err := syscall.Getwd(); err == nil {
		reportExecError(dir + endOfNote)
	}

	path, words := commandArgv(args[1], func(name string) string { return lookPath(name, os.Getenv("PATH")) })
	headroom.ReserveTasks()
	return execWithPermit(p, path, words)
}

// execWithPermit executes the program if the guardian is alive and the permit is still valid.
func execWithPermit(p execPermit, path string, words []string) int {
	env := os.Environ()
	proc.SetRlimitTag(env)
	if proc.IsReadable(controlFD) {
		return exitTooLate // EOF: the guardian died, possibly before dieWithParent took effect
	}
	if p.expired(clock.System{}.Now()) {
		reportExecError(execTooLate)
		return exitTooLate
	}
	reportExecError(syscall.Exec(path, words, env).Error())
	return exitExecFailed
}

func dieWithParent() {
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) // cannot fail with these values
}

func reportExecError(text string) {
	unix.Write(controlFD, []byte(text)) // the guardian may have exited
}

func readFull(fd int, b []byte) (n int, err error) {
	for n < len(b) {
		m, err := unix.Read(fd, b[n:])
		if err == unix.EINTR {
			continue
		}
		if err != nil || m == 0 {
			return n, err
		}
		n += m
	}
	return n, nil
}

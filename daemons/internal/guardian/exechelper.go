package guardian

import (
	"encoding/binary"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// The way from "may this start?" to a running program is closed in three steps, since the guardian may be stopped between
// any two of its instructions:
//
//  1. the guardian asks its deadline and forks; the child is this binary again, the stage, and waits at a socket;
//  2. the guardian puts the child into the cgroup leaf, reads its control channel once more, asks again and sends "go"
//     with the deadline as it is then; if the guardian dies here, the stage reads the end of the file and goes away;
//  3. the stage looks whether the guardian is still there and asks the clocks itself, and the next thing it does is execve.
//
// So a guardian that is stopped after its check and goes on after the deadline starts nothing. What remains is a stop of
// the stage between its last look at the clock and execve: then the program begins late but inside the guardian's tree,
// which both killers end at the kill time, before anybody else may be lord.
const (
	ProcessName    = "cohort-guardian"
	ExecHelperName = "cohort-stage"
	controlFD      = 3 // of both: the control channel, or the barrier
	exitTooLate    = 75
	exitExecFailed = 127
	execTooLate    = "late" // what the stage tells when its time for a start is over
)

// execPermit is what the stage needs to know.
type execPermit struct {
	since       clock.Reading
	maxAge      time.Duration // no start when more than this has passed since then; negative: no limit
	oomScoreAdj int64         // oom_score_adj and niceness of programs: the guardian changed its own
	nice        int64
	keepOOM     bool
}

const execPermitSize = 7 * 8

func (p execPermit) encode() []byte {
	b := make([]byte, 0, execPermitSize)
	keep := int64(0)
	if p.keepOOM {
		keep = 1
	}
	for _, v := range []int64{int64(p.since.Boot), int64(p.since.Mono), int64(p.since.Raw), int64(p.maxAge), p.oomScoreAdj, p.nice, keep} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return b
}

func decodeExecPermit(b []byte) execPermit {
	at := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
	return execPermit{
		since:  clock.Reading{Boot: time.Duration(at(0)), Mono: time.Duration(at(1)), Raw: time.Duration(at(2))},
		maxAge: time.Duration(at(3)), oomScoreAdj: at(4), nice: at(5), keepOOM: at(6) == 1,
	}
}

// late says that the time for a start is over.
func (p execPermit) expired(now clock.Reading) bool {
	return p.maxAge >= 0 && now.Longest(p.since) > p.maxAge
}

// execHelperMain waits for the guardian's go and becomes the program. It returns only if it did not.
func execHelperMain(args []string) int {
	runtime.LockOSThread() // niceness belongs to a thread
	syscall.CloseOnExec(controlFD)
	// The kernel takes direct children along with a guardian that is killed. This belongs to the guardian's thread that
	// forks, which ends with the process only. Programs that fork or change credentials lose it.
	dieWithParent()
	b := make([]byte, execPermitSize)
	n, err := readFull(controlFD, b)
	if err != nil || n < execPermitSize || len(args) < 2 {
		return exitTooLate
	}
	p := decodeExecPermit(b)
	if !p.keepOOM {
		os.WriteFile("/proc/self/oom_score_adj", []byte(strconv.FormatInt(p.oomScoreAdj, 10)), 0) //nolint:errcheck // best effort
	}
	unix.Setpriority(unix.PRIO_PROCESS, 0, int(p.nice)) //nolint:errcheck // best effort
	if err := protocol.ApplyProcAttr(args[2:]); err != nil {
		reportExecError(err.Error())
		return exitExecFailed
	}
	dieWithParent() // who changes credentials loses it
	env := os.Environ()
	proc.SetRlimitTag(env)
	path, words := commandArgv(args[1], func(name string) string { return lookPath(name, proc.LookupEnv(env, "PATH")) })
	if proc.IsReadable(controlFD) {
		return exitTooLate // the guardian died, perhaps before the kernel was asked to take us along
	}
	if p.expired(clock.System{}.Now()) {
		reportExecError(execTooLate)
		return exitTooLate
	}
	reportExecError(syscall.Exec(path, words, env).Error())
	return exitExecFailed
}

func dieWithParent() {
	unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) //nolint:errcheck // cannot fail with these values
}

func reportExecError(text string) {
	unix.Write(controlFD, []byte(text)) //nolint:errcheck // nobody may be there any more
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

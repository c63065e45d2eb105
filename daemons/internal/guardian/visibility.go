package guardian

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/capability"
)

// hideArgument makes the init role run hiddenMain.
const hideArgument = "hide"

// ProbeVisibility reports whether /proc shows a child that is not dumpable, like a guardian. The mount option hidepid hides
// such a child under the same conditions as the processes of other users. No existing process can stand in for it: in a
// container, even PID 1 may be dumpable and have the caller's user.
func ProbeVisibility() (visible bool, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, os.NewSyscallError("socketpair", err)
	}

	theirs := os.NewFile(uintptr(pair[1]), "probe")
	child, err := os.StartProcess("/proc/self/exe", []string{initProcessName, hideArgument}, &os.ProcAttr{
		Env:   []string{"GOMAXPROCS=1"},
		Files: []*os.File{nil, nil, nil, theirs},
		Sys:   &syscall.SysProcAttr{AmbientCaps: capability.Granted()},
	})
	theirs.Close()
	if err != nil {
		unix.Close(pair[0])
		return false, err
	}

	n, _ := readFull(pair[0], make([]byte, 1)) // fails only if the child has died
	_, statErr := proc.Stat(child.Pid)
	unix.Close(pair[0])
	state, _ := child.Wait() // only for the message

	switch {
	case n == 0:
		return false, fmt.Errorf("the test process failed: %v", state)
	case errors.Is(statErr, fs.ErrNotExist), errors.Is(statErr, fs.ErrPermission):
		return false, nil
	}
	return statErr == nil, statErr
}

// hiddenMain is the main function of the child of ProbeVisibility.
func hiddenMain() int {
	unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // cannot fail with these values
	unix.Write(controlFD, []byte{0})             // signals readiness
	readFull(controlFD, make([]byte, 1))         // blocks until EOF
	return 0
}

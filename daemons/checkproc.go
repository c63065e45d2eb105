package daemons

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/daemons/internal/guardian"
)

var errProcHides = errors.New("/proc hides processes (hidepid or ProtectProc), so cohort could not find and stop its programs; " +
	"mount /proc with gid=GROUP, add cohort's user to that group, and remove ProtectProc from the unit")

// CheckProc returns an error unless /proc describes this process's PID namespace, and shows guardians and the processes of
// other users. Otherwise a process that must be killed would count as exited.
func CheckProc() error {
	status, _ := os.ReadFile("/proc/self/status") // if unreadable, the check fails
	if !strings.Contains(string(status), "\nNSpid:\t"+strconv.Itoa(os.Getpid())+"\n") {
		return errors.New("/proc is not mounted for this PID namespace, so child processes cannot be tracked")
	}

	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err == nil && !strings.Contains(string(mounts), "hidepid=") {
		return nil // the usual case needs no child process
	}

	visible, err := guardian.ProbeVisibility()
	if err != nil {
		return fmt.Errorf("test whether /proc hides processes: %w", err)
	}
	if !visible {
		return errProcHides
	}
	return nil
}

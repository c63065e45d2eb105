package proc

import (
	"strconv"

	"golang.org/x/sys/unix"
)

// GroupMembers returns the PIDs of the children of parent that are in a process group, and of their descendants in that
// group. Like [KillDescendants], it reads no file that a process can block.
func GroupMembers(parent, group int) []int {
	var members []int
	for _, pid := range Children(parent) {
		if id, err := unix.Getpgid(pid); err == nil && id == group {
			members = append(members, pid)
			members = append(members, GroupMembers(pid, group)...)
		}
	}
	return members
}

// Ignores reports whether a process would discard sig now, because it has asked for that or because it is the default.
// It reads no file that a process can block.
func Ignores(pid int, sig unix.Signal) bool {
	isInMask := func(field string) bool {
		mask, _ := strconv.ParseUint(statusField(pid, field), 16, 64) // 0 if the process has exited
		return mask&(1<<(sig-1)) != 0
	}

	switch sig {
	case unix.SIGCHLD, unix.SIGCONT, unix.SIGURG, unix.SIGWINCH: // ignored by default; see signal(7)
		return !isInMask("SigCgt") && !isInMask("SigBlk")
	}
	return isInMask("SigIgn")
}

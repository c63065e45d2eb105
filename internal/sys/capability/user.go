package capability

import (
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// CanSwitchUser reports whether this process can start and stop the programs of other users.
func CanSwitchUser() bool { return ProcessCanSwitchUser(0) }

// ProcessCanSwitchUser is like CanSwitchUser for the process pid. A pid of 0 is the caller.
func ProcessCanSwitchUser(pid int) bool {
	var s threadSets
	if err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3, Pid: int32(pid)}, &s[0]); err != nil {
		return false
	}

	needed := bit(unix.CAP_SETUID) | bit(unix.CAP_SETGID) | bit(unix.CAP_KILL)
	return s[0].Effective&needed == needed
}

// AsUser calls f on a thread that accesses files as user; see setfsuid(2). f can then use that user's private files without
// CAP_DAC_OVERRIDE, and a symbolic link leads only where the user may go. If user is nil, AsUser only calls f.
//
// f must not pass its work to another goroutine, or call AsUser. The user gains no right to signal or trace the thread. The
// kernel marks the process as not dumpable from then on.
func AsUser(user *syscall.Credential, f func() error) error {
	if user == nil {
		return f()
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ownGroups, err := unix.Getgroups()
	if err != nil {
		return os.NewSyscallError("getgroups", err)
	}

	groups := make([]int, len(user.Groups))
	for i, id := range user.Groups {
		groups[i] = int(id)
	}
	if err := unix.Setgroups(groups); err != nil { // unlike syscall.Setgroups, it changes only this thread
		return fmt.Errorf("act as user %d: %w", user.Uid, err)
	}
	defer restoreIdentity(ownGroups)

	if !setFileSystemIDs(int(user.Uid), int(user.Gid)) {
		return fmt.Errorf("act as user %d: %w", user.Uid, unix.EPERM)
	}
	return f()
}

// CreateFor is like AsUser, but f has the group of this process instead of the user's groups. In a directory that this group may
// write, f can thus create a file that belongs to user without CAP_CHOWN.
func CreateFor(user *syscall.Credential, f func() error) error {
	if user == nil {
		return f()
	}
	return AsUser(&syscall.Credential{Uid: user.Uid, Gid: uint32(os.Getegid())}, f)
}

// restoreIdentity undoes the changes of AsUser to this thread, which fails only if the kernel is out of memory. It then exits
// instead of panicking, because an HTTP server would recover and reuse the thread.
func restoreIdentity(groups []int) {
	if !setFileSystemIDs(os.Geteuid(), os.Getegid()) || unix.Setgroups(groups) != nil {
		fmt.Fprintln(os.Stderr, "cohort: cannot restore the user and groups of a thread")
		os.Exit(1)
	}
}

// setFileSystemIDs changes the file system user and group of this thread, and reports whether it succeeded.
func setFileSystemIDs(uid, gid int) bool {
	// These calls report no error. They return the previous ID, and an invalid ID changes nothing.
	const query = -1
	_ = unix.Setfsgid(gid)
	_ = unix.Setfsuid(uid)
	gotGID, _ := unix.SetfsgidRetGid(query)
	gotUID, _ := unix.SetfsuidRetUid(query)
	return gotUID == uid && gotGID == gid
}

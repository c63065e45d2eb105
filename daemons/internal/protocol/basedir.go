package protocol

import "syscall"

// BaseDir is the directory that a hook or job enters before its ProcAttr applies. A program that cannot enter it keeps
// the directory of its guardian, unless Required is set.
type BaseDir struct {
	Path      string // empty means the directory of the guardian
	IfDeleted bool   // enter Path only if the directory of the guardian has been deleted
	Required  bool   // do not start in another directory, which may be an old release
}

// check returns the error that prevents the start, given the result of enter. A path below a private parent cannot be entered,
// but may be the directory of the guardian.
func (b BaseDir) check(enterErr error) error {
	if enterErr == nil || !b.Required {
		return nil
	}
	if dir, err := syscall.Getwd(); err == nil && dir == b.Path {
		return nil
	}
	return enterErr
}

// enter changes the directory of this process if b applies.
func (b BaseDir) enter(chdir func(path string) error) error {
	if b.Path == "" || (b.IfDeleted && !isWorkingDirDeleted()) {
		return nil
	}
	return chdir(b.Path)
}

func isWorkingDirDeleted() bool {
	if _, err := syscall.Getwd(); err == syscall.ENOENT {
		return true
	}
	var info syscall.Stat_t
	return syscall.Stat(".", &info) == syscall.ESTALE // another NFS client has deleted it
}

package daemons

import (
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// epochDir returns Spec.EpochDir for an epoch that begins now: the target of c.WorkDir if this process can enter it, and
// otherwise the node's directory.
func epochDir(c *Spec) string {
	if c.WorkDir == "" || len(c.Daemons)+len(c.UnlordHooks) == 0 {
		return ""
	}

	// The guardian adopts a running copy of a daemon, so it must read the same pidfile as the node's StrayWatcher.
	nodeDir, _ := syscall.Getwd() // empty if it has been deleted
	hasRelativePidfile := func(d Daemon) bool { return d.Pidfile != "" && !filepath.IsAbs(d.Pidfile) }
	if nodeDir != "" && slices.ContainsFunc(c.Daemons, hasRelativePidfile) {
		return nodeDir
	}

	target, err := filepath.EvalSymlinks(c.WorkDir)
	if err != nil || unix.Access(target, unix.X_OK) != nil {
		return nodeDir
	}
	return target
}

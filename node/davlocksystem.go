package node

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// newDAVLockManager returns the store for WebDAV locks: the cluster's, or on a standalone node a journal in the data
// directory. The journal is not opened until it is used.
func (n *Node) newDAVLockManager() lock.Manager {
	switch {
	case n.davLocks != nil:
		return n.davLocks
	case n.deps.Memory:
		return lock.NewLocal("")
	}
	return lock.NewLocal(filepath.Join(n.cfg.Data, "webdav-locks"))
}

// WebDAVLockSystem returns the named set of WebDAV locks. A name that starts with a slash must be the prefix of a share
// and selects that share's locks. It is safe for concurrent use, and returns an error until the node has opened its
// data directory.
func (n *Node) WebDAVLockSystem(name string) (webdav.LockSystem, error) {
	switch {
	case !n.opened.Load():
		return nil, fmt.Errorf("use WebDAV locks %q: node is not running", name)
	case !strings.HasPrefix(name, "/"):
		return webdav.NewLockSystem(n.davLockManager, name), nil
	case n.shares == nil:
		return nil, fmt.Errorf("no WebDAV share has the prefix %q", name)
	}
	return n.shares.LockSystem(name)
}

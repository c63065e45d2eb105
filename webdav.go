package cohort

import (
	"fmt"
	"time"

	"golang.org/x/net/webdav"
)

// WebDAVLockSystem returns cluster-wide locks for a [webdav.Handler]. A lock taken through one node blocks writes
// through all nodes that use the same name. Locks are replicated with raft and survive restarts; a standalone node stores
// them in its data directory. Only the locks are replicated: the handlers must serve the same storage.
//
// Different names are independent sets of locks. A name that starts with a slash must be the prefix of a webdav-mount and
// selects the locks of that share, for a handler that serves the same files.
//
// The result is safe for concurrent use. It can be obtained before Run, but its methods fail until the node is running,
// and while the cluster has no quorum. The handler then responds with status 500.
//
// The methods ignore their time argument, because locks expire by the cluster's clock. An infinite duration is reduced to
// one hour, and any other to at most one week. That includes the temporary lock that the handler takes for a write
// without an If header, so a crash during such a write can leave the file locked for an hour. At most 1000 locks can
// exist at a time, across all names and the anonymous users of shares.
func (n *Node) WebDAVLockSystem(name string) webdav.LockSystem { return lazyLockSystem{n, name} }

// lazyLockSystem looks up the node's locks on each call, because handlers are registered before the node runs.
type lazyLockSystem struct {
	node *Node
	name string
}

func (l lazyLockSystem) resolve() (webdav.LockSystem, error) {
	running := l.node.running.Load()
	if running == nil {
		return nil, fmt.Errorf("use WebDAV locks %q: node is not running", l.name)
	}
	return running.WebDAVLockSystem(l.name)
}

// Confirm implements webdav.LockSystem.
func (l lazyLockSystem) Confirm(now time.Time, name0, name1 string, conditions ...webdav.Condition) (release func(), err error) {
	locks, err := l.resolve()
	if err != nil {
		return nil, err
	}
	return locks.Confirm(now, name0, name1, conditions...)
}

// Create implements webdav.LockSystem.
func (l lazyLockSystem) Create(now time.Time, details webdav.LockDetails) (token string, err error) {
	locks, err := l.resolve()
	if err != nil {
		return "", err
	}
	return locks.Create(now, details)
}

// Refresh implements webdav.LockSystem.
func (l lazyLockSystem) Refresh(now time.Time, token string, duration time.Duration) (webdav.LockDetails, error) {
	locks, err := l.resolve()
	if err != nil {
		return webdav.LockDetails{}, err
	}
	return locks.Refresh(now, token, duration)
}

// Unlock implements webdav.LockSystem.
func (l lazyLockSystem) Unlock(now time.Time, token string) error {
	locks, err := l.resolve()
	if err != nil {
		return err
	}
	return locks.Unlock(now, token)
}

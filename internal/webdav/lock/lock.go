// Package lock manages WebDAV locks (RFC 4918, section 6) and write leases.
//
// A lock is created by a client with the LOCK method and lasts until it is removed or times out. A write lease is
// internal to the server: it reserves the paths of one request, so that checking locks and preconditions and making the
// change are atomic with respect to other requests.
//
// Local implements Manager for one process. Cluster implements it for all nodes of a cluster.
package lock

import (
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// Lock is a WebDAV write lock. Its Path is a lock key, as described at Manager.
type Lock = davlock.Lock

// Manager stores WebDAV locks and grants write leases. Implementations are safe for concurrent use. All servers that
// serve the same files must use the same set of locks.
//
// Every path is a lock key made of slash-separated segments. The key of a descendant starts with the key of its
// collection and a slash.
type Manager interface {
	// Create grants l, or returns a *ConflictError that lists the conflicting locks. The caller must hold a write lease
	// on l.Path, including its descendants if the lock is deep.
	Create(ctx context.Context, l Lock) (Lock, error)
	// Refresh makes the lock with the given token expire ttl from now. It returns ErrNotFound if no such lock covers
	// path, and ErrNotOwner if the lock belongs to another principal.
	Refresh(ctx context.Context, token, path, principal string, ttl time.Duration) (Lock, error)
	// Unlock removes the lock with the given token. It returns the same errors as Refresh.
	Unlock(ctx context.Context, token, path, principal string) error
	// Drop removes all locks rooted below path and, if self is true, those rooted at path. The caller must hold a deep
	// write lease on path.
	Drop(ctx context.Context, path string, self bool) error
	// List returns the locks that cover path and, if below is true, those rooted at its descendants. The result may be
	// stale, but it includes every lock granted before the last Sync or before a write lease that the caller still
	// holds.
	List(path string, below bool) []Lock
	// Sync waits until List reflects all changes that other nodes have acknowledged to their clients.
	Sync(ctx context.Context) error
	// Acquire waits until no other request holds an overlapping write lease, and takes a lease on the claim's targets
	// until release is called. If the targets are protected by locks for which the claim has no token, Acquire takes no
	// lease and returns those locks.
	Acquire(ctx context.Context, c Claim) (release func(), blocked []Lock, err error)
}

// Claim is a request for a write lease: the paths to reserve, and the lock tokens that the client submitted.
type Claim struct {
	Principal string
	Tokens    []string
	Targets   []Target
	Lost      func() // optional; called if the lease is lost before its release; must not block
}

// Target is one path of a Claim. Two claims exclude each other if they have a path in common, or if one has a deep
// target above a path of the other.
type Target struct {
	Path   string
	Deep   bool // include all descendants
	Access Access
}

// Access is the kind of change that a writer makes at a Target. It determines which lock tokens the writer needs.
type Access uint8

// The kinds of access.
const (
	AccessLock    Access = iota // creates a lock; needs no tokens
	AccessWrite                 // modifies the resource; needs tokens for locks that cover it and, if deep, its descendants
	AccessMembers               // adds or removes a member; needs tokens for locks that cover the collection; may run concurrently
)

var (
	// ErrNotFound is returned when no lock has the given token, or the lock does not cover the given path.
	ErrNotFound = errors.New("webdav: lock not found for this path")
	// ErrNotOwner is returned when a lock belongs to another principal.
	ErrNotOwner = errors.New("webdav: the lock belongs to another user")
	// ErrTooManyLocks is returned when a limit on the number or size of locks is reached.
	ErrTooManyLocks = errors.New("webdav: too many locks")
)

// ConflictError is returned when a lock cannot be granted because of the existing locks in With.
type ConflictError struct{ With []Lock }

func (*ConflictError) Error() string { return "webdav: conflicting lock exists" }

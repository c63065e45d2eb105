package lock

import (
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// Lock is one write lock. Its Path is a key, see Locks.
type Lock = davlock.Lock

// Locks is the table of locks that writers ask. A path is a key: segments between slashes, where what is below
// a collection begins with its path and a slash. Implementations are safe for use by many goroutines, and for
// every server that serves the same files there is one table.
type Locks interface {
	// Create grants a lock, or fails with a *Conflict that has the locks in its way. The caller holds the path,
	// and all below if the lock is deep.
	Create(ctx context.Context, l Lock) (Lock, error)
	// Refresh has a lock that covers the path last for ttl from now on.
	Refresh(ctx context.Context, token, path, principal string, ttl time.Duration) (Lock, error)
	// Unlock ends a lock that covers the path.
	Unlock(ctx context.Context, token, path, principal string) error
	// Drop ends all locks below the path, and, if self is true, those of the path itself.
	Drop(ctx context.Context, path string, self bool) error
	// List has the locks that cover the path and, if below is true, those that begin below it. Between Hold and
	// its release, and after Sync, it knows at least all that was granted before.
	List(path string, below bool) []Lock
	// Sync has List know what other machines have answered.
	Sync(ctx context.Context) error
	// Hold waits until nobody else holds what is claimed, and keeps it until release is called. It gives the
	// locks whose tokens are missing instead, if there are any.
	Hold(ctx context.Context, c Claim) (release func(), blocked []Lock, err error)
}

// Claim is what a writer wants for itself for a moment, and the locks it knows of.
type Claim struct {
	Principal string
	Tokens    []string
	Targets   []Target
	Lost      func() // called if others may have the targets before they are released, and must not wait; may be nil
}

// Target is one path of a Claim. Of two claims with the same path, or where the one has a deep path above one of
// the other, one waits.
type Target struct {
	Path string
	Deep bool // with everything below
	Need Need
}

// Need says which locks a writer must know of.
type Need uint8

// What a writer does at a Target.
const (
	NeedNothing Need = iota // no lock is in its way
	NeedWrite               // it changes what is there: locks that cover it, and those below if it is deep
	NeedMembers             // it adds or takes a member: locks that cover it. Many may do so at once
)

var (
	// ErrNoLock says that there is no such lock, or not for this path.
	ErrNoLock = errors.New("webdav: no such lock here")
	// ErrNotYours says that the lock is another user's.
	ErrNotYours = errors.New("webdav: the lock belongs to another user")
	// ErrTooManyLocks says that the table takes no more.
	ErrTooManyLocks = errors.New("webdav: too many locks")
)

// Conflict says that a lock cannot be granted because of others.
type Conflict struct{ With []Lock }

func (*Conflict) Error() string { return "webdav: another lock is in the way" }

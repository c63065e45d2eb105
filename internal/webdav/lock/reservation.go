package lock

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// reservationTable provides in-memory mutual exclusion on paths. It is safe for concurrent use.
type reservationTable struct {
	mu       sync.Mutex
	all      map[*reservation]bool
	released chan struct{} // closed and replaced whenever a reservation is released
}

type reservation struct{ targets []Target }

func newReservationTable() *reservationTable {
	return &reservationTable{all: map[*reservation]bool{}, released: make(chan struct{})}
}

// acquire implements Manager.Acquire on top of the table. findBlocking returns the locks that block the claim.
func (r *reservationTable) acquire(
	ctx context.Context, targets []Target, findBlocking func() ([]Lock, error),
) (release func(), blocked []Lock, err error) {
	if blocked, err := findBlocking(); err != nil || len(blocked) > 0 { // fail early instead of waiting first
		return nil, blocked, err
	}
	res, err := r.reserve(ctx, targets)
	if err != nil {
		return nil, nil, err
	}
	if blocked, err := findBlocking(); err != nil || len(blocked) > 0 { // the previous holder may have created a lock
		r.release(res)
		return nil, blocked, err
	}
	return func() { r.release(res) }, nil, nil
}

// reserve blocks until no other reservation overlaps targets, and then reserves them.
func (r *reservationTable) reserve(ctx context.Context, targets []Target) (*reservation, error) {
	for {
		r.mu.Lock()
		if !r.busy(targets) {
			defer r.mu.Unlock()
			return r.add(targets), nil
		}
		freed := r.released
		r.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// add records a reservation without checking for overlaps. The caller must hold r.mu.
func (r *reservationTable) add(targets []Target) *reservation {
	res := &reservation{targets}
	r.all[res] = true
	return res
}

// release removes a reservation and wakes up the waiting requests.
func (r *reservationTable) release(res *reservation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.all[res] {
		delete(r.all, res)
		close(r.released)
		r.released = make(chan struct{})
	}
}

// busy reports whether an existing reservation overlaps any of the targets. The caller must hold r.mu.
func (r *reservationTable) busy(targets []Target) bool {
	for others := range r.all {
		for _, o := range others.targets {
			if slices.ContainsFunc(targets, func(t Target) bool { return t.overlaps(o) }) {
				return true
			}
		}
	}
	return false
}

func (t Target) overlaps(o Target) bool {
	if t.Access == AccessMembers || o.Access == AccessMembers {
		// Requests may add members to a collection concurrently, but not while the collection is being locked.
		return t.Path == o.Path && (t.Access == AccessLock || o.Access == AccessLock)
	}
	return t.Path == o.Path || (t.Deep && davlock.IsBelow(t.Path, o.Path)) || (o.Deep && davlock.IsBelow(o.Path, t.Path))
}

// lockIndex looks up locks by path.
type lockIndex interface {
	Covering(path string) []Lock
	Below(path string) []Lock
}

func list(locks lockIndex, path string, below bool) []Lock {
	found := locks.Covering(path)
	if below {
		found = append(found, locks.Below(path)...)
	}
	return found
}

// blockingLocks returns the locks that apply to the claim's targets and for which the claim has no token.
func (c Claim) blockingLocks(locks lockIndex) (blocked []Lock) {
	for _, t := range c.Targets {
		if t.Access == AccessLock {
			continue
		}

		blocked = append(blocked, c.unsatisfiedLocks(locks, t.Path)...)
		if t.Deep && t.Access == AccessWrite {
			last := ""
			for _, l := range locks.Below(t.Path) {
				if l.Path != last {
					blocked = append(blocked, c.unsatisfiedLocks(locks, l.Path)...)
				}
				last = l.Path
			}
		}
	}

	slices.SortFunc(blocked, func(a, b Lock) int { return strings.Compare(a.Token, b.Token) })
	return slices.CompactFunc(blocked, func(a, b Lock) bool { return a.Token == b.Token })
}

// unsatisfiedLocks returns the locks that cover path, or nil if the claim has the token of one of them. Among shared
// locks, any one token is sufficient.
func (c Claim) unsatisfiedLocks(locks lockIndex, path string) []Lock {
	covering := locks.Covering(path)
	known := func(l Lock) bool { return l.Principal == c.Principal && slices.Contains(c.Tokens, l.Token) }
	if slices.ContainsFunc(covering, known) {
		return nil
	}
	return covering
}

package lock

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// Local is a Manager for a single process. It can persist its locks across restarts in a journal file; the most recent
// changes may be lost on power failure. It starts no goroutines.
type Local struct {
	mu           sync.Mutex
	journal      journal
	opened       bool
	locks        *davlock.Set
	reservations *reservationTable
}

// NewLocal returns a Local that persists its locks in file, or only in memory if file is empty. The file is read on
// first use.
func NewLocal(file string) *Local {
	return &Local{journal: journal{name: file}, locks: davlock.NewSet(), reservations: newReservationTable()}
}

// lock acquires loc.mu, loads the journal on first use and removes expired locks. On error, loc.mu is not held.
func (loc *Local) lock() (now time.Time, err error) {
	loc.mu.Lock()
	if !loc.opened {
		locks, err := loc.journal.open()
		if err != nil {
			loc.mu.Unlock()
			return now, fmt.Errorf("load lock journal: %w", err)
		}
		for _, l := range locks {
			loc.locks.Put(*l)
		}
		loc.opened = true
	}

	now = time.Now()
	loc.locks.Expire(now)
	return now, nil
}

// Create implements Manager.
func (loc *Local) Create(_ context.Context, l Lock) (Lock, error) {
	now, err := loc.lock()
	if err != nil {
		return Lock{}, err
	}
	defer loc.mu.Unlock()

	if with := loc.locks.Conflicts(l); len(with) > 0 {
		return Lock{}, &ConflictError{with}
	}
	if !loc.locks.HasCapacity(l) {
		return Lock{}, ErrTooManyLocks
	}

	l.Expires = now.Add(l.TTL)
	loc.locks.Put(l)
	if err := loc.persist(journalRecord{Lock: &l}); err != nil {
		loc.locks.Remove(l.Token)
		return Lock{}, err
	}
	return l, nil
}

// find returns the lock with the given token, provided that it covers path and belongs to principal.
func (loc *Local) find(token, path, principal string) (Lock, error) {
	l, ok := loc.locks.Find(token, path)
	switch {
	case !ok:
		return l, ErrNotFound
	case l.Principal != principal:
		return l, ErrNotOwner
	}
	return l, nil
}

// Refresh implements Manager.
func (loc *Local) Refresh(_ context.Context, token, path, principal string, ttl time.Duration) (Lock, error) {
	now, err := loc.lock()
	if err != nil {
		return Lock{}, err
	}
	defer loc.mu.Unlock()

	l, err := loc.find(token, path, principal)
	if err != nil {
		return Lock{}, err
	}

	l.TTL = ttl
	l.Expires = now.Add(ttl)
	loc.locks.Put(l)
	return l, loc.persist(journalRecord{Lock: &l})
}

// Unlock implements Manager.
func (loc *Local) Unlock(_ context.Context, token, path, principal string) error {
	if _, err := loc.lock(); err != nil {
		return err
	}
	defer loc.mu.Unlock()
	if _, err := loc.find(token, path, principal); err != nil {
		return err
	}
	loc.locks.Remove(token)
	return loc.persist(journalRecord{Removed: token})
}

// Drop implements Manager.
func (loc *Local) Drop(_ context.Context, path string, self bool) error {
	if _, err := loc.lock(); err != nil {
		return err
	}
	defer loc.mu.Unlock()
	for _, l := range loc.locks.Under(path, self) {
		loc.locks.Remove(l.Token)
		if err := loc.persist(journalRecord{Removed: l.Token}); err != nil {
			return err
		}
	}
	return nil
}

// List implements Manager.
func (loc *Local) List(path string, below bool) []Lock {
	if _, err := loc.lock(); err != nil {
		return nil // writers get the error from Acquire
	}
	defer loc.mu.Unlock()
	return list(loc.locks, path, below)
}

// Sync implements Manager. It does nothing, because a Local is always up to date.
func (loc *Local) Sync(context.Context) error { return nil }

// Acquire implements Manager.
func (loc *Local) Acquire(ctx context.Context, c Claim) (release func(), blocked []Lock, err error) {
	return loc.reservations.acquire(ctx, c.Targets, func() ([]Lock, error) {
		if _, err := loc.lock(); err != nil {
			return nil, err
		}
		defer loc.mu.Unlock()
		return c.blockingLocks(loc.locks), nil
	})
}

// persist writes a change to the journal, compacting the file when most of its records are obsolete.
func (loc *Local) persist(r journalRecord) error {
	return loc.journal.add(r, loc.locks.Len(), loc.locks.All())
}

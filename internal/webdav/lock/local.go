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

// lock acquires s.mu, loads the journal on first use and removes expired locks. On error, s.mu is not held.
func (s *Local) lock() (now time.Time, err error) {
	s.mu.Lock()
	if !s.opened {
		locks, err := s.journal.open()
		if err != nil {
			s.mu.Unlock()
			return now, fmt.Errorf("load lock journal: %w", err)
		}
		for _, l := range locks {
			s.locks.Put(*l)
		}
		s.opened = true
	}
	now = time.Now()
	s.locks.Expire(now)
	return now, nil
}

// Create implements Manager.
func (s *Local) Create(_ context.Context, l Lock) (Lock, error) {
	now, err := s.lock()
	if err != nil {
		return Lock{}, err
	}
	defer s.mu.Unlock()
	if with := s.locks.Conflicts(l); len(with) > 0 {
		return Lock{}, &ConflictError{with}
	}
	if !s.locks.HasCapacity(l) {
		return Lock{}, ErrTooManyLocks
	}
	l.Expires = now.Add(l.TTL)
	s.locks.Put(l)
	if err := s.persist(journalRecord{Lock: &l}); err != nil {
		s.locks.Remove(l.Token)
		return Lock{}, err
	}
	return l, nil
}

// find returns the lock with the given token, provided that it covers path and belongs to principal.
func (s *Local) find(token, path, principal string) (Lock, error) {
	l, ok := s.locks.Find(token, path)
	switch {
	case !ok:
		return l, ErrNotFound
	case l.Principal != principal:
		return l, ErrNotOwner
	}
	return l, nil
}

// Refresh implements Manager.
func (s *Local) Refresh(_ context.Context, token, path, principal string, ttl time.Duration) (Lock, error) {
	now, err := s.lock()
	if err != nil {
		return Lock{}, err
	}
	defer s.mu.Unlock()
	l, err := s.find(token, path, principal)
	if err != nil {
		return Lock{}, err
	}
	l.TTL = ttl
	l.Expires = now.Add(ttl)
	s.locks.Put(l)
	return l, s.persist(journalRecord{Lock: &l})
}

// Unlock implements Manager.
func (s *Local) Unlock(_ context.Context, token, path, principal string) error {
	if _, err := s.lock(); err != nil {
		return err
	}
	defer s.mu.Unlock()
	if _, err := s.find(token, path, principal); err != nil {
		return err
	}
	s.locks.Remove(token)
	return s.persist(journalRecord{Removed: token})
}

// Drop implements Manager.
func (s *Local) Drop(_ context.Context, path string, self bool) error {
	if _, err := s.lock(); err != nil {
		return err
	}
	defer s.mu.Unlock()
	for _, l := range s.locks.Under(path, self) {
		s.locks.Remove(l.Token)
		if err := s.persist(journalRecord{Removed: l.Token}); err != nil {
			return err
		}
	}
	return nil
}

// List implements Manager.
func (s *Local) List(path string, below bool) []Lock {
	if _, err := s.lock(); err != nil {
		return nil // writers get the error from Acquire
	}
	defer s.mu.Unlock()
	return list(s.locks, path, below)
}

// Sync implements Manager. It does nothing, because a Local is always up to date.
func (s *Local) Sync(context.Context) error { return nil }

// Acquire implements Manager.
func (s *Local) Acquire(ctx context.Context, c Claim) (release func(), blocked []Lock, err error) {
	return s.reservations.acquire(ctx, c.Targets, func() ([]Lock, error) {
		if _, err := s.lock(); err != nil {
			return nil, err
		}
		defer s.mu.Unlock()
		return c.blockingLocks(s.locks), nil
	})
}

// persist writes a change to the journal, compacting the file when most of its records are obsolete.
func (s *Local) persist(r journalRecord) error {
	return s.journal.add(r, s.locks.Len(), s.locks.All())
}

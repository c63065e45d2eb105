package lock

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// reservationTable provides in-memory mutual exclusion on paths. It is safe for concurrent use.
type holds struct {
	mu    sync.Mutex
	all   map[*held]bool
	freed chan struct{} // closed and replaced whenever a reservation is released
}

type held struct{ targets []Target }

func newHolds() *holds { return &holds{all: map[*held]bool{}, freed: make(chan struct{})} }

// acquire implements Manager.Acquire on top of the table. findBlocking returns the locks that block the claim.
func (h *holds) hold(ctx context.Context, targets []Target, look func() ([]Lock, error)) (release func(), blocked []Lock, err error) {
	if blocked, err := look(); err != nil || len(blocked) > 0 { // fail early instead of waiting first
		return nil, blocked, err
	}
	mine, err := h.take(ctx, targets)
	if err != nil {
		return nil, nil, err
	}
	if blocked, err := look(); err != nil || len(blocked) > 0 { // the previous holder may have created a lock
		h.end(mine)
		return nil, blocked, err
	}
	return func() { h.end(mine) }, nil, nil
}

// reserve blocks until no other reservation overlaps targets, and then reserves them.
func (h *holds) take(ctx context.Context, targets []Target) (*held, error) {
	for {
		h.mu.Lock()
		if !h.busy(targets) {
			defer h.mu.Unlock()
			return h.put(targets), nil
		}
		freed := h.freed
		h.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// add records a reservation without checking for overlaps. The caller must hold h.mu.
func (h *holds) put(targets []Target) *held {
	mine := &held{targets}
	h.all[mine] = true
	return mine
}

// release removes a reservation and wakes up the waiting requests.
func (h *holds) end(mine *held) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.all[mine] {
		delete(h.all, mine)
		close(h.freed)
		h.freed = make(chan struct{})
	}
}

// busy reports whether an existing reservation overlaps any of the targets. The caller must hold h.mu.
func (h *holds) busy(targets []Target) bool {
	for others := range h.all {
		for _, o := range others.targets {
			if slices.ContainsFunc(targets, func(t Target) bool { return t.collides(o) }) {
				return true
			}
		}
	}
	return false
}

func (t Target) collides(o Target) bool {
	if t.Need == NeedMembers || o.Need == NeedMembers {
		// Requests may add members to a collection concurrently, but not while the collection is being locked.
		return t.Path == o.Path && (t.Need == NeedNothing || o.Need == NeedNothing)
	}
	return t.Path == o.Path || t.Deep && davlock.IsBelow(t.Path, o.Path) || o.Deep && davlock.IsBelow(o.Path, t.Path)
}

// lockIndex looks up locks by path.
type lookup interface {
	Covering(path string) []Lock
	Below(path string) []Lock
}

func list(locks lookup, path string, below bool) []Lock {
	found := locks.Covering(path)
	if below {
		found = append(found, locks.Below(path)...)
	}
	return found
}

// blockingLocks returns the locks that apply to the claim's targets and for which the claim has no token.
func (c Claim) blocked(locks lookup) (blocked []Lock) {
	for _, t := range c.Targets {
		if t.Need == NeedNothing {
			continue
		}
		blocked = append(blocked, c.missing(locks, t.Path)...)
		if t.Deep && t.Need == NeedWrite {
			last := ""
			for _, l := range locks.Below(t.Path) {
				if l.Path != last {
					blocked = append(blocked, c.missing(locks, l.Path)...)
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
func (c Claim) missing(locks lookup, path string) []Lock {
	covering := locks.Covering(path)
	known := func(l Lock) bool { return l.Principal == c.Principal && slices.Contains(c.Tokens, l.Token) }
	if slices.ContainsFunc(covering, known) {
		return nil
	}
	return covering
}

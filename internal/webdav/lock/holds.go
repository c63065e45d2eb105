package lock

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// holds are the targets that somebody has for himself at the moment.
type holds struct {
	mu    sync.Mutex
	all   map[*held]bool
	freed chan struct{} // closed when one ends
}

type held struct{ targets []Target }

func newHolds() *holds { return &holds{all: map[*held]bool{}, freed: make(chan struct{})} }

// hold is Locks.Hold, where look finds the locks in the way.
func (h *holds) hold(ctx context.Context, targets []Target, look func() ([]Lock, error)) (release func(), blocked []Lock, err error) {
	if blocked, err := look(); err != nil || len(blocked) > 0 { // nobody waits to be refused
		return nil, blocked, err
	}
	mine, err := h.take(ctx, targets)
	if err != nil {
		return nil, nil, err
	}
	if blocked, err := look(); err != nil || len(blocked) > 0 { // by who held them before
		h.end(mine)
		return nil, blocked, err
	}
	return func() { h.end(mine) }, nil, nil
}

// take waits until nobody else holds the targets.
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

// put is for who has the mutex, and knows that nobody else holds the targets.
func (h *holds) put(targets []Target) *held {
	mine := &held{targets}
	h.all[mine] = true
	return mine
}

// end lets others have what was held.
func (h *holds) end(mine *held) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.all[mine] {
		delete(h.all, mine)
		close(h.freed)
		h.freed = make(chan struct{})
	}
}

// busy says whether somebody holds one of the targets.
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
		// Many add members at once, but not while the collection is being locked.
		return t.Path == o.Path && (t.Need == NeedNothing || o.Need == NeedNothing)
	}
	return t.Path == o.Path || t.Deep && davlock.IsBelow(t.Path, o.Path) || o.Deep && davlock.IsBelow(o.Path, t.Path)
}

// lookup finds locks by path.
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

// blocked are the locks whose tokens the claim lacks.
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

// missing are the locks of the path, unless the claim knows one of them: of shared locks any one will do.
func (c Claim) missing(locks lookup, path string) []Lock {
	covering := locks.Covering(path)
	known := func(l Lock) bool { return l.Principal == c.Principal && slices.Contains(c.Tokens, l.Token) }
	if slices.ContainsFunc(covering, known) {
		return nil
	}
	return covering
}

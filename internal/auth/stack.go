package auth

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/router"
)

// Config is what all actions of a node share.
type Config struct {
	Throttle Throttle
	Log      *slog.Logger // is told of servers that go down and come back; nil: nobody is
}

// Stack makes the actions of one node. What they remember and count is theirs together; Close ends it.
type Stack struct {
	keyed    *keyed // of the memories; its key never leaves the process
	cookies  *keyed // of what clients keep
	throttle *throttle
	log      *slog.Logger
	flights  sync.WaitGroup

	mu       sync.Mutex
	backEnds []named
	tallies  map[Label]*tally
}

type named struct {
	label   Label
	backEnd Authenticator
}

// New makes a Stack.
func New(cfg Config) *Stack {
	log := cfg.Log
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Stack{
		log:      log,
		keyed:    newKeyed(randomKey()),
		cookies:  newKeyed(randomKey()),
		throttle: newThrottle(cfg.Throttle),
		tallies:  map[Label]*tally{},
	}
}

// Share has failed logins counted on all nodes of a cluster, under names that key makes: it is the same on all of
// them. It must be called before the first request. Without it this node counts alone.
func (s *Stack) Share(key []byte, with Shared) {
	s.throttle.keyed, s.throttle.shared = newKeyed(key), with
}

func randomKey() []byte {
	key := make([]byte, 32)
	rand.Read(key) // it never fails
	return key
}

// Menu is what rules can name of back ends: each under its name, and with -next behind it.
func (s *Stack) Menu(builds map[string]Build) router.Menu {
	actions := map[string]router.Builder{}
	for name, build := range builds {
		actions[name] = s.Action(build, false)
		actions[name+"-next"] = s.Action(build, true)
	}
	return router.Menu{Actions: actions}
}

// Action makes a rule's action of a back end. With next, refused credentials go on to the next rule, which may
// know them; a client that presented none is answered 401 all the same, as in uWSGI.
func (s *Stack) Action(build Build, next bool) router.Builder {
	return func(args string, scope *router.Scope) (router.Action, error) {
		a, err := build(args, scope)
		if err != nil {
			return nil, err
		}
		g := s.guard(scope.Action, a)
		g.next, g.ahead, g.rule = next, scope.Ahead(), args
		scope.Offer(g)
		scope.Unsee(router.Identities...)
		scope.OnePath()
		if g.how.Cookie > 0 {
			scope.OwnCookies()
		}
		return g.run, nil
	}
}

// guard puts the stack around a back end.
func (s *Stack) guard(action string, a Authenticator) *guard {
	g := &guard{Authenticator: a, action: action, stack: s, ahead: nothingAhead}
	if c, ok := a.(interface{ common() Common }); ok {
		g.how = c.common()
	}
	if g.how.Cache > 0 {
		g.memory = newMemory(s.keyed, g.how, &s.flights)
	}
	if g.how.Slots > 0 {
		g.gate = newGate(g.how.Slots, g.how.Queue)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	label := g.label()
	s.backEnds = append(s.backEnds, named{label, a})
	for _, server := range servers(a) {
		server.tell(s.log.With("action", label.Action, "challenge", label.Challenge))
	}
	if s.tallies[label] == nil {
		s.tallies[label] = new(tally)
	}
	g.tally = s.tallies[label]
	return g
}

// Close ends every back end. No request may be under way.
func (s *Stack) Close() error {
	s.flights.Wait() // nobody waits for them, so they were told to end
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, n := range s.backEnds {
		if c, ok := n.backEnd.(interface{ Close() error }); ok {
			errs = append(errs, c.Close())
		}
	}
	s.backEnds = nil
	return errors.Join(errs...)
}

// Probe asks every back end that can tell whether its server is there, and says which are not.
func (s *Stack) Probe(ctx context.Context) error {
	s.mu.Lock()
	backEnds := slices.Clone(s.backEnds)
	s.mu.Unlock()
	var errs []error
	for _, n := range backEnds {
		if p, ok := n.backEnd.(interface{ Probe(context.Context) error }); ok {
			if err := p.Probe(ctx); err != nil {
				errs = append(errs, fmt.Errorf("%s (%s): %w", n.label.Action, n.label.Challenge, err))
			}
		}
	}
	return errors.Join(errs...)
}

// Label tells actions apart: rules with the same name and challenge are counted together.
type Label struct{ Action, Challenge string }

// Stats counts since the start what was said of credentials.
type Stats struct {
	Label
	Accepted, Rejected, Forbidden, Unavailable, Continued, Throttled uint64 // by what the client was told

	Remembered uint64        // of these, answered from memory
	Stale      uint64        // of these, because the back end could not tell
	Asked      uint64        // calls of the back end
	Busy       uint64        // calls that found the queue full
	Panics     uint64        // calls that panicked
	Under      int64         // calls now, waiting ones included
	Took       time.Duration // all calls together

	Servers []Server // that are asked
}

// Stats are the counters now, sorted by name.
func (s *Stack) Stats() (all []Stats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for label, t := range s.tallies {
		stats := t.stats(label)
		for _, n := range s.backEnds {
			if n.label != label {
				continue
			}
			for _, h := range servers(n.backEnd) {
				stats.Servers = h.with(stats.Servers)
			}
		}
		all = append(all, stats)
	}
	slices.SortFunc(all, func(a, b Stats) int {
		return cmp.Or(cmp.Compare(a.Action, b.Action), cmp.Compare(a.Challenge, b.Challenge))
	})
	return all
}

// Throttled counts logins that were turned away.
func (s *Stack) Throttled() ThrottleStats { return s.throttle.stats() }

// tally is Stats while it is counted.
type tally struct {
	outcomes                       [throttled + 1]atomic.Uint64
	remembered, stale, asked, busy atomic.Uint64
	panics                         atomic.Uint64
	under, took                    atomic.Int64
}

func (t *tally) stats(label Label) Stats {
	return Stats{
		Label:    label,
		Accepted: t.outcomes[Accept].Load(), Rejected: t.outcomes[Reject].Load(), Forbidden: t.outcomes[Forbidden].Load(),
		Unavailable: t.outcomes[Unavailable].Load(), Continued: t.outcomes[Continue].Load(),
		Throttled: t.outcomes[throttled].Load(), Panics: t.panics.Load(),
		Remembered: t.remembered.Load(), Stale: t.stale.Load(), Asked: t.asked.Load(), Busy: t.busy.Load(),
		Under: t.under.Load(), Took: time.Duration(t.took.Load()),
	}
}

// count counts one answer to a client.
func (t *tally) count(res Result) {
	t.outcomes[res.Outcome].Add(1)
	switch res.from {
	case fromMemory:
		t.remembered.Add(1)
	case fromStale:
		t.stale.Add(1)
	}
}

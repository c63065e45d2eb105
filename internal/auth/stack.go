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
	cacheHasher  *keyedHasher // of the memories; its key never leaves the process
	cookieHasher *keyedHasher // of what clients keep
	throttle     *loginThrottle
	log          *slog.Logger
	calls        sync.WaitGroup

	mu       sync.Mutex
	backends []labeledBackend
	counters map[Label]*actionCounters
}

type labeledBackend struct {
	label   Label
	backend Authenticator
}

// New makes a Stack.
func New(cfg Config) *Stack {
	log := cfg.Log
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Stack{
		log:          log,
		cacheHasher:  newKeyedHasher(randomKey()),
		cookieHasher: newKeyedHasher(randomKey()),
		throttle:     newThrottle(cfg.Throttle),
		counters:     map[Label]*actionCounters{},
	}
}

// Share has failed logins counted on all nodes of a cluster, under names that key makes: it is the same on all of
// them. It must be called before the first request. Without it this node counts alone.
func (s *Stack) Share(key []byte, with Shared) {
	s.throttle.hasher, s.throttle.shared = newKeyedHasher(key), with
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
		g := s.newAction(scope.Action, a)
		g.next, g.laterRules, g.args = next, scope.Ahead(), args
		scope.Offer(g)
		scope.Unsee(router.Identities...)
		scope.OnePath()
		if g.opts.Cookie > 0 {
			scope.OwnCookies()
		}
		return g.run, nil
	}
}

// newAction puts the stack around a back end.
func (s *Stack) newAction(action string, a Authenticator) *authAction {
	g := &authAction{Authenticator: a, action: action, stack: s, laterRules: noLaterRules}
	if c, ok := a.(interface{ backendOptions() Common }); ok {
		g.opts = c.backendOptions()
	}
	if g.opts.Cache > 0 {
		g.cache = newCredentialCache(s.cacheHasher, g.opts, &s.calls)
	}
	if g.opts.MaxConcurrent > 0 {
		g.sem = newSemaphore(g.opts.MaxConcurrent, g.opts.MaxQueued)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	label := g.label()
	s.backends = append(s.backends, labeledBackend{label, a})
	for _, server := range backendServers(a) {
		server.setLogger(s.log.With("action", label.Action, "challenge", label.Challenge))
	}
	if s.counters[label] == nil {
		s.counters[label] = new(actionCounters)
	}
	g.counters = s.counters[label]
	return g
}

// Close ends every back end. No request may be under way.
func (s *Stack) Close() error {
	s.calls.Wait() // nobody waits for them, so they were told to end
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, n := range s.backends {
		if c, ok := n.backend.(interface{ Close() error }); ok {
			errs = append(errs, c.Close())
		}
	}
	s.backends = nil
	return errors.Join(errs...)
}

// Probe asks every back end that can tell whether its server is there, and says which are not.
func (s *Stack) Probe(ctx context.Context) error {
	s.mu.Lock()
	backends := slices.Clone(s.backends)
	s.mu.Unlock()
	var errs []error
	for _, n := range backends {
		if p, ok := n.backend.(interface{ Probe(context.Context) error }); ok {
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
	for label, t := range s.counters {
		stats := t.stats(label)
		for _, n := range s.backends {
			if n.label != label {
				continue
			}
			for _, h := range backendServers(n.backend) {
				stats.Servers = h.mergeInto(stats.Servers)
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

// actionCounters is Stats while it is counted.
type actionCounters struct {
	outcomes                             [throttled + 1]atomic.Uint64
	cacheHits, stale, backendCalls, busy atomic.Uint64
	panics                               atomic.Uint64
	inFlight, took                       atomic.Int64
}

func (t *actionCounters) stats(label Label) Stats {
	return Stats{
		Label:    label,
		Accepted: t.outcomes[Accept].Load(), Rejected: t.outcomes[Reject].Load(), Forbidden: t.outcomes[Forbidden].Load(),
		Unavailable: t.outcomes[Unavailable].Load(), Continued: t.outcomes[Continue].Load(),
		Throttled: t.outcomes[throttled].Load(), Panics: t.panics.Load(),
		Remembered: t.cacheHits.Load(), Stale: t.stale.Load(), Asked: t.backendCalls.Load(), Busy: t.busy.Load(),
		Under: t.inFlight.Load(), Took: time.Duration(t.took.Load()),
	}
}

// count counts one answer to a client.
func (t *actionCounters) count(res Result) {
	t.outcomes[res.Outcome].Add(1)
	switch res.source {
	case fromCache:
		t.cacheHits.Add(1)
	case fromStaleCache:
		t.stale.Add(1)
	}
}

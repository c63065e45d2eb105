// Package moves keeps a singleton single while restarts move it from one legion to another. A singleton is a daemon, cron job,
// lord hook or floating address of a legion.
//
// Two legions have independent leases, so both lords would run the singleton while the nodes have different configurations. A node
// that starts therefore compares its singletons with those of the live members. It is no candidate of the receiving legion while
// one of them can run the singleton in another. Once the node is cleared for a legion it stays so, and the nodes that start later
// wait for it. Only a node that was cut off checks again, because the other nodes may have taken it for down.
//
// A reload keeps the results. It has its own check, which refuses a move.
//
// A lease for each daemon would avoid the problem, but needs a stable identity for every command.
package moves

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion"
)

const (
	// cutOffAfter is how long a node may be paused or without a raft leader before it checks again.
	cutOffAfter = 2 * time.Second
	// replyWait is how long a check waits for a live member that does not reply. Without a limit, one faulty node could keep
	// every legion from electing a lord.
	replyWait = 5 * time.Second

	pendingInterval  = 100 * time.Millisecond // between two rounds while the result is unknown
	conflictInterval = 500 * time.Millisecond // between two rounds while there is a conflict
)

var reportMethod = host.Method[request, report]{Name: "legion.singletons", Timeout: time.Second}

type request struct {
	Key string `json:"key"` // of the HMACs in the report
}

// Config is the configuration of one legion on this node.
type Config struct {
	Candidate  bool              // the node's valor is above 0
	Singletons map[string]string // a label for messages, by the identity that is compared
}

// Member is this node's membership in a legion. A [legion.Legion] implements it.
type Member interface {
	HasLeft() bool
	KnowsCandidate(id string) bool
}

// Deps holds the dependencies of a Checker.
type Deps struct {
	Host        *host.Host
	Incarnation uint64
	Resumed     bool // the node continues after a reload or an upgrade
	Member      func(legion string) Member
	Leader      func() string // returns the ID of the control group's leader, or ""
	State       func(legion string) lord.State
	// CommittedState reads a legion's lease from the raft leader.
	CommittedState func(ctx context.Context, legion string) (lord.State, error)
	Log            *slog.Logger
}

// Checker decides in which legions this node may become lord. It is safe for concurrent use.
type Checker struct {
	deps Deps
	key  string
	wake chan struct{}

	mu          sync.Mutex
	legions     map[string]Config           // replaced, never modified
	waiting     map[string]legion.MoveCheck // the legions for which this node is not cleared
	generation  int                         // incremented when the check restarts, or the legions change
	connectedAt *clock.Reading              // when this node last knew a raft leader; nil before the first call of Result
}

// NewChecker returns the Checker for a node's legions, which are indexed by name, and lets other nodes request its singletons.
func NewChecker(legions map[string]Config, deps Deps) *Checker {
	c := &Checker{deps: deps, legions: legions, key: rand.Text(), wake: make(chan struct{}, 1)}
	c.restart()

	waited, _ := host.State(deps.Host, "legion_moves", c.waitingLegions)
	if deps.Resumed {
		maps.DeleteFunc(c.waiting, func(name string, _ legion.MoveCheck) bool { return !slices.Contains(waited, name) })
	}

	reportMethod.Register(deps.Host, func(_ context.Context, from string, r request) (report, error) {
		return c.report(from, r.Key), nil
	})
	return c
}

// SetLegions replaces the singletons after a reload that has kept the process. Like any reload, it keeps the results.
func (c *Checker) SetLegions(legions map[string]Config) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
	c.legions = legions
	maps.DeleteFunc(c.waiting, func(name string, _ legion.MoveCheck) bool { return len(legions[name].Singletons) == 0 })
}

func (c *Checker) currentLegions() map[string]Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.legions
}

// restart discards the results. The caller must hold c.mu once c is shared.
func (c *Checker) restart() {
	c.generation++
	c.waiting = map[string]legion.MoveCheck{}
	for name, l := range c.legions {
		if l.Candidate && len(l.Singletons) > 0 {
			c.waiting[name] = legion.MoveCheck{Pending: true}
		}
	}

	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Result implements legion.Deps.CheckMoves. It also detects that the node was cut off, so that a node that resumes after a pause
// cannot accept a lease before the check restarts.
func (c *Checker) Result(name string, now clock.Reading) legion.MoveCheck {
	connected := c.deps.Leader() != ""
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connectedAt != nil && now.MaxSince(*c.connectedAt) > cutOffAfter {
		c.restart()
	}
	if connected || c.connectedAt == nil {
		c.connectedAt = &now
	}
	return c.waiting[name]
}

func (c *Checker) waitingLegions() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.waiting))
}

// report describes this node to the node caller.
func (c *Checker) report(caller, key string) report {
	r := report{Incarnation: c.deps.Incarnation, Legions: map[string]legionReport{}, Live: map[string]uint64{}}
	for _, m := range c.deps.Host.LiveMembers() {
		r.Live[m.ID] = m.Incarnation
	}

	waiting := c.waitingLegions()
	for name, l := range c.currentLegions() {
		member := c.deps.Member(name)
		holds := instance{c.deps.Host.ID(), c.deps.Incarnation}.holds(c.deps.State(name))
		out := legionReport{
			Candidate:   l.Candidate,
			Cleared:     l.Candidate && (holds || !slices.Contains(waiting, name)),
			Left:        member.HasLeft() && !holds,
			KnowsCaller: member.KnowsCandidate(caller),
		}
		for identity := range l.Singletons {
			out.Singletons = append(out.Singletons, digest(key, identity))
		}
		r.Legions[name] = out
	}
	return r
}

// holds reports whether the lease s is granted to i.
func (i instance) holds(s lord.State) bool {
	return s.Phase != lord.Vacant && s.Holder == i.id && s.Incarnation == i.incarnation
}

func digest(key, identity string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(identity))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

// Run checks the legions for which this node is not cleared, until ctx is done. It sends no requests while there is none.
func (c *Checker) Run(ctx context.Context, ready func()) error {
	ready()
	peers := &peerReports{host: c.deps.Host, key: c.key, records: map[instance]*record{}}
	for {
		var retry <-chan time.Time
		var changed <-chan struct{}
		if len(c.waitingLegions()) > 0 {
			changed = c.deps.Host.Changed()
			retry = time.After(c.check(ctx, peers))
		}

		select {
		case <-retry:
		case <-changed:
		case <-c.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

// check runs one round, and returns the time until the next.
func (c *Checker) check(ctx context.Context, peers *peerReports) time.Duration {
	leader := c.deps.Leader()
	if leader == "" { // no lease can be granted, and this node may not know the members yet
		return pendingInterval
	}

	c.mu.Lock()
	generation := c.generation
	c.mu.Unlock()

	id := c.deps.Host.ID()
	self := c.report(id, c.key)
	if complete := peers.refresh(ctx, leader, self); !complete {
		return pendingInterval
	}

	for _, name := range c.waitingLegions() {
		conflict := c.describe(name, c.unresolved(ctx, peers, conflicts(id, self, peers.reports(), name)))
		c.setResult(generation, name, conflict)
	}
	return conflictInterval
}

// unresolved omits the conflicts whose node cannot run the singleton, because its legion is stopped, or because the node is gone
// and so is its lease.
func (c *Checker) unresolved(ctx context.Context, peers *peerReports, all []conflict) []conflict {
	leases := map[string]lord.State{}
	for _, found := range all {
		if _, known := leases[found.legion]; known {
			continue
		}

		readCtx, cancel := context.WithTimeout(ctx, reportMethod.Timeout)
		s, err := c.deps.CommittedState(readCtx, found.legion) // the local replica may have missed a start
		cancel()
		if err != nil {
			return all
		}
		leases[found.legion] = s
	}

	return slices.DeleteFunc(all, func(found conflict) bool {
		s := leases[found.legion]
		if goneFor, gone := peers.goneFor(found.node); gone { // a legion that has lost all members never expires its lease
			return !found.node.holds(s) || goneFor > s.Timing.ExpiryWait()
		}
		return s.Maintenance.Stopped && s.Phase == lord.Vacant
	})
}

// describe returns a line about one singleton of the named legion that has conflicts, or "" if there are none.
func (c *Checker) describe(name string, all []conflict) string {
	labels := map[string]string{}
	for identity, label := range c.currentLegions()[name].Singletons {
		labels[digest(c.key, identity)] = label
	}

	nodes := map[string][]string{}
	for _, found := range all {
		where := labels[found.singleton] + " is still in legion " + found.legion
		nodes[where] = append(nodes[where], c.deps.Host.Name(found.node.id))
	}
	if len(nodes) == 0 {
		return ""
	}

	first := slices.Min(slices.Collect(maps.Keys(nodes)))
	slices.Sort(nodes[first])
	return first + " on " + host.ListNames(slices.Compact(nodes[first]))
}

// setResult stores the result of a round, unless the check has restarted since the round began.
func (c *Checker) setResult(generation int, name, conflict string) {
	c.mu.Lock()
	if generation != c.generation {
		c.mu.Unlock()
		return
	}

	previous := c.waiting[name].Conflict
	c.waiting[name] = legion.MoveCheck{Conflict: conflict}
	if conflict == "" {
		delete(c.waiting, name)
	}
	c.mu.Unlock()

	switch conflict {
	case previous:
	case "":
		c.deps.Log.Info("this node no longer awaits a move between legions", "legion", name)
	default:
		c.deps.Log.Warn("this node awaits a move between legions; it cannot become lord until all nodes have the same configuration",
			"legion", name, "reason", conflict)
	}
}

package ratelimit

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Local is a Group that counts in this process's memory only, with the monotonic clock as cluster time. It is safe for
// concurrent use.
type Local struct {
	replica *Replica

	mu    sync.Mutex
	start time.Time // when cluster time was 0
	index uint64
}

// NewLocal returns a group without any state.
func NewLocal() *Local { return &Local{replica: NewReplica(), start: time.Now()} }

// NewClient returns a client of the group. Its methods never wait.
func (g *Local) NewClient() *Client { return NewClient(g, g.replica, nil) }

// Do applies an op directly.
func (g *Local) Do(_ context.Context, o []byte) (op.Result, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	at := time.Since(g.start)
	g.index++
	g.replica.Advance(at)
	return g.replica.Apply(g.index, at, o), nil
}

// Save writes the unexpired counts to w.
func (g *Local) Save(w io.Writer) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.replica.Advance(time.Since(g.start))
	g.replica.sweepAll() // only ops sweep, so an idle group still has the keys of the last partition
	return g.replica.Snapshot()(w)
}

// Load restores the counts that Save wrote. It must be called before the first op. Cluster time continues where it
// stopped, so the time between the two calls is lost, as it is in an election.
func (g *Local) Load(r io.Reader) error {
	adopt, err := g.replica.Restore(r)
	if err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	adopt()
	g.start = time.Now().Add(-g.replica.state.at)
	return nil
}

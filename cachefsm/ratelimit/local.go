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
func (l *Local) NewClient() *Client { return NewClient(l, l.replica, nil) }

// Do applies an op directly.
func (l *Local) Do(_ context.Context, o []byte) (op.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := time.Since(l.start)
	l.index++
	l.replica.Advance(at)
	return l.replica.Apply(l.index, at, o), nil
}

// Save writes the unexpired counts to w.
func (l *Local) Save(w io.Writer) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.replica.Advance(time.Since(l.start))
	l.replica.sweepAll() // only ops sweep, so an idle group still has the keys of the last partition
	return l.replica.Snapshot()(w)
}

// Load restores the counts that Save wrote. It must be called before the first op. Cluster time continues where it
// stopped, so the time between the two calls is lost, as it is in an election.
func (l *Local) Load(r io.Reader) error {
	adopt, err := l.replica.Restore(r)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	adopt()
	l.start = time.Now().Add(-l.replica.state.at)
	return nil
}

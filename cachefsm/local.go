package cachefsm

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// Local is a table of this node alone: the same ops, no cluster, nothing kept over a restart.
type Local struct {
	clock clock.Clock
	mu    sync.Mutex
	table Table
	at    time.Duration // since the boot, as it was
	read  time.Time     // then
}

// NewLocal makes a table local. The clock may be nil for the machine's.
func NewLocal(t Table, c clock.Clock) *Local {
	if c == nil {
		c = clock.System{}
	}
	return &Local{clock: c, table: t}
}

// Do runs an op.
func (l *Local) Do(_ context.Context, o []byte) (op.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := l.advance()
	return l.table.Apply(0, at, o), nil
}

// Read runs an op that changes nothing. It is always fresh.
func (l *Local) Read(_ context.Context, o []byte, _ bool) (op.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advance()
	return l.table.Read(o), nil
}

// advance asks the kernel's clocks once in a millisecond: each costs a system call, and a request may ask a cache often.
func (l *Local) advance() time.Duration {
	if now := time.Now(); l.read.IsZero() || now.Sub(l.read) >= time.Millisecond {
		l.at, l.read = l.clock.Now().Boot, now
		l.table.Advance(l.at)
	}
	return l.at
}

package cachefsm

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// LocalStore runs a state machine on this node only. It accepts the same ops as a Group, but nothing is replicated or
// persisted. It is safe for concurrent use.
type LocalStore struct {
	clock clock.Clock
	mu    sync.Mutex
	table StateMachine
	at    time.Duration // last reading of the boot clock
	read  time.Time     // when that reading was taken
}

// NewLocalStore returns a LocalStore for t. If c is nil, it uses the system clock.
func NewLocalStore(t StateMachine, c clock.Clock) *LocalStore {
	if c == nil {
		c = clock.System{}
	}
	return &LocalStore{clock: c, table: t}
}

// Do applies an op and returns its result. The error is always nil.
func (l *LocalStore) Do(_ context.Context, o []byte) (op.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := l.advance()
	return l.table.Apply(0, at, o), nil
}

// Read runs a read-only op. The result is never stale.
func (l *LocalStore) Read(_ context.Context, o []byte, _ bool) (op.Result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advance()
	return l.table.Read(o), nil
}

// advance moves the state machine's clock forward and returns it. It reads the kernel clocks at most once per
// millisecond, because each costs a system call and one request may access a cache many times.
func (l *LocalStore) advance() time.Duration {
	if now := time.Now(); l.read.IsZero() || now.Sub(l.read) >= time.Millisecond {
		l.at = l.clock.Now().Boot
		l.read = now
		l.table.Advance(l.at)
	}
	return l.at
}

package cachefsm

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
)

// gatedRestore is a state machine whose Restore waits for a result from gate.
type gatedRestore struct {
	*cache.StateMachine
	gate chan error
}

func (g gatedRestore) Restore(r io.Reader) (func(), error) {
	if err := <-g.gate; err != nil {
		return nil, err
	}
	return g.StateMachine.Restore(r)
}

// This test uses real time, because goroutines that wait for a mutex stop virtual time.
func TestRestoreInBackgroundDelaysOpsButNotOpen(t *testing.T) {
	o := Options{Name: "cache", ID: "n1", Dir: t.TempDir(), Timeout: 10 * time.Millisecond, RestoreInBackground: true}
	run := func(gate chan error, use func(ctx context.Context, g *Group)) error {
		t.Helper()
		o.Incarnation++
		o.StateMachine = gatedRestore{cache.New(), gate}
		g, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- g.Run(ctx, func() {}) }()
		use(ctx, g)
		cancel()
		return <-done
	}

	increment := func(ctx context.Context, g *Group, want int64) {
		t.Helper()
		if r, err := g.Do(ctx, inc("k")); err != nil || r.Num != want {
			t.Errorf("increment returned %+v, %v; want %d", r, err, want)
		}
	}

	err := run(nil, func(ctx context.Context, g *Group) {
		_ = g.Bootstrap([]string{"n1"}) // the increments fail if this does
		_, _ = g.Do(ctx, cache.Define(cache.Spec{Name: "c", Items: 10}))
		increment(ctx, g, 1)
		if err := g.raft.Snapshot().Error(); err != nil {
			t.Error(err)
		}
		increment(ctx, g, 2)
	})
	if err != nil {
		t.Fatal(err)
	}

	gate, damaged := make(chan error, 1), errors.New("damaged")
	err = run(gate, func(ctx context.Context, g *Group) {
		gate <- damaged
		if r, err := g.Do(ctx, inc("other")); err == nil {
			t.Errorf("an op returned %+v although the state is missing", r)
		}
	})

	if !errors.Is(err, damaged) {
		t.Errorf("after a failed restore, Run returned %v", err)
	}

	err = run(gate, func(ctx context.Context, g *Group) {
		time.AfterFunc(100*time.Millisecond, func() { gate <- nil }) // raft elects this node in the meantime
		increment(ctx, g, 3)
	})
	if err != nil {
		t.Error(err)
	}
}

// This test uses real time for the same reason. raft keeps in memory what it counts as applied until the state machine takes it.
func TestFollowerQueuesNoEntriesWhileItRestoresInBackground(t *testing.T) {
	dir := t.TempDir()
	gate := make(chan error)
	c := startCluster(t, 1, func(o *Options) {
		o.Timeout = 100 * time.Millisecond
		if o.ID == "n2" {
			o.Dir = dir
			o.RestoreInBackground = true
			o.StateMachine = gatedRestore{cache.New(), gate}
		}
	})

	leader := c.nodes["n1"].g.raft
	follower := c.start("n2").g.raft
	mustSucceed(t, leader.AddNonvoter("n2", serverAddress("n2", "n2"), 0, 0).Error())
	c.do("n1", inc("k"))
	c.waitSameIndex()
	eventually(t, "the follower has a snapshot", func() bool { return follower.Snapshot().Error() == nil })
	c.kill("n2")

	before := leader.LastIndex()
	follower = c.start("n2").g.raft
	for range 5 {
		c.do("n1", inc("k"))
		eventually(t, "the follower has stored the entry", func() bool { return follower.LastIndex() == leader.LastIndex() })
	}
	if queued := follower.AppliedIndex(); queued > before {
		t.Errorf("raft has queued the entries up to %d, want none after %d", queued, before)
	}

	close(gate)
	c.waitSameIndex()
}

func TestReloadReplaysAppliedEntriesOnceAndWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{Name: "cache", ID: "n1", Dir: t.TempDir(), Timeout: time.Second, RestoreInBackground: true}
		for round := range int64(3) { // the second round replays the whole log, and the third what follows a snapshot
			o.Incarnation, o.StateMachine = o.Incarnation+1, cache.New()
			g, err := Open(o)
			mustSucceed(t, err)
			g.restoring.Wait()
			if got := g.LastApplied(); got != o.LastApplied || g.Leader() != "" {
				t.Errorf("round %d: applied up to %d with leader %q, want %d and none", round, got, g.Leader(), o.LastApplied)
			}
			if _, err := g.fsm.Snapshot(); round > 0 && err == nil {
				t.Errorf("round %d: a state that is ahead of raft was captured for a snapshot", round)
			}

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			done := make(chan error, 1)
			go func() { done <- g.Run(ctx, func() {}) }()

			if round == 0 {
				mustSucceed(t, g.Bootstrap([]string{"n1"}))
				_, err = g.Do(ctx, cache.Define(cache.Spec{Name: "c", Items: 10}))
				mustSucceed(t, err)
			}

			for i := range int64(2) {
				if r, err := g.Do(ctx, inc("k")); err != nil || r.Num != 2*round+i+1 {
					t.Errorf("round %d: increment %d returned %+v, %v", round, i+1, r, err)
				}
				if round == 1 && i == 0 {
					mustSucceed(t, g.raft.Snapshot().Error())
				}
			}

			cancel()
			mustSucceed(t, <-done)
			o.LastApplied = g.LastApplied()
		}
	})
}

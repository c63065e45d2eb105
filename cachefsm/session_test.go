package cachefsm

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// sessionBytes returns the size of the sessions in a snapshot of n.
func (n *testNode) sessionBytes() int { return len(written(n.g.fsm.capture().sessions)) }

func TestResultsAreDroppedOnceClientHasThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		f := r.follower()

		// Neither an abandoned batch nor an abandoned single op may keep later results.
		r.w.change(func() { r.w.dropReply = func(_, _ string, kind uint8) bool { return kind == kinds.Apply } })
		_, batchErr := f.g.Do(r.ctx(time.Second), inc("k"))
		_, singleErr := f.g.DoVia(r.ctx(time.Second), "", inc("k"))
		if !errors.Is(batchErr, ErrOutcomeUnknown) || !errors.Is(singleErr, ErrOutcomeUnknown) {
			t.Fatalf("ops without a reply returned %v and %v", batchErr, singleErr)
		}
		r.w.change(func() { r.w.dropReply = nil })

		for range 300 {
			r.do(f.id, inc("k"))
		}
		r.waitSameIndex()
		for id, n := range r.nodes {
			if size := n.sessionBytes(); size > 200 {
				t.Errorf("the sessions of %s have %d bytes", id, size)
			}
		}
	})
}

func TestOvertakenOpKeepsItsResult(t *testing.T) {
	type submitFunc func(*testCluster, *Group) (op.Result, error)
	batched := func(r *testCluster, g *Group) (op.Result, error) { return g.Do(r.ctx(time.Minute), inc("k")) }
	single := func(r *testCluster, g *Group) (op.Result, error) { return g.DoVia(r.ctx(time.Minute), "", inc("k")) }

	for name, tt := range map[string]struct {
		slow, fast submitFunc
		losesReply bool // otherwise its request is delayed
	}{
		"single op behind batches":    {slow: single, fast: batched},
		"single op behind single ops": {slow: single, fast: single},
		"batch behind single ops":     {slow: batched, fast: single},
		"retry behind single ops":     {slow: batched, fast: single, losesReply: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const overtaking = 300
				r := startCluster(t, 3, nil)
				f := r.follower()
				overtaken := make(chan struct{})
				var seen atomic.Bool
				holdFirst := func(_, _ string, kind uint8) bool {
					isFirst := kind == kinds.Apply && !seen.Swap(true)
					if isFirst {
						<-overtaken
					}
					return isFirst
				}
				r.w.change(func() {
					if tt.losesReply {
						r.w.dropReply = holdFirst
					} else {
						r.w.before = func(from, to string, kind uint8) { holdFirst(from, to, kind) }
					}
				})

				slowErr := make(chan error)
				go func() {
					_, err := tt.slow(r, f.g)
					slowErr <- err
				}()
				eventually(t, "the slow op is held", seen.Load)
				for range overtaking {
					if _, err := tt.fast(r, f.g); err != nil {
						t.Error(err)
					}
				}

				close(overtaken)
				if err := <-slowErr; err != nil {
					t.Errorf("the overtaken op failed: %v", err)
				}
				if got := r.do(f.id, inc("k")).Num; got != overtaking+2 {
					t.Errorf("the counter is %d, want %d", got, overtaking+2)
				}
			})
		})
	}
}

func TestLateDuplicateIsRefusedAfterItsResultIsDropped(t *testing.T) {
	m := newCacheFSM()
	m.apply(2, 1, awaitingChunkOf("a", 1, 1, inc("k")), awaitingChunkOf("a", 2, 2, inc("k")))
	restored := newCacheFSM()
	if err := restored.restore(bytes.NewReader(snapshotOf(t, m))); err != nil {
		t.Fatal(err)
	}

	for _, m := range []*fsm{m, restored} {
		got := m.apply(3, sessionIdleTimeout, awaitingChunkOf("a", 1, 1, inc("k")), awaitingChunkOf("a", 2, 2, inc("k"))).results
		if got[0].Code != op.Stale || got[1].Num != 2 {
			t.Errorf("the duplicates returned %+v, want Stale and 2", got)
		}
	}
}

func TestIdleSessionIsRemovedWithoutNewClient(t *testing.T) {
	m := newCacheFSM()
	for i := range uint64(5) {
		m.apply(2, time.Duration(i)*sessionIdleTimeout/2, chunkOf("active", i+1, inc("k")))
	}
	if m.sessions.all["setup"] != nil {
		t.Error("a session remains after two idle hours")
	}
}

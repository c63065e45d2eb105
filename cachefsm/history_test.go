package cachefsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv/register"
)

// recordHistory runs clients on all nodes during partitions, leader changes and lost replies. If stale is set, reads
// are local, which should produce a non-linearizable history.
func recordHistory(t *testing.T, seed uint64, stale bool) []porcupine.Operation {
	const keys, clients, opsEach = 4, 8, 40
	random := rand.New(rand.NewPCG(seed, 1))
	r := startCluster(t, 3, nil)
	var mu sync.Mutex
	var all []porcupine.Operation
	start := time.Now()
	var running sync.WaitGroup

	for client := range clients {
		m := r.nodes[fmt.Sprintf("n%d", client%3+1)]
		random := rand.New(rand.NewPCG(seed, uint64(client)+100))
		running.Go(func() {
			for range opsEach {
				in := register.Input{Key: fmt.Sprint("k", random.IntN(keys)), Kind: []string{"add", "get", "get", "put"}[random.IntN(4)], Arg: random.Int64N(1000)}
				call := time.Since(start)
				out, happened := runOp(t, m, in, !stale)
				back := time.Since(start)
				if out.Unknown {
					back = time.Hour
				}

				if happened {
					mu.Lock()
					all = append(all, porcupine.Operation{ClientId: client, Input: in, Call: int64(call), Output: out, Return: int64(back)})
					mu.Unlock()
				}
				time.Sleep(time.Duration(random.IntN(100)+1) * time.Millisecond)
			}
		})
	}

	ids := []string{"n1", "n2", "n3"}
	for range 6 {
		time.Sleep(time.Duration(random.IntN(600)) * time.Millisecond)
		victim := ids[random.IntN(3)]
		switch random.IntN(3) {
		case 0:
			r.w.isolate(victim)
		case 1:
			r.w.blockOneWay(victim, ids[random.IntN(3)])
		case 2:
			if leader := r.leader(); leader != nil {
				_ = leader.g.TransferTo(r.ctx(time.Second), victim, "test")
			}
		}

		time.Sleep(time.Duration(random.IntN(2500)) * time.Millisecond)
		r.w.heal()
	}

	running.Wait()
	r.stop()
	return all
}

// runOp runs one operation of a history. happened is false if the op was certainly not applied.
func runOp(t *testing.T, m *testNode, in register.Input, fresh bool) (out register.Output, happened bool) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
	defer cancel()
	var res op.Result
	var err error

	switch in.Kind {
	case "get":
		res, err = m.g.Read(ctx, cache.Get("c", in.Key), fresh)
		return register.Output{Value: res.Num, Missing: res.Code == op.NotFound}, err == nil
	case "put":
		res, err = m.g.Do(ctx, cache.Num("c", in.Key, in.Arg, 0))
	case "del":
		res, err = m.g.Do(ctx, cache.Del("c", in.Key))
	default:
		res, err = m.g.Do(ctx, cache.Math("c", in.Key, cache.Inc, in.Arg, 0))
	}
	if err != nil {
		return register.Output{Unknown: true}, errors.Is(err, ErrOutcomeUnknown)
	}
	return register.Output{Value: res.Num, Missing: res.Code == op.NotFound}, true
}

func TestHistoriesAreLinearizable(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			var h []porcupine.Operation
			synctest.Test(t, func(t *testing.T) { h = recordHistory(t, seed, false) })
			if got := porcupine.CheckOperationsTimeout(register.Model, h, time.Minute); got != porcupine.Ok {
				t.Errorf("history of %d operations: %s", len(h), got)
			}
		})
	}
}

// Validates the checker: with local reads, it must find a stale read in at least one of the same histories.
func TestCheckerFindsStaleReads(t *testing.T) {
	for seed := range uint64(40) {
		var h []porcupine.Operation
		synctest.Test(t, func(t *testing.T) { h = recordHistory(t, seed, true) })
		if porcupine.CheckOperationsTimeout(register.Model, h, time.Minute) == porcupine.Illegal {
			return
		}
	}
	t.Error("no history with local reads was found to be stale")
}

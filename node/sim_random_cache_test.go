// Simulation harness: the cache workload of the random fault schedules.

package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv/register"
)

// cacheWorkload increments one counter, and reads, writes and swaps registers. All of it must be linearizable.
type cacheWorkload struct {
	*faultSchedule
	counter counterHistory
	values  atomic.Int64 // each write has its own value, so that equal values mean an unchanged item

	historyMu sync.Mutex
	history   []porcupine.Operation
}

// keyLifetime is how long the clients use one register. It bounds the unknown outcomes that the checker has to order.
const keyLifetime = 8 * time.Second

func addCache(s *faultSchedule) workload { return &cacheWorkload{faultSchedule: s} }

func (w *cacheWorkload) start() {
	for range 3 {
		w.repeat(400*time.Millisecond, func(_ *rand.Rand, b *simMachine, _ *Node) { w.counter.call(b, "n") })
		w.repeat(400*time.Millisecond, w.useRegister)
	}
}

func (w *cacheWorkload) useRegister(rng *rand.Rand, _ *simMachine, n *Node) {
	in := register.Input{Key: fmt.Sprint("r", int(w.now()/keyLifetime)), Kind: oneOf(rng, "put", "cas", "cas", "cas", "del"), Arg: w.values.Add(1)}
	value := strconv.AppendInt(nil, in.Arg, 10)
	switch in.Kind {
	case "put":
		w.write(n, in, cache.Put("c", in.Key, value, 0, 0, cache.Always))
	case "del":
		w.write(n, in, cache.Del("c", in.Key))
	default:
		old, unique, err := w.read(n, in.Key)
		time.Sleep(between(rng, 0, 100*time.Millisecond))
		other := oneOf(rng, w.machines()...).running()
		if err == nil && !old.Missing && other != nil {
			in.Old = old.Value
			w.write(other, in, cache.CompareAndSwap("c", in.Key, value, 0, 0, unique))
		}
	}
}

func (w *cacheWorkload) read(n *Node, key string) (out register.Output, unique uint64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Second)
	defer cancel()
	sent := w.now()
	result, err := n.cache.Read(ctx, cache.Gets("c", key), true)
	if err != nil {
		return out, 0, err
	}

	out.Missing = result.Code != op.OK
	if !out.Missing {
		var text []byte
		text, unique = cache.CutUnique(result)
		out.Value, err = strconv.ParseInt(string(text), 10, 64)
	}
	w.record(register.Input{Key: key, Kind: "get"}, out, sent, w.now())
	return out, unique, err
}

func (w *cacheWorkload) write(n *Node, in register.Input, command []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Second)
	defer cancel()
	sent := w.now()
	result, err := n.cache.Do(ctx, command)

	switch {
	case err == nil:
		w.record(in, register.Output{Missing: result.Code == op.NotFound, Swapped: result.Code == op.OK}, sent, w.now())
		if in.Kind == "cas" && result.Code == op.Exists {
			w.total.add("event: compare-and-swap conflict")
		}
	case errors.Is(err, cachefsm.ErrOutcomeUnknown):
		w.record(in, register.Output{Unknown: true}, sent, forever)
		w.total.add("event: write with an unknown outcome")
	}
}

func (w *cacheWorkload) record(in register.Input, out register.Output, sent, replied time.Duration) {
	w.historyMu.Lock()
	defer w.historyMu.Unlock()
	w.history = append(w.history, porcupine.Operation{Input: in, Output: out, Call: int64(sent), Return: int64(replied)})
}

func (w *cacheWorkload) check() {
	for b, n := range w.responsiveNodes() {
		w.mustInc(b, "fresh")
		w.counter.check(w.simCluster, w.count(b, "n"))
		for i := range int(w.now()/keyLifetime) + 1 {
			_, _, err := w.read(n, fmt.Sprint("r", i))
			w.wantNoError(err)
		}
	}

	for _, history := range register.Model.Partition(w.history) {
		if len(history) > 1 {
			w.checked("linearizability")
		}
		if !porcupine.CheckOperations(register.Model, history) {
			w.t.Errorf("this history is not linearizable: %+v", history)
		}
	}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A store is a running cluster of three nodes that replicates writes. Node i is process i of its env.
type store interface {
	// connect opens a connection to a node and returns a function that commits one write through it.
	connect(node int) (writeFunc, error)
	// write commits one write through a node's public API. It is safe for concurrent use.
	write(ctx context.Context, node int) error
	// leader returns the node that leads the replication of writes.
	leader(ctx context.Context) (int, error)
}

type writeFunc func(ctx context.Context, key string) error

// A storeFunc starts a store and waits until it is ready.
type storeFunc func(e *env) (store, error)

// writes measures the committed writes per second on 1,000 keys. The connections are distributed over the nodes, and
// each has one write in flight.
func writes(start storeFunc, connections int) setup {
	return func(e *env) (measureFunc, error) {
		s, err := start(e)
		if err != nil {
			return nil, err
		}

		clients := make([]writeFunc, connections)
		for i := range clients {
			if clients[i], err = s.connect(i % 3); err != nil {
				return nil, err
			}
		}

		keys := make([]string, 1000)
		for i := range keys {
			keys[i] = fmt.Sprintf("key-%04d", i)
		}

		return func(d time.Duration) (float64, error) {
			ctx, cancel := context.WithTimeout(e.ctx, d+10*time.Second)
			defer cancel()
			var done atomic.Int64
			started := time.Now()
			err := inParallel(connections, func(i int) error {
				for k := i; time.Since(started) < d; k++ {
					if err := clients[i](ctx, keys[k%len(keys)]); err != nil {
						return err
					}
					done.Add(1)
				}
				return nil
			})
			return float64(done.Load()) / time.Since(started).Seconds(), err
		}, nil
	}
}

// inParallel calls do in n goroutines, waits for all of them, and returns one of their errors.
func inParallel(n int, do func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = do(i) })
	}
	wg.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return errs[i]
	}
	return nil
}

// failover measures the seconds from SIGKILL of the leader until a write through another node is committed. A new write
// starts every 10 ms, so a write that was lost with the leader does not add its timeout to the result.
func failover(start storeFunc) setup {
	return func(e *env) (measureFunc, error) {
		s, err := start(e)
		if err != nil {
			return nil, err
		}

		return func(time.Duration) (float64, error) {
			var wg sync.WaitGroup
			defer wg.Wait()
			ctx, cancel := context.WithTimeout(e.ctx, 30*time.Second)
			defer cancel()
			if err := inParallel(3, func(node int) error { return s.write(ctx, node) }); err != nil {
				return 0, err
			}

			e.sleep(time.Second + rand.N(time.Second)) // the kill must not have a fixed phase relative to the timers
			leader, err := s.leader(ctx)
			if err != nil {
				return 0, err
			}

			killed := time.Now()
			kill(e.procs[leader])
			committed := make(chan time.Duration, 1)
			for attempt := 0; ; attempt++ {
				wg.Go(func() {
					if s.write(ctx, (leader+1+attempt%2)%3) == nil {
						select {
						case committed <- time.Since(killed):
						default:
						}
					}
				})

				select {
				case took := <-committed:
					return took.Seconds(), nil
				case <-ctx.Done():
					return 0, errors.New("no write was committed after the leader was killed")
				case <-time.After(10 * time.Millisecond):
				}
			}
		}, nil
	}
}

// idleInterval is the minimum time between two samples of an idle cluster. It includes every periodic write of cohort.
const idleInterval = 10 * time.Second

// idleDiskWrites measures the KB per second that the busiest node has sent to storage since the previous measurement.
func idleDiskWrites(start storeFunc) setup {
	return idle(start, "io", `(?m)^write_bytes: (\d+)`, func(previous, current float64, elapsed time.Duration) float64 {
		return (current - previous) / 1e3 / elapsed.Seconds()
	})
}

// idleMemory measures the resident MB of the largest node.
func idleMemory(start storeFunc) setup {
	return idle(start, "status", `VmRSS:\s+(\d+) kB`, func(_, kib float64, _ time.Duration) float64 { return kib * 1024 / 1e6 })
}

// idle samples a number in /proc for each node, converts it with value, and returns the maximum. It waits only for the
// remainder of idleInterval, so all sides of a row are idle during the same time. The warm-up takes the first sample.
func idle(start storeFunc, file, pattern string, value func(previous, current float64, elapsed time.Duration) float64) setup {
	return func(e *env) (measureFunc, error) {
		if _, err := start(e); err != nil {
			return nil, err
		}

		previous, sampled := make([]float64, len(e.procs)), time.Now()
		return func(time.Duration) (worst float64, err error) {
			e.sleep(time.Until(sampled.Add(idleInterval)))
			for i, cmd := range e.procs {
				current, err := procValue(cmd.Process.Pid, file, pattern)
				if err != nil {
					return 0, err
				}
				worst, previous[i] = max(worst, value(previous[i], current, time.Since(sampled))), current
			}
			sampled = time.Now()
			return worst, nil
		}, nil
	}
}

package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/legion/lock"
)

// leaseSettleTime is long enough for a lease that is not renewed to cause another start.
const leaseSettleTime = 8 * time.Second

// startLegions starts three nodes with n legions, each with one daemon that records its starts. The last node is lord of all.
func startLegions(e *env, n int) (*cohortCluster, error) {
	var lines []string
	for i := range n {
		lines = append(lines, fmt.Sprintf("legion = l%d 1NODE_INDEX", i),
			fmt.Sprintf("legion-attach-daemon = l%d echo %[1]d >>DIR/starts && exec sleep 3600", i))
	}
	c, err := startCohort(e, 3, lines...)
	if err == nil {
		err = c.awaitStarts(n)
	}
	if err != nil {
		return nil, err
	}

	e.sleep(leaseSettleTime)
	return c, c.checkStarts(n)
}

func (c *cohortCluster) daemonStarts() int {
	starts, _ := os.ReadFile(c.env.path("starts")) // it is missing before the first start
	return bytes.Count(starts, []byte("\n"))
}

func (c *cohortCluster) awaitStarts(want int) error {
	return c.env.await(func(context.Context) error {
		if c.daemonStarts() >= want {
			return nil
		}
		return c.checkStarts(want)
	})
}

func (c *cohortCluster) checkStarts(want int) error {
	if got := c.daemonStarts(); got != want {
		output, _ := os.ReadFile(c.env.path("output")) // informational only
		return fmt.Errorf("%d daemon starts, want %d; %d leases were not renewed in time", got, want, bytes.Count(output, []byte("not renewed in time")))
	}
	return nil
}

// legionFailover measures the seconds from SIGKILL of the lord of n legions until all daemons run again. It fails unless
// each daemon has started once before that, and once after it.
func legionFailover(n int) setup {
	return func(e *env) (measureFunc, error) {
		c, err := startLegions(e, n)
		return func(time.Duration) (float64, error) {
			sizes, err := residentMB(e.procs)
			if err != nil {
				return 0, err
			}
			fmt.Fprintf(os.Stderr, "%d legions: the largest node has %.0f MB\n", n, slices.Max(sizes))

			killed := time.Now()
			kill(e.procs[2])
			if err := c.awaitStarts(2 * n); err != nil {
				return 0, err
			}
			took := time.Since(killed)

			e.sleep(leaseSettleTime)
			return took.Seconds(), c.checkStarts(2 * n)
		}, err
	}
}

// lockHandovers measures how often per second 16 clients hand one lock around for a minute, beside ten legions and in a
// full table of locks. It fails if a lord changes or a lock is lost.
func lockHandovers(e *env) (measureFunc, error) {
	const (
		legions    = 10
		contenders = 16
		runTime    = time.Minute
	)

	c, err := startLegions(e, legions)
	return func(time.Duration) (float64, error) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, stop := context.WithCancelCause(e.ctx)
		defer stop(nil)
		hold := func(node int, name string, started func(*emptyWorkload)) {
			w := &emptyWorkload{started: started, down: make(chan struct{})}
			result, err := lock.Hold(ctx, c.api(node%3), lock.Options{Name: name, StopGrace: time.Second}, w)
			if err != nil || result.Outcome == lock.Lost {
				stop(fmt.Errorf("lock %s: %+v, %v", name, result, err))
			}
		}

		var held, handovers atomic.Int64
		for i := range lord.MaxLocks - 1 { // the lock of the contenders is the last one
			wg.Go(func() { hold(i, fmt.Sprint("held-", i), func(*emptyWorkload) { held.Add(1) }) })
		}
		err := e.await(func(context.Context) error {
			if n := held.Load(); n < lord.MaxLocks-1 && ctx.Err() == nil {
				return fmt.Errorf("only %d locks were acquired", n)
			}
			return nil
		})
		if err != nil {
			return 0, err
		}

		for i := range contenders {
			wg.Go(func() {
				for ctx.Err() == nil {
					hold(i, "contended", func(w *emptyWorkload) {
						handovers.Add(1)
						w.Kill()
					})
				}
			})
		}
		if !clock.Sleep(ctx, runTime) {
			return 0, context.Cause(ctx)
		}

		status, err := c.api(2).Status(ctx)
		if err != nil || slices.ContainsFunc(status.Legions, func(l api.Legion) bool { return !l.IsLord }) {
			return 0, fmt.Errorf("the last node is not lord of every legion: %v", err)
		}
		return float64(handovers.Load()) / runTime.Seconds(), c.checkStarts(legions)
	}, err
}

// emptyWorkload is the workload of a lock client that runs no process.
type emptyWorkload struct {
	started func(*emptyWorkload)
	down    chan struct{}
	once    sync.Once
}

func (w *emptyWorkload) Start(lease.WorkloadSpec) (lease.Workload, error) {
	w.started(w)
	return w, nil
}

func (w *emptyWorkload) Extend(clock.Reading)           {}
func (w *emptyWorkload) Stop(time.Duration)             { w.Kill() }
func (w *emptyWorkload) Abort()                         { w.Kill() }
func (w *emptyWorkload) Kill()                          { w.once.Do(func() { close(w.down) }) }
func (w *emptyWorkload) Ended() <-chan struct{}         { return w.down }
func (w *emptyWorkload) Down() <-chan struct{}          { return w.down }
func (w *emptyWorkload) Outcome() lease.WorkloadOutcome { return lease.WorkloadOutcome{Undone: true} }

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"
)

// An exchange is one request of an open-loop load, and its response.
type exchange struct {
	sent, answered time.Time
	status         int
	err            error
}

// openLoop sends requests at a constant rate while during runs, to one address after the other. Unlike wrk, it does not
// wait for a response before it sends the next request, so a slow server gets the same load as a fast one. It returns
// when all requests are answered, with an error if one has no response.
func openLoop(e *env, addrs []string, perSecond int, key func() string, during func() error) ([]*exchange, error) {
	transport := &http.Transport{MaxIdleConnsPerHost: perSecond}
	defer transport.CloseIdleConnections()
	var exchanges []*exchange
	var wg sync.WaitGroup
	sending, stop := context.WithCancel(e.ctx)
	wg.Go(func() {
		for i, started := 0, time.Now(); sending.Err() == nil; i++ {
			x := new(exchange)
			exchanges = append(exchanges, x)
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(e.ctx, 20*time.Second)
				defer cancel()
				x.sent = time.Now()
				x.status, x.err = get(ctx, transport, addrs[i%len(addrs)], keyHeader, key())
				x.answered = time.Now()
			})
			time.Sleep(time.Until(started.Add(time.Duration(i+1) * time.Second / time.Duration(perSecond))))
		}
	})

	err := during()
	stop()
	wg.Wait()
	if i := slices.IndexFunc(exchanges, func(x *exchange) bool { return x.err != nil }); i >= 0 {
		err = errors.Join(err, exchanges[i].err)
	}
	return exchanges, err
}

// twiceTheLimit measures the requests per second of the nodes' CPU time while one key gets twice its limit per second.
//
// The rate is fixed because a closed loop would fill its time with cheap refusals, so that each build would do a
// different mix of work. The first second is not measured: the key is at its limit only once the window slides.
func twiceTheLimit(limit int) setup {
	return func(e *env) (measureFunc, error) {
		addrs, err := cohortGateway(3, limitRules(limit, "s")...)(e)
		round := 0
		return func(d time.Duration) (float64, error) {
			round++
			key := fmt.Sprintf("round-%d", round)
			periods := max(2, int(d.Seconds()))
			var from, to time.Time
			var cpu float64
			exchanges, err := openLoop(e, addrs, 2*limit, func() string { return key }, func() error {
				e.sleep(time.Second)
				from = time.Now()
				first, err1 := cpuSeconds(e.procs...)
				e.sleep(time.Duration(periods) * time.Second)
				last, err2 := cpuSeconds(e.procs...)
				cpu, to = last-first, time.Now()
				return errors.Join(err1, err2)
			})
			if err != nil {
				return 0, err
			}

			var admitted []*exchange
			measured := 0
			for _, x := range exchanges {
				if x.status == http.StatusOK {
					admitted = append(admitted, x)
				} else if x.status != http.StatusTooManyRequests {
					return 0, fmt.Errorf("unexpected status %d", x.status)
				}
				if x.answered.After(from) && x.answered.Before(to) {
					measured++
				}
			}

			if peak := peakCount(admitted, time.Second); peak > limit {
				return 0, fmt.Errorf("THE LIMIT WAS EXCEEDED: admitted %d requests in one second, with a limit of %d", peak, limit)
			}
			if due := 2 * periods * limit; measured < due*9/10 {
				return 0, fmt.Errorf("the machine is too slow for this load: %d of %d requests were answered in time", measured, due)
			}

			// A build must not gain by refusing. The margin is for the window, which slides in steps.
			if due := (1 + periods) * limit; len(admitted) < due*9/10 {
				return 0, fmt.Errorf("admitted only %d requests, although the limit permits %d", len(admitted), due)
			}
			return float64(measured) / cpu, nil
		}, err
	}
}

// peakCount returns the largest number of exchanges that were both sent and answered within one period. Their
// decisions fall into that period, whatever their latency was.
func peakCount(exchanges []*exchange, period time.Duration) (peak int) {
	for _, first := range exchanges {
		n, end := 0, first.sent.Add(period)
		for _, x := range exchanges {
			if !x.sent.Before(first.sent) && x.answered.Before(end) {
				n++
			}
		}
		peak = max(peak, n)
	}
	return peak
}

// waitingForElection measures the percentage of requests that wait or fail while the leader of the cache group is
// stopped and has no successor. The other two nodes get the load. It leaves the old leader stopped.
func waitingForElection(e *env) (measureFunc, error) {
	const (
		perSecond = 1000
		slow      = 250 * time.Millisecond // far above the time of a commit, and far below that of an election
	)

	c, err := startCohort(e, 3, limitRules(coldLimit, "m")...)
	if err != nil {
		return nil, err
	}

	return func(time.Duration) (float64, error) {
		leader, err := c.leader(e.ctx)
		if err != nil {
			return 0, err
		}

		var stopped, elected time.Time
		key := func() string { return fmt.Sprintf("key-%d", 1+rand.IntN(manyKeys.keys)) }
		exchanges, err := openLoop(e, slices.Delete(slices.Clone(c.http), leader, leader+1), perSecond, key, func() error {
			e.sleep(time.Second + rand.N(time.Second/2)) // the stop must not have a fixed phase relative to the timers
			if current, err := c.leader(e.ctx); err != nil || current != leader {
				return errors.Join(errors.New("the leader changed before it was stopped"), err)
			}

			if err := e.procs[leader].Process.Signal(syscall.SIGSTOP); err != nil {
				return err
			}

			stopped = time.Now()
			return e.await(func(ctx context.Context) error {
				elected = time.Now()
				current, err := c.leaderKnownTo(ctx, (leader+1)%3)
				if err == nil && current == leader {
					return errors.New("the stopped node is still the leader")
				}
				return err
			})
		})
		if err != nil {
			return 0, err
		}

		var total, waited float64
		for _, x := range exchanges {
			// A later request could wait for the election without being slow.
			if x.sent.After(stopped) && x.sent.Before(elected.Add(-slow)) {
				total++
				if x.answered.Sub(x.sent) >= slow || x.status != http.StatusOK {
					waited++
				}
			}
		}

		if total == 0 {
			return 0, fmt.Errorf("the election took only %v", elected.Sub(stopped))
		}
		return 100 * waited / total, nil
	}, e.awaitListeners(c.http...)
}

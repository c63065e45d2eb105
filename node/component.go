package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// component is a long-running part of a node. run calls ready once other components may use it, and returns only after
// ctx is done, or on failure, when all its goroutines have exited.
type component struct {
	name string
	run  func(ctx context.Context, ready func()) error
}

// errUnexpectedExit reports that a component returned nil although its context was not cancelled.
var errUnexpectedExit = errors.New("exited unexpectedly")

// runComponents starts the components in order, each after the previous one is ready, and calls up once all are ready.
// When ctx is done or a component fails, it calls stopping and stops them in reverse order. It returns after all have
// stopped, with the first failure, if any.
func runComponents(ctx context.Context, log *slog.Logger, components []component, up, stopping func()) error {
	exits := make(chan componentExit, len(components))
	var running []runningComponent
	var failed error

	for _, p := range components {
		s, readied := startComponent(ctx, p, exits)
		running = append(running, s)
		select {
		case <-readied:
			log.Debug("component ready", "name", p.name)
			continue
		case e := <-exits:
			failed = e.failure()
		case <-ctx.Done():
		}
		break
	}

	if failed == nil && ctx.Err() == nil {
		up()
		select {
		case e := <-exits:
			failed = e.failure()
		case <-ctx.Done():
		}
	}

	stopping()
	for i := len(running) - 1; i >= 0; i-- {
		running[i].stop()
		<-running[i].done
		log.Debug("component stopped", "name", running[i].name)
	}

	for len(exits) > 0 { // an error during shutdown is returned only if nothing failed earlier
		if e := <-exits; e.err != nil && failed == nil {
			failed = e.failure()
		}
	}
	return failed
}

// withRetry wraps a component whose listener is not inherited across an upgrade. Another process may have taken the
// port in the meantime, so an upgraded node retries instead of exiting. On a cold start, run is returned unchanged.
func (u *upgrader) withRetry(run func(ctx context.Context, ready func()) error) func(ctx context.Context, ready func()) error {
	if u.resumed == nil {
		return run
	}

	return func(ctx context.Context, ready func()) error {
		for logged := false; ctx.Err() == nil; logged = true {
			err := run(ctx, ready)
			if err == nil {
				return nil
			}
			if !logged {
				u.n.log.Error("component failed after upgrade; retrying", "err", err)
			}
			ready()
			clock.Sleep(ctx, attemptInterval)
		}
		return nil
	}
}

// runningComponent is the handle of a started component.
type runningComponent struct {
	name string
	stop context.CancelFunc
	done chan struct{}
}

// componentExit reports that a component failed or returned before it was stopped.
type componentExit struct {
	name string
	err  error
}

func (e componentExit) failure() error {
	err := e.err
	if err == nil {
		err = errUnexpectedExit
	}
	return fmt.Errorf("%s: %w", e.name, err)
}

// startComponent runs p in a new goroutine and returns a channel that is closed when p is ready. The context of p is
// not cancelled with ctx, because components must stop one at a time, in reverse order.
func startComponent(ctx context.Context, p component, exits chan<- componentExit) (runningComponent, <-chan struct{}) {
	componentCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	s := runningComponent{p.name, stop, make(chan struct{})}
	readied := make(chan struct{})
	go func() {
		defer close(s.done)
		called := false
		err := p.run(componentCtx, func() {
			if !called {
				called = true
				close(readied)
			}
		})
		if err != nil || componentCtx.Err() == nil {
			exits <- componentExit{p.name, err}
		}
	}()
	return s, readied
}

// attemptInterval is the time between two attempts of an operation that is repeated until it succeeds.
const attemptInterval = 50 * time.Millisecond

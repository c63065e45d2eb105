// Package lifecycle starts the long-running components of a process in order, and stops them in reverse.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Component is a long-running part of a node. Run calls ready once other components may use it, and returns only after
// ctx is done, or on failure, when all its goroutines have exited.
type Component struct {
	Name string
	Run  func(ctx context.Context, ready func()) error

	// StopGroup lets the component stop concurrently with its neighbors in the list that have another group. The components
	// of one group stop in reverse order. A component without a group stops alone, after all that started later.
	StopGroup string
	// StopLate makes a component with a group wait until its neighbors with groups have stopped, even those that started earlier.
	StopLate bool
}

// StopMode selects how Run stops the components.
type StopMode int

// The stop modes.
const (
	Sequential StopMode = iota // one at a time, ignoring Component.StopGroup and StopLate
	Concurrent                 // as Component.StopGroup and StopLate describe
)

// errUnexpectedExit reports that a component returned nil although its context was not cancelled.
var errUnexpectedExit = errors.New("exited unexpectedly")

// Run starts the components in order, each after the previous one is ready, and calls up once all are ready.
// When ctx is done or a component fails, it calls stopping and stops them in reverse order, in the mode that stopping
// returns. It returns after all have stopped, with the first failure, if any.
func Run(ctx context.Context, log *slog.Logger, components []Component, up func(), stopping func() StopMode) error {
	exits := make(chan componentExit, len(components))
	var running []runningComponent
	var failed error

	for _, p := range components {
		s, readied := startComponent(ctx, p, exits)
		running = append(running, s)
		select {
		case <-readied:
			log.Debug("component ready", "name", p.Name)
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

	mode := stopping()
	stopAll(log, running, mode)

	for len(exits) > 0 { // an error during shutdown is returned only if nothing failed earlier
		if e := <-exits; e.err != nil && failed == nil {
			failed = e.failure()
		}
	}
	return failed
}

// stopAll stops the components, which are in start order, and waits for them.
func stopAll(log *slog.Logger, running []runningComponent, mode StopMode) {
	stop := func(c runningComponent) {
		c.stop()
		<-c.done
		log.Debug("component stopped", "name", c.name)
	}

	var groups sync.WaitGroup
	var late []runningComponent
	finishGroups := func() {
		groups.Wait()
		for _, c := range late {
			stop(c)
		}
		late = nil
	}
	defer finishGroups()

	lastDone := map[string]<-chan struct{}{} // by group
	for _, c := range slices.Backward(running) {
		if mode == Sequential || c.group == "" {
			finishGroups()
			stop(c)
			continue
		}
		if c.late {
			late = append(late, c)
			continue
		}

		previous := lastDone[c.group]
		stopped := make(chan struct{}) // c.done would be closed too early if c has failed
		lastDone[c.group] = stopped
		groups.Go(func() {
			defer close(stopped)
			if previous != nil {
				<-previous
			}
			stop(c)
		})
	}
}

// runningComponent is the handle of a started component.
type runningComponent struct {
	name  string
	group string
	late  bool
	stop  context.CancelFunc
	done  chan struct{}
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
// not cancelled with ctx, because components must stop in reverse order.
func startComponent(ctx context.Context, p Component, exits chan<- componentExit) (runningComponent, <-chan struct{}) {
	componentCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	s := runningComponent{p.Name, p.StopGroup, p.StopLate, stop, make(chan struct{})}
	readied := make(chan struct{})
	go func() {
		defer close(s.done)
		called := false
		err := p.Run(componentCtx, func() {
			if !called {
				called = true
				close(readied)
			}
		})
		if err != nil || componentCtx.Err() == nil {
			exits <- componentExit{p.Name, err}
		}
	}()
	return s, readied
}

// CallbackTimeout is how long a shutdown waits for a call that it cannot interrupt, such as a callback of the host application.
const CallbackTimeout = 5 * time.Second

// RunOrAbandon calls do in a goroutine and reports whether it returned. After ctx is done it waits at most
// CallbackTimeout, so that a call that is stuck, for example on a hung file system, cannot block shutdown.
func RunOrAbandon(ctx context.Context, do func()) bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		do()
	}()

	select {
	case <-done:
		return true
	case <-ctx.Done():
	}

	select {
	case <-done:
		return true
	case <-time.After(CallbackTimeout):
		return false
	}
}

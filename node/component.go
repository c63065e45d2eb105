package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// component is one thing a node runs. run calls ready once others may use it,
// and returns only when everything it started is gone.
type component struct {
	name string
	run  func(ctx context.Context, ready func()) error
}

// errUnexpectedExit says that a part came to its end although nobody asked it to.
var errUnexpectedExit = errors.New("ended by itself")

// runComponents starts parts in order, each when the one before it is ready, and stops them in reverse when ctx
// ends or one of them fails. It returns when all are gone, with the failure that began it, if any; up is
// called once all are ready.
func runComponents(ctx context.Context, log *slog.Logger, components []component, up func()) error {
	exits := make(chan componentExit, len(components))
	var running []runningComponent
	var failed error

	for _, p := range components {
		s, readied := startComponent(ctx, p, exits)
		running = append(running, s)
		select {
		case <-readied:
			log.Debug("part ready", "name", p.name)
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
	for i := len(running) - 1; i >= 0; i-- {
		running[i].stop()
		<-running[i].done
		log.Debug("part stopped", "name", running[i].name)
	}
	for len(exits) > 0 { // what went wrong while stopping is told too, but is not why we stopped
		if e := <-exits; e.err != nil && failed == nil {
			failed = e.failure()
		}
	}
	return failed
}

// withRetry is for a part whose address is not handed on from program to program: somebody else may have taken it meanwhile. A
// node that lives already does not end by that, but tries again.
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
				u.n.log.Error("a part of the node does not run; it is tried again and again", "err", err)
			}
			ready()
			pause(ctx)
		}
		return nil
	}
}

type runningComponent struct {
	name string
	stop context.CancelFunc
	done chan struct{}
}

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

// startComponent runs p under a context of its own: it outlives ctx, because parts end in reverse order and not
// all at once.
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

// pause keeps what is tried again from being tried all the time.
func pause(ctx context.Context) {
	select {
	case <-time.After(50 * time.Millisecond):
	case <-ctx.Done():
	}
}

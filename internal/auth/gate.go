package auth

import (
	"context"
	"errors"
)

var errBusy = errors.New("too many passwords are being checked")

// gate lets so many work at once, and so many more wait for it. What guesses passwords must not stop everything
// else.
type gate struct {
	slots chan struct{} // one for each at work
	line  chan struct{} // one for each that is at work or waits
}

func newGate(slots, queue int) *gate {
	return &gate{make(chan struct{}, slots), make(chan struct{}, slots+queue)}
}

// enter waits for a slot until ctx ends. With as many waiting as there may be it fails at once. After nil, leave
// must be called.
func (g *gate) enter(ctx context.Context) error {
	select {
	case g.line <- struct{}{}:
	default:
		return errBusy
	}
	select {
	case g.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		<-g.line
		return ctx.Err()
	}
}

func (g *gate) leave() {
	<-g.slots
	<-g.line
}

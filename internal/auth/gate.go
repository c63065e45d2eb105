package auth

import (
	"context"
	"errors"
)

var errBusy = errors.New("too many passwords are being checked")

// semaphore lets so many work at once, and so many more wait for it. What guesses passwords must not stop everything
// else.
type semaphore struct {
	slots chan struct{} // one for each at work
	queue chan struct{} // one for each that is at work or waits
}

func newSemaphore(slots, queue int) *semaphore {
	return &semaphore{make(chan struct{}, slots), make(chan struct{}, slots+queue)}
}

// acquire waits for a slot until ctx ends. With as many waiting as there may be it fails at once. After nil, leave
// must be called.
func (g *semaphore) acquire(ctx context.Context) error {
	select {
	case g.queue <- struct{}{}:
	default:
		return errBusy
	}
	select {
	case g.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		<-g.queue
		return ctx.Err()
	}
}

func (g *semaphore) release() {
	<-g.slots
	<-g.queue
}

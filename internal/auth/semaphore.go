package auth

import (
	"context"
	"errors"
)

var errBusy = errors.New("too many concurrent password checks")

// semaphore limits the number of concurrent password checks and the number of callers that wait for one, so that a
// brute-force attack cannot starve other requests.
type semaphore struct {
	slots chan struct{} // one token per running caller
	queue chan struct{} // one token per running or waiting caller
}

func newSemaphore(slots, queue int) *semaphore {
	return &semaphore{make(chan struct{}, slots), make(chan struct{}, slots+queue)}
}

// acquire waits for a free slot until ctx is done. It returns errBusy at once if the queue is full. After a successful
// acquire, the caller must call release.
func (s *semaphore) acquire(ctx context.Context) error {
	select {
	case s.queue <- struct{}{}:
	default:
		return errBusy
	}
	select {
	case s.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		<-s.queue
		return ctx.Err()
	}
}

func (s *semaphore) release() {
	<-s.slots
	<-s.queue
}

// Package mule implements the message queue of uWSGI-style mules: workers that process messages in the background,
// outside of requests. A mule is an external program that fetches messages from a socket, or a Go function.
//
// Each message is delivered to at most one mule. The queue is in memory while the node runs, and in a file from a
// shutdown until the next start. A message is lost if the node is killed, or if its mule dies after receiving it.
package mule

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime/debug"
	"slices"
	"sync"
	"time"
)

// MaxMessageSize is the size limit of a message in bytes, as in uWSGI (core/mule.c).
const MaxMessageSize = 64 << 10

// ErrFull means that the queue is at capacity. Queued messages are never evicted to make space.
var ErrFull = errors.New("mule queue is full")

// errClosed means that the queue has been saved or handed over, so a further message would be lost.
var errClosed = errors.New("the node is stopping")

// Queue is a bounded queue of mule messages. It is safe for concurrent use.
type Queue struct {
	size     int
	nonEmpty chan struct{} // wakes one consumer

	mu           sync.Mutex
	messages     [][]byte  // more than size only after prepend
	active       int       // messages that a consumer has taken, but not yet handled or delivered
	lastDelivery time.Time // when a mule last received a message
	closed       bool
}

// New returns a queue with capacity for size messages.
func New(size int) *Queue { return &Queue{size: size, nonEmpty: make(chan struct{}, 1)} }

// Send queues a copy of message without blocking. It returns ErrFull if the queue is full, and another error if the
// message is empty or too large, or after TakeRemaining.
func (q *Queue) Send(message []byte) error {
	if len(message) == 0 || len(message) > MaxMessageSize {
		return fmt.Errorf("mule message must have 1 to %d bytes, got %d", MaxMessageSize, len(message))
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
		return errClosed
	case len(q.messages) >= q.size:
		return ErrFull
	}

	q.messages = append(q.messages, bytes.Clone(message))
	q.wake()
	return nil
}

// prepend puts messages at the front of the queue. They have been accepted before, so the capacity does not apply.
func (q *Queue) prepend(messages ...[]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.messages = slices.Concat(messages, q.messages)
	q.wake()
}

func (q *Queue) wake() {
	select {
	case q.nonEmpty <- struct{}{}:
	default:
	}
}

// next waits for a message, and removes it. The caller must then call release. It returns nil once ctx is canceled.
func (q *Queue) next(ctx context.Context) []byte {
	for ctx.Err() == nil {
		if m := q.pop(); m != nil {
			return m
		}

		select {
		case <-q.nonEmpty:
		case <-ctx.Done():
		}
	}
	return nil
}

// pop is like next, but returns nil if the queue is empty.
func (q *Queue) pop() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.messages) == 0 {
		return nil
	}

	m := q.messages[0]
	q.messages[0] = nil
	q.messages = q.messages[1:]
	q.active++
	q.wake() // another consumer may take the next one
	return m
}

// release records that the consumer of a message no longer holds it.
func (q *Queue) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.active--
}

func (q *Queue) noteDelivery() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lastDelivery = time.Now()
}

// lastDelivered returns when a mule last received a message, or the zero time.
func (q *Queue) lastDelivered() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lastDelivery
}

// pending returns the number of messages that have been sent, but not yet handled or delivered.
func (q *Queue) pending() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.messages) + q.active
}

// WaitIdle waits until all messages have been handled or ctx is canceled. It returns the number still pending.
func (q *Queue) WaitIdle(ctx context.Context) int {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for q.pending() > 0 && ctx.Err() == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return q.pending()
}

// TakeRemaining closes the queue, and removes and returns the undelivered messages. Deliver must have returned.
func (q *Queue) TakeRemaining() [][]byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	rest := q.messages
	q.messages = nil
	q.closed = true
	return rest
}

// RunWorkers calls f for each message, from the given number of goroutines. It returns when ctx is canceled and all
// calls have returned. If f panics, the panic is logged and the message is dropped.
func (q *Queue) RunWorkers(ctx context.Context, workers int, f func(context.Context, []byte), log *slog.Logger) {
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for m := q.next(ctx); m != nil; m = q.next(ctx) {
				q.noteDelivery()
				q.handle(ctx, m, f, log)
			}
		})
	}
	wg.Wait()
}

func (q *Queue) handle(ctx context.Context, m []byte, f func(context.Context, []byte), log *slog.Logger) {
	defer q.release()
	defer func() {
		if panicValue := recover(); panicValue != nil {
			log.Error("mule function panicked; message dropped", "panic", panicValue, "stack", string(debug.Stack()))
		}
	}()
	f(ctx, m)
}

// writeTimeout limits how long a mule may take to read a message. Normally the whole message fits into the socket
// buffer.
const writeTimeout = 5 * time.Second

// Deliver sends each message to the next mule that connects to l, until ctx is canceled. A connection carries one
// message, which the mule reads until EOF. If a mule has died while waiting, the message goes to the next one.
func (q *Queue) Deliver(ctx context.Context, l *net.UnixListener) {
	var wg sync.WaitGroup
	defer wg.Wait() // the caller may set another deadline
	wg.Go(func() {
		<-ctx.Done()
		l.SetDeadline(time.Unix(1, 0)) // an open socket supports deadlines
	})

	for m := q.next(ctx); m != nil; m = q.next(ctx) {
		if deliverOne(ctx, l, m) {
			q.noteDelivery()
		} else {
			q.prepend(m)
		}
		q.release()
	}
}

func deliverOne(ctx context.Context, l *net.UnixListener, m []byte) bool {
	for ctx.Err() == nil {
		conn, err := l.Accept()
		if err != nil {
			select { // probably out of file descriptors; retry
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}

		conn.SetDeadline(time.Now().Add(writeTimeout)) // an open socket supports deadlines
		_, err = conn.Write(m)
		conn.Close()
		if err == nil {
			return true
		}
	}
	return false
}

// Package mule implements the message queue of uWSGI-style mules: workers that process messages in the background,
// outside of requests. A mule is an external program that fetches messages from a socket, or a Go function.
//
// Each message is delivered to at most one mule. The queue is in memory only, and a message is lost if its mule dies
// after receiving it.
package mule

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

// MaxMessageSize is the size limit of a message in bytes, as in uWSGI (core/mule.c).
const MaxMessageSize = 64 << 10

// ErrFull means that the queue is at capacity. Queued messages are never evicted to make space.
var ErrFull = errors.New("mule queue is full")

// Queue is a bounded queue of mule messages. It is safe for concurrent use.
type Queue struct {
	messages chan []byte
	pending  atomic.Int64 // messages sent but not yet handled or delivered

	mu          sync.Mutex
	undelivered [][]byte // dequeued by Deliver but not received by any mule
}

// New returns a queue with capacity for size messages.
func New(size int) *Queue { return &Queue{messages: make(chan []byte, size)} }

// Send queues a copy of message without blocking. It returns ErrFull if the queue is full, and another error if the
// message is empty or too large.
func (q *Queue) Send(message []byte) error {
	if len(message) == 0 || len(message) > MaxMessageSize {
		return fmt.Errorf("mule message must have 1 to %d bytes, got %d", MaxMessageSize, len(message))
	}
	q.pending.Add(1)
	select {
	case q.messages <- bytes.Clone(message):
		return nil
	default:
		q.pending.Add(-1)
		return ErrFull
	}
}

// WaitIdle waits until all messages have been handled or ctx is canceled. It returns the number still pending.
func (q *Queue) WaitIdle(ctx context.Context) int {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for q.pending.Load() > 0 && ctx.Err() == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return int(q.pending.Load())
}

// TakeRemaining removes and returns the undelivered messages. All senders and consumers must have stopped.
func (q *Queue) TakeRemaining() [][]byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	rest := q.undelivered
	for len(q.messages) > 0 {
		rest = append(rest, <-q.messages)
	}
	q.undelivered = nil
	return rest
}

// RunWorkers calls f for each message, from the given number of goroutines. It returns when ctx is canceled and all
// calls have returned. If f panics, the panic is logged and the message is dropped.
func (q *Queue) RunWorkers(ctx context.Context, workers int, f func(context.Context, []byte), log *slog.Logger) {
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for {
				select {
				case m := <-q.messages:
					q.handle(ctx, m, f, log)
				case <-ctx.Done():
					return
				}
			}
		})
	}
	wg.Wait()
}

func (q *Queue) handle(ctx context.Context, m []byte, f func(context.Context, []byte), log *slog.Logger) {
	defer q.pending.Add(-1)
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
	defer context.AfterFunc(ctx, func() { l.SetDeadline(time.Unix(1, 0)) })() // an open socket supports deadlines
	for {
		select {
		case m := <-q.messages:
			if !deliverOne(ctx, l, m) {
				q.mu.Lock()
				q.undelivered = append(q.undelivered, m)
				q.mu.Unlock()
				return
			}
			q.pending.Add(-1)
		case <-ctx.Done():
			return
		}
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

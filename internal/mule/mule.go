// Package mule has messages handled beside requests, by programs that fetch one after the other, or by functions.
//
// Each message goes to one of them, once. It is in memory until then, and whoever has taken it when he dies has taken it
// with him.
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

// Longest is how many bytes a message may have, as in uWSGI (core/mule.c).
const Longest = 64 << 10

// ErrFull says that as many messages wait as may. None is thrown out for a new one.
var ErrFull = errors.New("the queue is full")

// Queue is the messages that wait.
type Queue struct {
	messages chan []byte
	pending  atomic.Int64 // sent, and not done with

	mu          sync.Mutex
	undelivered [][]byte // taken, and given to nobody
}

// New makes a queue for so many messages.
func New(size int) *Queue { return &Queue{messages: make(chan []byte, size)} }

// Send has somebody get a copy of the message. It does not wait: when it is ErrFull, nothing was done.
func (q *Queue) Send(message []byte) error {
	if len(message) == 0 || len(message) > Longest {
		return fmt.Errorf("a message has 1 to %d bytes, and this one %d", Longest, len(message))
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

// Settle waits until all messages are done with, or ctx ends. It says how many are not.
func (q *Queue) Settle(ctx context.Context) int {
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

// Rest takes out what waits. Nobody may send or fetch any more.
func (q *Queue) Rest() [][]byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	rest := q.undelivered
	for len(q.messages) > 0 {
		rest = append(rest, <-q.messages)
	}
	q.undelivered = nil
	return rest
}

// Work has f called for each message, by as many goroutines as there are workers, until ctx ends and each has returned. A
// message on which f panics is done with.
func (q *Queue) Work(ctx context.Context, workers int, f func(context.Context, []byte), log *slog.Logger) {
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
			log.Error("a function failed, and its message is lost", "panic", panicValue, "stack", string(debug.Stack()))
		}
	}()
	f(ctx, m)
}

// writeTimeout is how long a program may take to read a message. The kernel takes all of it, as a rule.
const writeTimeout = 5 * time.Second

// Deliver gives each message to the next program that connects to l, until ctx ends: the program reads until the end of the
// connection. One that has died while it waited gets nothing.
func (q *Queue) Deliver(ctx context.Context, l *net.UnixListener) {
	defer context.AfterFunc(ctx, func() { l.SetDeadline(time.Unix(1, 0)) })() //nolint:errcheck // an open socket has deadlines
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
			select { // out of files, perhaps
			case <-time.After(50 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}
		conn.SetDeadline(time.Now().Add(writeTimeout)) //nolint:errcheck // as before
		_, err = conn.Write(m)
		conn.Close()
		if err == nil {
			return true
		}
	}
	return false
}

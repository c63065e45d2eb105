package mule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/lifecycle"
	"github.com/cohortd/cohort/internal/sys/peercred"
	"github.com/cohortd/cohort/router"
)

// DefaultQueueLen is the default capacity of a mule's queue, in messages of up to 64 KiB each.
const DefaultQueueLen = 100

// Config describes a background worker: one or more daemon processes that read messages from a shared queue.
type Config struct {
	Name   string
	Queue  int    // queue capacity, in messages of up to 64 KiB each
	Socket string // Unix socket from which the processes read messages
	Where  string // "file:line" of the option, for error messages

	User *syscall.Credential // of the processes; nil means the node's
}

// Service owns the message queues of the mules and the Unix sockets from which mule processes read them. The processes
// themselves are ordinary daemons.
type Service struct {
	processes []Config // mules that are external programs
	funcs     []Func   // mules that are functions of the host application
	upgrading func() bool
	log       *slog.Logger

	queues  map[string]*Queue            // by mule name
	sockets map[string]*net.UnixListener // by mule name
}

// Func is a mule that the host application implements. Run is called for each message, from Workers goroutines.
type Func struct {
	Name    string
	Workers int
	Run     func(context.Context, []byte)
}

// NewService returns a service with an empty queue for each mule, or an error if a function reuses a name. upgrading reports
// whether the node is stopping for an upgrade.
func NewService(processes []Config, funcs []Func, upgrading func() bool, log *slog.Logger) (*Service, error) {
	s := &Service{
		processes: processes, funcs: funcs, upgrading: upgrading, log: log,
		queues: map[string]*Queue{}, sockets: map[string]*net.UnixListener{},
	}

	for _, m := range processes {
		s.queues[m.Name] = New(m.Queue)
	}

	for _, m := range funcs {
		if s.queues[m.Name] != nil {
			return nil, fmt.Errorf("mule %q is defined twice; a mule is either one configured command or one Work function", m.Name)
		}
		s.queues[m.Name] = New(DefaultQueueLen)
	}
	return s, nil
}

// Len returns the number of mules.
func (s *Service) Len() int { return len(s.queues) }

// Listen binds the sockets of the mule processes. inherited returns a mule's socket from the previous binary, or nil.
// Listen takes ownership of that file. If there was no space for a socket or its directory, Listen passes the error to skipped,
// and continues.
func (s *Service) Listen(inherited func(name string) *os.File, skipped func(error)) error {
	for _, m := range s.processes {
		l, err := listen(m, inherited(m.Name))
		switch {
		case err == nil:
			s.sockets[m.Name] = l
		case atomicfile.IsFull(err), errors.Is(err, os.ErrNotExist):
			skipped(fmt.Errorf("%s: mule: %w", m.Where, err))
		default:
			return fmt.Errorf("%s: mule: %w", m.Where, err)
		}
	}
	return nil
}

// Register requeues the pending messages of the previous binary.
func (s *Service) Register(h *host.Host) {
	pending, _ := host.State(h, "mule_messages", s.takeMessages)
	for name, messages := range pending {
		lost := len(messages)
		if q := s.queues[name]; q != nil {
			for _, m := range messages {
				if q.Send(m) == nil {
					lost--
				}
			}
		}
		if lost > 0 {
			s.log.Warn("mule messages dropped: the new configuration has no queue space for them", "mule", name, "messages", lost)
		}
	}
}

// listen returns the inherited socket if it has the configured path. Otherwise it creates one that admits only the mule's user.
func listen(m Config, inherited *os.File) (*net.UnixListener, error) {
	if inherited != nil {
		defer inherited.Close()
		if l, err := peercred.FileListener(inherited); err == nil {
			if l, ok := l.(*net.UnixListener); ok && l.Addr().String() == m.Socket {
				return l, nil
			}
			l.Close()
		}
	}
	if err := os.Remove(m.Socket); err != nil && !errors.Is(err, os.ErrNotExist) { // left by a node that was killed
		return nil, err
	}

	var l net.Listener
	err := capability.CreateFor(m.User, func() (err error) {
		config := net.ListenConfig{Control: peercred.OwnerOnly}
		l, err = config.Listen(context.Background(), "unix", m.Socket)
		return err
	})
	if err != nil {
		return nil, err
	}
	return l.(*net.UnixListener), nil
}

// Run delivers messages until ctx is done. On an upgrade, pending messages go to the new binary. On shutdown, the mules
// get lifecycle.CallbackTimeout to consume them.
func (s *Service) Run(ctx context.Context, ready func()) error {
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var wg sync.WaitGroup
	for name, l := range s.sockets {
		wg.Go(func() { s.queues[name].Deliver(work, l) })
	}

	for _, m := range s.funcs {
		wg.Go(func() { s.queues[m.Name].RunWorkers(work, m.Workers, m.Run, s.log.With("mule", m.Name)) })
	}

	ready()
	<-ctx.Done()
	if !s.upgrading() {
		last, cancel := context.WithTimeout(work, lifecycle.CallbackTimeout)
		defer cancel()
		for name, q := range s.queues {
			if left := q.WaitIdle(last); left > 0 {
				s.log.Error("mule messages dropped at shutdown", "mule", name, "messages", left)
			}
		}
	}

	stop()
	if !lifecycle.RunOrAbandon(ctx, wg.Wait) {
		s.log.Error("mule function timed out; continuing shutdown", "timeout", lifecycle.CallbackTimeout)
	}
	return nil
}

// DupSockets passes a duplicate of each socket to keep, which takes ownership of it. The sockets then stay open across an
// upgrade, so that waiting mule processes are not disturbed.
func (s *Service) DupSockets(keep func(name string, f *os.File) error) error {
	for name, l := range s.sockets {
		f, err := l.File()
		if err == nil {
			l.SetUnlinkOnClose(false)
			err = keep(name, f)
		}
		if err != nil {
			return fmt.Errorf("duplicate socket of mule %s: %w", name, err)
		}
	}
	return nil
}

// maxHandoffMessageBytes limits the total size of the messages in a handoff. An oversized handoff would be rejected
// entirely.
const maxHandoffMessageBytes = 64 << 20

// takeMessages removes the pending messages, by mule. Messages beyond maxHandoffMessageBytes are dropped and logged.
func (s *Service) takeMessages() map[string][][]byte {
	pending := map[string][][]byte{}
	size := 0
	for name, q := range s.queues {
		lost := 0
		for _, m := range q.TakeRemaining() {
			if size+len(m) > maxHandoffMessageBytes {
				lost++
				continue
			}
			size += len(m)
			pending[name] = append(pending[name], m)
		}
		if lost > 0 {
			s.log.Error("mule messages dropped: too many to hand over to the new binary", "mule", name, "messages", lost)
		}
	}
	return pending
}

// Close closes the sockets.
func (s *Service) Close() {
	for _, l := range s.sockets {
		l.Close()
	}
}

// Send queues a message for the named mule without blocking. It returns ErrFull if the queue is full.
func (s *Service) Send(name string, message []byte) error {
	q := s.queues[name]
	if q == nil {
		return fmt.Errorf("unknown mule %q", name)
	}
	return q.Send(message)
}

// Action builds the routing action "mule:NAME MESSAGE". Like a full cache, a full queue results in status 503.
func (s *Service) Action(args string, scope *router.RuleScope) (router.Action, error) {
	name, message, _ := strings.Cut(args, " ")
	if message == "" {
		return nil, errors.New("expected NAME MESSAGE")
	}

	if s.queues[name] == nil {
		return nil, fmt.Errorf("unknown mule %q", name)
	}

	text := scope.ParseTemplate(message)
	return func(r *router.Request) router.Verdict {
		err := s.Send(name, []byte(text.Expand(r)))
		if errors.Is(err, ErrFull) {
			err = &router.StatusError{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: err}
		}
		if err != nil {
			return r.Fail(fmt.Errorf("mule %s: %w", name, err))
		}
		return router.Next
	}, nil
}

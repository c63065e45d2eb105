package mule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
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
	Name      string
	Instances int    // number of processes
	Queue     int    // queue capacity, in messages of up to 64 KiB each
	Socket    string // Unix socket from which the processes read messages
	Where     string // "file:line" of the option, for error messages

	User *syscall.Credential // of the processes; nil means the node's
}

// Service owns the message queues of the mules and the Unix sockets from which mule processes read them. The processes
// themselves are ordinary daemons.
type Service struct {
	processes []Config // mules that are external programs
	funcs     []Func   // mules that are functions of the host application
	file      string   // holds the queues from a shutdown until the next start; empty if there is none
	upgrading func() bool
	log       *slog.Logger

	queues  map[string]*Queue            // by mule name
	sockets map[string]*net.UnixListener // by mule name
	idle    []net.Conn                   // of the processes that wait for another message during a shutdown
}

// Func is a mule that the host application implements. Run is called for each message, from Workers goroutines.
type Func struct {
	Name    string
	Workers int
	Run     func(context.Context, []byte)
}

// NewService returns a service with an empty queue for each mule, or an error if a function reuses a name. A shutdown saves
// the queues in dataDir, unless that is empty. upgrading reports whether the node is stopping for an upgrade.
func NewService(processes []Config, funcs []Func, dataDir string, upgrading func() bool, log *slog.Logger) (*Service, error) {
	s := &Service{
		processes: processes, funcs: funcs, upgrading: upgrading, log: log,
		queues: map[string]*Queue{}, sockets: map[string]*net.UnixListener{},
	}
	if dataDir != "" {
		s.file = filepath.Join(dataDir, fileName)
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

// HasWork reports whether Run must be called: there is a mule, or a file with messages that must not reach a later one.
func (s *Service) HasWork() bool {
	_, err := os.Stat(s.file)
	return len(s.queues) > 0 || err == nil
}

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
	s.requeue(pending)
}

// requeue queues the messages that an earlier process has accepted, by mule.
func (s *Service) requeue(pending map[string][][]byte) {
	for name, messages := range pending {
		if q := s.queues[name]; q != nil {
			q.prepend(messages...)
		} else {
			s.log.Warn("mule messages dropped: the mule is no longer configured", "mule", name, "messages", len(messages))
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

// A shutdown delivers messages for up to drainTimeout. A mule then has finishTimeout for its last message, counted from the
// start of the shutdown or from the delivery, whichever is later.
const (
	drainTimeout  = 5 * time.Second
	finishTimeout = 5 * time.Second

	// LongestStop is how long a shutdown can wait for the mules before it stops them.
	LongestStop = drainTimeout + finishTimeout
)

// Run delivers messages until ctx is done, beginning with those that the last shutdown has saved. On an upgrade, pending
// messages go to the new binary.
func (s *Service) Run(ctx context.Context, ready func()) error {
	s.restore()

	work, stopWork := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWork()
	var workers sync.WaitGroup
	for _, m := range s.funcs {
		workers.Go(func() { s.queues[m.Name].RunWorkers(work, m.Workers, m.Run, s.log.With("mule", m.Name)) })
	}

	delivery, stopDelivery := context.WithCancel(work)
	var deliveries sync.WaitGroup
	for name, l := range s.sockets {
		deliveries.Go(func() { s.queues[name].Deliver(delivery, l) })
	}

	ready()
	<-ctx.Done()
	stopStarted := time.Now()
	shuttingDown := !s.upgrading()
	if shuttingDown {
		s.drain(work)
	}

	stopDelivery()
	deliveries.Wait()
	if shuttingDown {
		s.save() // now, because a supervisor may kill the node during the rest of a slow shutdown
		s.awaitLastMessages(work, stopStarted)
	}

	stopWork()
	if !lifecycle.RunOrAbandon(ctx, workers.Wait) {
		s.log.Error("mule function timed out; continuing shutdown", "timeout", lifecycle.CallbackTimeout)
	}
	return nil
}

// drain lets the mules empty their queues, because the node may never start again with this data directory.
func (s *Service) drain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	for _, q := range s.queues {
		q.WaitIdle(ctx)
	}
}

// awaitLastMessages waits until the mules have finished the messages that they have received. Those are not delivered again,
// so stopping a busy mule would lose its message.
func (s *Service) awaitLastMessages(ctx context.Context, stopStarted time.Time) {
	deadline := func(q *Queue) time.Time {
		return stopStarted.Add(max(q.lastDelivered().Sub(stopStarted), 0) + finishTimeout)
	}

	for _, m := range s.funcs {
		q := s.queues[m.Name]
		limited, cancel := context.WithDeadline(ctx, deadline(q))
		q.WaitIdle(limited)
		cancel()
	}

	// A process shows that it has finished by connecting for another message.
	for _, m := range s.processes {
		q := s.queues[m.Name]
		if q.lastDelivered().IsZero() {
			continue
		}

		l := s.sockets[m.Name]
		l.SetDeadline(deadline(q)) // an open socket supports deadlines
		for range m.Instances {
			conn, err := l.Accept()
			if err != nil {
				break
			}
			s.idle = append(s.idle, conn) // closing it would send an empty message
		}
	}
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

// Close closes the sockets. It saves the messages that a failed start or upgrade has left in the queues.
func (s *Service) Close() {
	s.save()

	for _, conn := range s.idle {
		conn.Close()
	}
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
		if errors.Is(err, ErrFull) || errors.Is(err, errClosed) {
			err = &router.StatusError{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: err}
		}
		if err != nil {
			return r.Fail(fmt.Errorf("mule %s: %w", name, err))
		}
		return router.Next
	}, nil
}

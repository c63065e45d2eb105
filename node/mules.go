package node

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
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/jobs/mule"
	"github.com/cohortd/cohort/node/upgrade"
	"github.com/cohortd/cohort/router"
)

// muleService owns the message queues of the mules and the Unix sockets from which mule processes read them. The processes
// themselves are ordinary daemons.
type muleService struct {
	processes []config.Mule // mules that are external programs
	funcs     []MuleFunc    // mules that are functions of the host application
	upgrading func() bool
	log       *slog.Logger

	queues  map[string]*mule.Queue       // by mule name
	sockets map[string]*net.UnixListener // by mule name
}

// MuleFunc is a mule that the host application implements. Run is called for each message, from Workers goroutines.
type MuleFunc struct {
	Name    string
	Workers int
	Run     func(context.Context, []byte)
}

func newMuleService(processes []config.Mule, funcs []MuleFunc, upgrading func() bool, log *slog.Logger) (*muleService, error) {
	ms := &muleService{
		processes: processes, funcs: funcs, upgrading: upgrading, log: log,
		queues: map[string]*mule.Queue{}, sockets: map[string]*net.UnixListener{},
	}

	for _, m := range processes {
		ms.queues[m.Name] = mule.New(m.Queue)
	}

	for _, m := range funcs {
		if ms.queues[m.Name] != nil {
			return nil, fmt.Errorf("mule %q is defined twice; a mule is either one configured command or one Work function", m.Name)
		}
		ms.queues[m.Name] = mule.New(config.DefaultMuleQueueLen)
	}
	return ms, nil
}

// resume binds the sockets of the mule processes. After an upgrade it reuses the inherited sockets.
func (ms *muleService) resume(h *upgrade.Handoff) error {
	if h == nil {
		h = &upgrade.Handoff{}
	}

	for _, m := range ms.processes {
		l, err := listenMule(m.Socket, h.TakeMule(m.Name))
		if err != nil {
			return fmt.Errorf("%s: mule: %w", m.Where, err)
		}
		ms.sockets[m.Name] = l
	}

	for name := range h.Mules { // mules that are no longer configured
		h.TakeMule(name).Close()
	}
	return nil
}

// register requeues the pending messages of the previous binary.
func (ms *muleService) register(h *host.Host) {
	pending, _ := host.State(h, "mule_messages", ms.takeMessages)
	for name, messages := range pending {
		lost := len(messages)
		if q := ms.queues[name]; q != nil {
			for _, m := range messages {
				if q.Send(m) == nil {
					lost--
				}
			}
		}
		if lost > 0 {
			ms.log.Warn("mule messages dropped: the new configuration has no queue space for them", "mule", name, "messages", lost)
		}
	}
}

func listenMule(path string, inherited *os.File) (*net.UnixListener, error) {
	if inherited != nil {
		defer inherited.Close()
		if l, err := net.FileListener(inherited); err == nil {
			if l, ok := l.(*net.UnixListener); ok {
				return l, nil
			}
		}
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) { // left by a node that was killed
		return nil, err
	}
	return net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
}

// run delivers messages until ctx is done. On an upgrade, pending messages go to the new binary. On shutdown, the mules
// get callbackTimeout to consume them.
func (ms *muleService) run(ctx context.Context, ready func()) error {
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var wg sync.WaitGroup
	for name, l := range ms.sockets {
		wg.Go(func() { ms.queues[name].Deliver(work, l) })
	}

	for _, m := range ms.funcs {
		wg.Go(func() { ms.queues[m.Name].RunWorkers(work, m.Workers, m.Run, ms.log.With("mule", m.Name)) })
	}

	ready()
	<-ctx.Done()
	if !ms.upgrading() {
		last, cancel := context.WithTimeout(work, callbackTimeout)
		defer cancel()
		for name, q := range ms.queues {
			if left := q.WaitIdle(last); left > 0 {
				ms.log.Error("mule messages dropped at shutdown", "mule", name, "messages", left)
			}
		}
	}

	stop()
	if !runOrAbandon(ctx, wg.Wait) {
		ms.log.Error("mule function timed out; continuing shutdown", "timeout", callbackTimeout)
	}
	return nil
}

// dupFiles keeps the sockets open across an upgrade, so that waiting mule processes are not disturbed.
func (ms *muleService) dupFiles(h *upgrade.Handoff) error {
	h.Mules = map[string]int{}
	for name, l := range ms.sockets {
		f, err := l.File()
		if err == nil {
			l.SetUnlinkOnClose(false)
			h.Mules[name], err = upgrade.TransferFile(f)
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
func (ms *muleService) takeMessages() map[string][][]byte {
	pending := map[string][][]byte{}
	size := 0
	for name, q := range ms.queues {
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
			ms.log.Error("mule messages dropped: too many to hand over to the new binary", "mule", name, "messages", lost)
		}
	}
	return pending
}

func (ms *muleService) close() {
	for _, l := range ms.sockets {
		l.Close()
	}
}

// Send queues a message for the named mule without blocking. It returns mule.ErrFull if the queue is full.
func (n *Node) Send(name string, message []byte) error { return n.mules.send(name, message) }

func (ms *muleService) send(name string, message []byte) error {
	q := ms.queues[name]
	if q == nil {
		return fmt.Errorf("unknown mule %q", name)
	}
	return q.Send(message)
}

// muleAction builds the routing action "mule:NAME MESSAGE". Like a full cache, a full queue results in status 503.
func (ms *muleService) muleAction(args string, s *router.RuleScope) (router.Action, error) {
	name, message, _ := strings.Cut(args, " ")
	if message == "" {
		return nil, errors.New("expected NAME MESSAGE")
	}

	if ms.queues[name] == nil {
		return nil, fmt.Errorf("unknown mule %q", name)
	}

	text := s.ParseTemplate(message)
	return func(r *router.Request) router.Verdict {
		err := ms.send(name, []byte(text.Expand(r)))
		if errors.Is(err, mule.ErrFull) {
			err = &router.StatusError{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: err}
		}
		if err != nil {
			return r.Fail(fmt.Errorf("mule %s: %w", name, err))
		}
		return router.Next
	}, nil
}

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
	"github.com/cohortd/cohort/internal/mule"
	"github.com/cohortd/cohort/internal/upgrade"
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

// MuleFunc is what a function of the program around does with messages, in so many goroutines at once.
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
			return nil, fmt.Errorf("there are two mules %q: a queue has either a program of the ini or one function", m.Name)
		}
		ms.queues[m.Name] = mule.New(config.MostMessages)
	}
	return ms, nil
}

// resume binds the sockets of the programs, or takes them from an earlier program of this node with what waits.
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
	for name := range h.Mules { // not in this ini
		h.TakeMule(name).Close()
	}
	for name, messages := range h.Messages {
		lost := len(messages)
		if q := ms.queues[name]; q != nil {
			for _, m := range messages {
				if q.Send(m) == nil {
					lost--
				}
			}
		}
		if lost > 0 {
			ms.log.Warn("messages are lost: there is no place for them in the new ini", "mule", name, "messages", lost)
		}
	}
	h.Messages = nil
	return nil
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
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) { // of a node that was killed
		return nil, err
	}
	return net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
}

// run hands out messages until ctx ends. What waits then is for the next program, if there is one; else it has a few
// seconds to find somebody.
func (ms *muleService) run(ctx context.Context, ready func()) error {
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var wg sync.WaitGroup
	for name, l := range ms.sockets {
		wg.Go(func() { ms.queues[name].Deliver(work, l) })
	}
	for _, m := range ms.funcs {
		wg.Go(func() { ms.queues[m.Name].Work(work, m.Workers, m.Run, ms.log.With("mule", m.Name)) })
	}
	ready()
	<-ctx.Done()
	if !ms.upgrading() {
		last, cancel := context.WithTimeout(work, callbackTimeout)
		defer cancel()
		for name, q := range ms.queues {
			if left := q.Settle(last); left > 0 {
				ms.log.Error("messages are lost with the end of the node", "mule", name, "messages", left)
			}
		}
	}
	stop()
	if !runOrAbandon(ctx, wg.Wait) {
		ms.log.Error("a function that handles messages did not end in time, and the node ends without it", "limit", callbackTimeout)
	}
	return nil
}

// dupFiles keeps the sockets open for the next program: who waits there does not notice.
func (ms *muleService) dupFiles(h *upgrade.Handoff) error {
	h.Mules = map[string]int{}
	for name, l := range ms.sockets {
		f, err := l.File()
		if err == nil {
			l.SetUnlinkOnClose(false)
			h.Mules[name], err = upgrade.TransferFile(f)
		}
		if err != nil {
			return fmt.Errorf("keep the socket of mule %s: %w", name, err)
		}
	}
	return nil
}

// maxHandoffMessageBytes is how many bytes of messages go to the next program. A handoff that is too long would be refused as a whole.
const maxHandoffMessageBytes = 64 << 20

// export leaves what waits to the next program.
func (ms *muleService) export(h *upgrade.Handoff) error {
	h.Messages = map[string][][]byte{}
	size := 0
	for name, q := range ms.queues {
		lost := 0
		for _, m := range q.Rest() {
			if size+len(m) > maxHandoffMessageBytes {
				lost++
				continue
			}
			size += len(m)
			h.Messages[name] = append(h.Messages[name], m)
		}
		if lost > 0 {
			ms.log.Error("messages are lost: more wait than one program can leave to the next", "mule", name, "messages", lost)
		}
	}
	return nil
}

func (ms *muleService) close() {
	for _, l := range ms.sockets {
		l.Close()
	}
}

// Send has a mule get a message. It may be called once the node runs.
func (n *Node) Send(name string, message []byte) error { return n.mules.send(name, message) }

func (ms *muleService) send(name string, message []byte) error {
	q := ms.queues[name]
	if q == nil {
		return fmt.Errorf("there is no mule %q", name)
	}
	return q.Send(message)
}

// muleAction is mule:NAME MESSAGE. A full queue is told as a full cache is.
func (ms *muleService) muleAction(args string, s *router.Scope) (router.Action, error) {
	name, message, _ := strings.Cut(args, " ")
	if message == "" {
		return nil, errors.New("it needs NAME MESSAGE")
	}
	if ms.queues[name] == nil {
		return nil, fmt.Errorf("there is no mule %q", name)
	}
	text := s.Text(message)
	return func(r *router.Request) router.Verdict {
		err := ms.send(name, []byte(text.Expand(r)))
		if errors.Is(err, mule.ErrFull) {
			err = &router.Error{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: err}
		}
		if err != nil {
			return r.Fail(fmt.Errorf("mule %s: %w", name, err))
		}
		return router.Next
	}, nil
}

package node

import (
	"context"
	"errors"
	"fmt"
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

// mules are the queues of messages, and who gets them. Its programs are daemons like all others: what is here is the sockets
// where they fetch.
type mules struct {
	queues  map[string]*mule.Queue
	sockets map[string]*net.UnixListener
}

// Mule is what a function of the program around does with messages, in so many goroutines at once.
type Mule struct {
	Name    string
	Workers int
	Run     func(context.Context, []byte)
}

func (n *Node) newMules() error {
	n.mules = mules{map[string]*mule.Queue{}, map[string]*net.UnixListener{}}
	for _, m := range n.cfg.Mules {
		n.mules.queues[m.Name] = mule.New(m.Queue)
	}
	for _, m := range n.deps.Around.Mules {
		if n.mules.queues[m.Name] != nil {
			return fmt.Errorf("there are two mules %q: a queue has either a program of the ini or one function", m.Name)
		}
		n.mules.queues[m.Name] = mule.New(config.MostMessages)
	}
	return nil
}

// openMules binds the sockets of the programs, or takes them from an earlier program of this node with what waits.
func (n *Node) openMules() error {
	h := n.resumed
	if h == nil {
		h = &upgrade.Handoff{}
	}
	for _, m := range n.cfg.Mules {
		l, err := listenMule(m.Socket, h.TakeMule(m.Name))
		if err != nil {
			return fmt.Errorf("%s: mule: %w", m.Where, err)
		}
		n.mules.sockets[m.Name] = l
	}
	for name := range h.Mules { // not in this ini
		h.TakeMule(name).Close()
	}
	for name, messages := range h.Messages {
		lost := len(messages)
		if q := n.mules.queues[name]; q != nil {
			for _, m := range messages {
				if q.Send(m) == nil {
					lost--
				}
			}
		}
		if lost > 0 {
			n.log.Warn("messages are lost: there is no place for them in the new ini", "mule", name, "messages", lost)
		}
	}
	h.Messages = nil
	return nil
}

func listenMule(path string, left *os.File) (*net.UnixListener, error) {
	if left != nil {
		defer left.Close()
		if l, err := net.FileListener(left); err == nil {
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

// serveMules hands out messages until ctx ends. What waits then is for the next program, if there is one; else it has a few
// seconds to find somebody.
func (n *Node) serveMules(ctx context.Context, ready func()) error {
	work, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var wg sync.WaitGroup
	for name, l := range n.mules.sockets {
		wg.Go(func() { n.mules.queues[name].Deliver(work, l) })
	}
	for _, m := range n.deps.Around.Mules {
		wg.Go(func() { n.mules.queues[m.Name].Work(work, m.Workers, m.Run, n.log.With("mule", m.Name)) })
	}
	ready()
	<-ctx.Done()
	if n.next.Load() == nil {
		last, cancel := context.WithTimeout(work, aroundLimit)
		defer cancel()
		for name, q := range n.mules.queues {
			if left := q.Settle(last); left > 0 {
				n.log.Error("messages are lost with the end of the node", "mule", name, "messages", left)
			}
		}
	}
	stop()
	if !endsWith(ctx, wg.Wait) {
		n.log.Error("a function that handles messages did not end in time, and the node ends without it", "limit", aroundLimit)
	}
	return nil
}

// lendMules keeps the sockets open for the next program: who waits there does not notice.
func (n *Node) lendMules(h *upgrade.Handoff) error {
	h.Mules = map[string]int{}
	for name, l := range n.mules.sockets {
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

// mostLeft is how many bytes of messages go to the next program. A handoff that is too long would be refused as a whole.
const mostLeft = 64 << 20

// collectMessages leaves what waits to the next program.
func (n *Node) collectMessages(h *upgrade.Handoff) {
	h.Messages = map[string][][]byte{}
	size := 0
	for name, q := range n.mules.queues {
		lost := 0
		for _, m := range q.Rest() {
			if size+len(m) > mostLeft {
				lost++
				continue
			}
			size += len(m)
			h.Messages[name] = append(h.Messages[name], m)
		}
		if lost > 0 {
			n.log.Error("messages are lost: more wait than one program can leave to the next", "mule", name, "messages", lost)
		}
	}
}

func (n *Node) closeMules() {
	for _, l := range n.mules.sockets {
		l.Close()
	}
}

// Send has a mule get a message. It may be called once the node runs.
func (n *Node) Send(name string, message []byte) error {
	q := n.mules.queues[name]
	if q == nil {
		return fmt.Errorf("there is no mule %q", name)
	}
	return q.Send(message)
}

// muleAction is mule:NAME MESSAGE. A full queue is told as a full cache is.
func (n *Node) muleAction(args string, s *router.Scope) (router.Action, error) {
	name, message, _ := strings.Cut(args, " ")
	if message == "" {
		return nil, errors.New("it needs NAME MESSAGE")
	}
	if n.mules.queues[name] == nil {
		return nil, fmt.Errorf("there is no mule %q", name)
	}
	text := s.Text(message)
	return func(r *router.Request) router.Verdict {
		err := n.Send(name, []byte(text.Expand(r)))
		if errors.Is(err, mule.ErrFull) {
			err = &router.Error{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: err}
		}
		if err != nil {
			return r.Fail(fmt.Errorf("mule %s: %w", name, err))
		}
		return router.Next
	}, nil
}

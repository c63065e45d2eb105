package cohort

import (
	"context"
	"errors"

	"github.com/cohortd/cohort/internal/jobs/mule"
)

// ErrFull is returned by [Mule.Send] when the mule's queue is full.
var ErrFull = mule.ErrFull

// Mule is a handle to a node-local message queue for background work. The consumer is either a function registered with
// [Mule.Work] or an external command from the configuration. Each message is delivered at most once, to one worker.
//
// On shutdown the workers get five seconds to empty the queue. The remaining messages are saved in the data directory, and
// delivered after the next start. A message is lost if its function panics, which is logged. If the process is killed, all
// queued messages are lost without a log entry.
type Mule struct {
	node *Node
	name string
}

// Mule returns a handle to the named mule. It may be called before [Node.Run].
func (n *Node) Mule(name string) *Mule { return &Mule{n, name} }

// Work defines the mule and has f called for each of its messages, from the given number of goroutines (at least one).
// Several workers on one queue are what uWSGI calls a farm. The queue holds up to 100 messages. The context of f is
// cancelled when a shutdown stops waiting for the call, which is after at least five seconds.
//
// Call Work before [Node.Run], and at most once per mule. Run fails if the name is already in use.
func (m *Mule) Work(goroutines int, f func(ctx context.Context, message []byte)) {
	mules := &m.node.deps.Embedding.Mules
	*mules = append(*mules, mule.Func{Name: m.name, Workers: max(goroutines, 1), Run: f})
}

// Send queues a copy of message, which must be between 1 byte and 64 KiB long. It never blocks. It returns [ErrFull] if
// the queue is full, and another error if the mule does not exist or the node is not running yet or has stopped its
// mules. After any error the message is not delivered.
func (m *Mule) Send(message []byte) error {
	running := m.node.running.Load()
	if running == nil {
		return errors.New("the node is not running yet")
	}
	return running.Send(m.name, message)
}

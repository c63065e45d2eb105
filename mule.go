package cohort

import (
	"context"
	"errors"

	"github.com/cohortd/cohort/internal/mule"
	"github.com/cohortd/cohort/node"
)

// ErrFull says that as many messages wait for a mule as may.
var ErrFull = mule.ErrFull

// Mule is a queue of messages that are handled beside requests, by functions of this program or by a program of the ini.
// Each message goes to one of them, once.
//
// Messages are in memory. A node that ends gives those that wait five seconds; what is left then is lost, and so is the
// message of a function that panics, and all of them with kill -9. The log says how many, but for the last.
type Mule struct {
	node *Node
	name string
}

// Mule is the mule of that name.
func (n *Node) Mule(name string) *Mule { return &Mule{n, name} }

// Work has f called for each message, in so many goroutines: more than one are what uWSGI calls a farm. The context ends
// when the node ends without waiting any longer. Up to 100 messages may wait.
func (m *Mule) Work(goroutines int, f func(ctx context.Context, message []byte)) {
	mules := &m.node.deps.Embedding.Mules
	*mules = append(*mules, node.MuleFunc{Name: m.name, Workers: max(goroutines, 1), Run: f})
}

// Send has the message handled: 1 byte to 64 KiB, which are copied. It does not wait. After ErrFull or another error nobody
// gets it.
func (m *Mule) Send(message []byte) error {
	running := m.node.running.Load()
	if running == nil {
		return errors.New("the node does not run yet")
	}
	return running.Send(m.name, message)
}

package node

import (
	"os"

	"github.com/cohortd/cohort/internal/jobs/mule"
	"github.com/cohortd/cohort/node/upgrade"
)

func newMuleService(n *Node) (*mule.Service, error) {
	dataDir := n.cfg.Data
	if n.deps.Memory {
		dataDir = ""
	}
	return mule.NewService(n.cfg.Mules, n.deps.Embedding.Mules, dataDir, n.upgrader.pending, n.log)
}

// muleState passes the sockets of the mule processes to the new binary.
type muleState struct {
	mules   *mule.Service
	skipped func(error) // reports a socket that could not be created
}

func (s muleState) resume(h *upgrade.Handoff) error {
	if h == nil {
		h = &upgrade.Handoff{}
	}
	if err := s.mules.Listen(h.TakeMule, s.skipped); err != nil {
		return err
	}

	for name := range h.Mules { // mules that are no longer configured
		h.TakeMule(name).Close()
	}
	return nil
}

func (s muleState) dupFiles(h *upgrade.Handoff) error {
	h.Mules = map[string]int{}
	return s.mules.DupSockets(func(name string, f *os.File) (err error) {
		h.Mules[name], err = upgrade.TransferFile(f)
		return err
	})
}

// Send queues a message for the named mule without blocking. It returns mule.ErrFull if the queue is full.
func (n *Node) Send(name string, message []byte) error { return n.mules.Send(name, message) }

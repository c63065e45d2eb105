// Package probe detects the faults of a raft group that raft notices late or never: a leader whose process has exited, a
// leader that accepts no connections or whose disk hangs, a path that drops full-size packets, and a lost quorum. A probe
// only changes when an election starts, so raft's safety does not depend on it.
package probe

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Group is the part of a raft group that the probes use.
type Group interface {
	Members() (voters, nonvoters []string)
	Leading() (term uint64, ok bool)
	TransferTo(ctx context.Context, id, reason string) error
	Campaign() error
}

// Prober probes one group. Each Watch method runs one kind of probe until its context is done. All exported fields are
// required, and NoteQuorum must be called before SinceQuorum.
type Prober struct {
	ID       string        // ID of this node
	Timeout  time.Duration // raft's heartbeat timeout
	Log      *slog.Logger
	NodeName func(id string) string
	Raft     *raft.Raft
	Group    Group
	RPCs     *sync.WaitGroup // owns the calls that may outlive a Watch method

	Leader   func() (id string, term uint64, changed <-chan struct{}) // id is "" if no leader is known
	Ping     func(ctx context.Context, id string) error
	Call     func(ctx context.Context, id string, query []byte) ([]byte, error) // sends CallbackRequest, DiskQuery or ExitQuery
	Nominate func(id, reason string) error                                      // makes a voter start an election

	suspecting  atomic.Bool               // the leader is silent or lost, and lastQuorum has been set for that
	lastQuorum  atomic.Pointer[time.Time] // when this node last had a leader or reached a majority of the voters
	refusedTerm atomic.Uint64             // the term whose leader refused this node's last connection, or 0
}

// Gather calls ask for each of ids concurrently, in wg, and returns the first need IDs for which it is true. It returns
// nil as soon as there cannot be that many, or ctx is done.
func Gather(ctx context.Context, wg *sync.WaitGroup, ids []string, need int, ask func(id string) bool) (agreed []string) {
	replies := make(chan string, len(ids))
	for _, id := range ids {
		wg.Go(func() {
			if !ask(id) {
				id = ""
			}
			replies <- id
		})
	}

	for pending := len(ids); len(agreed) < need; pending-- {
		if len(agreed)+pending < need {
			return nil
		}
		select {
		case id := <-replies:
			if id != "" {
				agreed = append(agreed, id)
			}
		case <-ctx.Done():
			return nil
		}
	}
	return agreed
}

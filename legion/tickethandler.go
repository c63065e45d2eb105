package legion

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
)

// Replies to a release ticket. A guardian resends its ticket to all voters until one replies TicketApplied.
const (
	TicketApplied = 'A' // the epoch has ended
	TicketRefused = 'R' // bad MAC, or wrong epoch or incarnation; another voter may still accept it
	TicketRetry   = 'L' // the release cannot be committed now
)

const (
	ticketTimeout     = 2 * time.Second       // for committing the Release of one ticket
	campaignStagger   = 80 * time.Millisecond // delay between the election attempts of successive voters (R32)
	maxPendingTickets = 256
)

// TicketHandler runs on a voter and turns release tickets into Release commands. It serves all legions, including those
// that this node is not a member of. It is safe for concurrent use.
type TicketHandler struct {
	Keys      [][]byte // derived from the cluster secret; two during secret rotation
	Control   ControlGroup
	State     func(legion string) lord.State
	Leader    func() string // returns the ID of the last known control group leader
	Rank      func() int    // returns this voter's position among the voters, from 0
	Peers     PeerSource
	Connected func(node string, incarnation uint64) bool // reports a live connection to that incarnation; may be nil
	Campaign  func() error                               // starts a raft election without waiting for the election timeout
	Log       *slog.Logger

	mu      sync.Mutex
	pending map[ReleaseTicket]*pendingTicket

	applied, refused atomic.Uint64
}

type pendingTicket struct {
	done  chan struct{}
	reply byte
}

// TicketStats counts the release tickets that were applied and refused.
type TicketStats struct{ Applied, Refused uint64 }

// Stats returns the current counters.
func (t *TicketHandler) Stats() TicketStats {
	return TicketStats{t.applied.Load(), t.refused.Load()}
}

// Handle processes one sealed ticket and returns a one-byte reply within about two seconds. A duplicate that arrives in
// the meantime waits for the same reply.
func (t *TicketHandler) Handle(payload []byte) []byte {
	ticket, err := OpenTicket(payload, t.Keys...)
	if err != nil {
		t.refused.Add(1)
		return []byte{TicketRefused}
	}
	if t.epochEnded(ticket) {
		return []byte{TicketApplied} // no need to propose the Release again
	}
	if t.Connected != nil && t.Connected(ticket.Node, ticket.Incarnation) {
		// The ticket claims that this incarnation is dead, but this node is still connected to it. Do not release the
		// lease, so that a stolen ticket cannot depose a live lord.
		return []byte{TicketRetry}
	}

	t.mu.Lock()
	p, ok := t.pending[ticket]
	if !ok && len(t.pending) >= maxPendingTickets {
		t.mu.Unlock()
		return []byte{TicketRetry}
	}
	if !ok {
		if t.pending == nil {
			t.pending = map[ReleaseTicket]*pendingTicket{}
		}
		p = &pendingTicket{done: make(chan struct{}), reply: TicketRetry}
		t.pending[ticket] = p
	}
	t.mu.Unlock()
	if ok {
		<-p.done
		return []byte{p.reply}
	}

	p.reply = t.propose(ticket)
	t.mu.Lock()
	delete(t.pending, ticket)
	t.mu.Unlock()
	close(p.done)
	return []byte{p.reply}
}

func (t *TicketHandler) propose(ticket ReleaseTicket) byte {
	ctx, cancel := context.WithTimeout(context.Background(), ticketTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { t.campaignIfLeaderDead(ctx, ticket) })
	r, err := t.Control.Do(ctx, lord.Release(ticket.Legion, ticket.Epoch, ticket.Incarnation, lord.Dead), "")
	cancel()

	switch {
	case err != nil:
		return TicketRetry
	case r.Code == op.OK:
		t.applied.Add(1)
		t.Log.Info("release ticket applied", "legion", ticket.Legion, "holder", t.nodeName(ticket.Node), "epoch", ticket.Epoch)
		return TicketApplied
	case t.epochEnded(ticket):
		return TicketApplied
	case r.Code == op.Refused:
		t.refused.Add(1)
		return TicketRefused
	}
	return TicketRetry
}

// epochEnded reports whether the ticket's epoch has already ended in the replicated state.
func (t *TicketHandler) epochEnded(ticket ReleaseTicket) bool {
	s := t.State(ticket.Legion)
	return s.Epoch > ticket.Epoch || (s.Epoch == ticket.Epoch && s.Phase == lord.Vacant)
}

// campaignIfLeaderDead starts a raft election without waiting for the timeout if the ticket proves that the current
// leader is dead (R32). Voters stagger their attempts by rank to avoid a split vote.
func (t *TicketHandler) campaignIfLeaderDead(ctx context.Context, ticket ReleaseTicket) {
	leads := func() bool {
		if t.Campaign == nil || t.Leader() != ticket.Node {
			return false
		}
		peers := t.Peers.LiveMembers()
		i := slices.IndexFunc(peers, func(p host.Member) bool { return p.ID == ticket.Node })
		return i < 0 || peers[i].Incarnation == ticket.Incarnation
	}
	if !leads() {
		return
	}

	wait := time.NewTimer(time.Duration(t.Rank()) * campaignStagger)
	defer wait.Stop()
	select {
	case <-ctx.Done():
		return
	case <-wait.C:
	}
	if leads() {
		if err := t.Campaign(); err != nil {
			t.Log.Debug("failed to start an election after the raft leader died", "err", err)
		}
	}
}

// nodeName returns the human-readable name of a node, or its ID if the name is unknown.
func (t *TicketHandler) nodeName(id string) string {
	for _, p := range t.Peers.LiveMembers() {
		if p.ID == id && p.Name != "" {
			return p.Name
		}
	}
	return id
}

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
)

// Answers to a ticket. A guardian repeats its ticket to all voters until one says Applied.
const (
	TicketApplied = 'A' // the epoch is over
	TicketRefused = 'R' // the seal is not ours, or epoch and boot do not fit: another voter may know better
	TicketLater   = 'L' // nobody can agree on it now
)

const (
	ticketTimeout     = 2 * time.Second       // for the log, per ticket
	campaignStagger   = 80 * time.Millisecond // between two voters' tries to become leader (R32)
	maxPendingTickets = 256
)

// Tickets takes release tickets on a voter, for all legions, also for those that this node is not in.
type Tickets struct {
	Keys     [][]byte // from the cluster's secret; the second while the secret is changed
	Control  Control
	State    func(legion string) lord.State
	Leader   func() string // of the control group, as known
	Rank     func() int    // this voter's place among the voters, from 0
	Peers    Peers
	Linked   func(node string, incarnation uint64) bool // whether a connection to that boot is up; nil: never
	Campaign func() error                               // asks to become leader without waiting for the old one's silence
	Log      *slog.Logger

	mu      sync.Mutex
	pending map[Ticket]*pendingTicket

	applied, refused atomic.Uint64
}

type pendingTicket struct {
	done  chan struct{}
	reply byte
}

// TicketStats counts tickets.
type TicketStats struct{ Applied, Refused uint64 }

// Stats are the counters so far.
func (t *Tickets) Stats() TicketStats {
	return TicketStats{t.applied.Load(), t.refused.Load()}
}

// Handle answers one sealed ticket. It returns within about two seconds; a ticket that comes again meanwhile waits for
// the same answer.
func (t *Tickets) Handle(payload []byte) []byte {
	k, err := OpenTicket(payload, t.Keys...)
	if err != nil {
		t.refused.Add(1)
		return []byte{TicketRefused}
	}
	if t.epochEnded(k) {
		return []byte{TicketApplied} // no need to ask the log twice
	}
	if t.Linked != nil && t.Linked(k.Node, k.Boot) {
		// Who has the ticket says that this boot is dead, and it is not, or not that we know: a ticket that was stolen
		// ends no lordship.
		return []byte{TicketLater}
	}
	t.mu.Lock()
	p, ok := t.pending[k]
	if !ok && len(t.pending) >= maxPendingTickets {
		t.mu.Unlock()
		return []byte{TicketLater}
	}
	if !ok {
		if t.pending == nil {
			t.pending = map[Ticket]*pendingTicket{}
		}
		p = &pendingTicket{done: make(chan struct{}), reply: TicketLater}
		t.pending[k] = p
	}
	t.mu.Unlock()
	if ok {
		<-p.done
		return []byte{p.reply}
	}
	p.reply = t.propose(k)
	t.mu.Lock()
	delete(t.pending, k)
	t.mu.Unlock()
	close(p.done)
	return []byte{p.reply}
}

func (t *Tickets) propose(k Ticket) byte {
	ctx, cancel := context.WithTimeout(context.Background(), ticketTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { t.campaignIfLeaderDead(ctx, k) })
	r, err := t.Control.Do(ctx, lord.Release(k.Legion, k.Epoch, k.Boot, lord.Dead), "")
	cancel()
	switch {
	case err != nil:
		return TicketLater
	case r.Code == op.OK:
		t.applied.Add(1)
		t.Log.Info("release ticket applied", "legion", k.Legion, "of", t.nodeName(k.Node), "epoch", k.Epoch)
		return TicketApplied
	case t.epochEnded(k):
		return TicketApplied
	case r.Code == op.Refused:
		t.refused.Add(1)
		return TicketRefused
	}
	return TicketLater
}

// epochEnded says whether the ticket's epoch has ended already.
func (t *Tickets) epochEnded(k Ticket) bool {
	s := t.State(k.Legion)
	return s.Epoch > k.Epoch || s.Epoch == k.Epoch && s.Phase == lord.Vacant
}

// campaignIfLeaderDead makes this voter the leader at once if the boot whose death the ticket proves was leading (R32). Voters try one
// after the other, so that two do not collide.
func (t *Tickets) campaignIfLeaderDead(ctx context.Context, k Ticket) {
	leads := func() bool {
		if t.Campaign == nil || t.Leader() != k.Node {
			return false
		}
		peers := t.Peers.Peers()
		i := slices.IndexFunc(peers, func(p Peer) bool { return p.ID == k.Node })
		return i < 0 || peers[i].Boot == k.Boot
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
			t.Log.Debug("cannot take over from a dead leader", "err", err)
		}
	}
}

// nodeName is what people call a node, if it is known.
func (t *Tickets) nodeName(id string) string {
	for _, p := range t.Peers.Peers() {
		if p.ID == id && p.Name != "" {
			return p.Name
		}
	}
	return id
}

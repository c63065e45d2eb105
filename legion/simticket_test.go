package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// sendTicket sends the release ticket to all voters and retries until one reports it applied or the expiry wait W has
// passed (R25).
func (g *simGuardian) sendTicket() {
	for _, v := range g.s.all {
		if !g.s.broken.noTicket {
			g.sendTicketTo(v, g.s.now+g.leaseTiming.ExpiryWait())
		}
	}
}

func (g *simGuardian) sendTicketTo(v *simNode, until time.Duration) {
	s := g.s
	if g.ticketApplied || g.dead || s.now > until {
		return
	}
	answered := false

	again := func() {
		if !answered {
			answered = true
			s.after(100*time.Millisecond, func() { g.sendTicketTo(v, until) })
		}
	}

	s.deliver(g.n, v, func() {
		v.onMain(func() {
			v.handleTicket(g, func(applied bool) {
				s.deliver(v, g.n, func() {
					g.ticketApplied = g.ticketApplied || applied
					again()
				})
			})
		})
	})
	s.after(ticketTimeout, again)
}

// handleTicket mirrors TicketHandler.Handle on a voter.
func (n *simNode) handleTicket(w *simGuardian, reply func(applied bool)) {
	legion := w.p.c.name
	over := func() bool {
		s := n.fsm.State(legion)
		return s.Epoch > w.epoch || s.Epoch == w.epoch && s.Phase == lord.Vacant
	}

	b := &n.s.broken
	switch {
	case over() && !b.uncheckedRelease:
		reply(true)
		return
	case w.n.up && w.n.incarnation == w.incarnation && n.s.connected(n, w.n) && !b.alwaysSendTicket:
		reply(false) // still connected to that incarnation
		return
	}

	leads := func() bool { return n.voter.knownLeader == w.n && (!w.n.up || w.n.incarnation == w.incarnation) }
	if leads() {
		n.s.after(time.Duration(n.n)*campaignStagger, func() {
			n.onMain(func() {
				if leads() {
					n.campaign(true)
				}
			})
		})
	}

	n.propose(lord.Release(legion, w.epoch, w.incarnation, lord.Dead), ticketTimeout, func(r op.Result) {
		reply(r.Code == op.OK || over())
	})
}

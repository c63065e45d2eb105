package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

// sendTicket sends the release ticket to all voters and retries until one reports it applied or the expiry wait W has
// passed (R25).
func (w *simGuardian) sendTicket() {
	for _, v := range w.s.all {
		if !w.s.broken.noTicket {
			w.sendTicketTo(v, w.s.now+w.leaseTiming.ExpiryWait())
		}
	}
}

func (w *simGuardian) sendTicketTo(v *simNode, until time.Duration) {
	s := w.s
	if w.ticketApplied || w.dead || s.now > until {
		return
	}
	answered := false

	again := func() {
		if !answered {
			answered = true
			s.after(100*time.Millisecond, func() { w.sendTicketTo(v, until) })
		}
	}

	s.deliver(w.n, v, func() {
		v.onMain(func() {
			v.handleTicket(w, func(applied bool) {
				s.deliver(v, w.n, func() {
					w.ticketApplied = w.ticketApplied || applied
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

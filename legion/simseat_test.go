package legion

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

// simSeat is one legion on one node: what Legion is, but for goroutines, hooks and seals.
type simSeat struct {
	s *sim
	n *simNode
	c *simLegion

	valor     int64
	holder    *holder
	granter   *granter
	members   []Member // as in muster, this node among them
	newest    []uint64 // announcement heard of each
	said      simNews
	saidAt    clock.Reading
	sequence  uint64 // of announcements, over all lives
	proposing bool
	wake      *simAlarm
	ward      *simWard // the newest
	wards     []*simWard
}

// simNews is what an announcement says.
type simNews struct {
	valor    int64
	draining bool
	lord     bool
	vote     string
	epoch    uint64
}

const simPreempt = 2 * time.Second

func newSimSeat(n *simNode, c *simLegion) *simSeat {
	p := &simSeat{s: n.s, n: n, c: c}
	p.valor = p.usual()
	p.wake = newAlarm(n.s, func() { n.onMain(p.turn) })
	return p
}

// usual is the valor when nobody has changed it: the second legion has it the other way round.
func (p *simSeat) usual() int64 {
	if p.c == p.s.courts[0] {
		return int64(p.n.n+1) * 10
	}
	return int64(p.s.nodes-p.n.n) * 10
}

// begin is what Run begins with.
func (p *simSeat) begin() {
	n, s := p.n, p.s
	p.holder = newHolder(p.c.name, n.id, n.bootID, !s.broken.oldBoots)
	p.granter = newGranter(rules{
		quorum: s.nodes/2 + 1, preempt: simPreempt, announce: time.Second, lordError: 20 * time.Millisecond, numbers: s.numbers,
	})
	p.members, p.newest = nil, make([]uint64, s.nodes)
	p.proposing, p.ward = false, nil
	p.said, p.saidAt = simNews{}, clock.Reading{}
}

// poke is news for the loop of Run.
func (p *simSeat) poke() { p.wake.set(p.s.now) }

// turn is what Legion.turn does.
func (p *simSeat) turn() {
	n := p.n
	st := n.table.State(p.c.name)
	now := n.read()
	members := p.muster(now, st)
	p.granter.watch(now, st, members, n.id)
	p.speak(now, st)
	quit := n.quitting || n.draining && p.s.now-n.drained >= drainPatience
	w := wish{decline: n.quitting || n.draining || n.leaving, quit: quit}
	p.act(p.holder.step(now, p.s.broken.seen(st), w))
	p.s.broken.stepped(p, now)
	p.propose(now, st)
	most := evaluate
	switch { // less often than in the product if nothing is due: that makes nothing safer
	case p.s.calm:
	case p.s.log.leader == n:
		most *= 2
	default:
		most *= 5
	}
	p.wake.set(p.s.now + p.holder.next(now, most))
}

// muster is who is here.
func (p *simSeat) muster(now clock.Reading, st lord.State) []Member {
	n := p.n
	p.put(Member{
		ID: n.id, Boot: n.bootID, Valor: p.valor, Draining: n.draining || n.quitting, Lord: p.holder.phase == ruling,
		Vote: p.granter.best, Epoch: st.Epoch, Alive: true, Heard: now,
	})
	for i := range p.members {
		p.members[i].Fresh = now.Longest(p.members[i].Heard) <= staleAfter*time.Second
	}
	return p.members
}

// put keeps members sorted, and where they are: the granter has seen the list.
func (p *simSeat) put(m Member) {
	i, ok := slices.BinarySearchFunc(p.members, m.ID, func(o Member, id string) int { return cmp.Compare(o.ID, id) })
	if !ok {
		p.members = slices.Insert(p.members, i, m)
		return
	}
	p.members[i] = m
}

// speak announces this node when it has something new to say, or once a second.
func (p *simSeat) speak(now clock.Reading, st lord.State) {
	n, s := p.n, p.s
	news := simNews{p.valor, n.draining || n.quitting, p.holder.phase == ruling, p.granter.best, st.Epoch}
	ago := now.Longest(p.saidAt)
	if ago < time.Second && (news == p.said || ago < betweenNews) {
		return
	}
	p.said, p.saidAt = news, now
	p.sequence++
	seq := p.sequence
	m := Member{
		ID: n.id, Boot: n.bootID, Valor: news.valor, Draining: news.draining, Lord: news.lord, Vote: news.vote, Epoch: news.epoch, Alive: true,
	}
	for _, o := range s.all {
		if o == n || !s.open(n, o) {
			continue
		}
		to := o.seats[slices.Index(n.seats, p)]
		s.after(s.between(time.Millisecond, 30*time.Millisecond), func() {
			o.onMain(func() {
				if seq > to.newest[n.n] {
					to.newest[n.n] = seq
					m.Heard = o.read()
					to.put(m)
				}
			})
		})
	}
}

// propose has the granter decide, if this node leads.
func (p *simSeat) propose(now clock.Reading, st lord.State) {
	n, s := p.n, p.s
	if s.log.leader != n || !s.log.ready || p.proposing {
		return
	}
	proposal, ok := p.granter.decide(now, s.broken.counted(st))
	if !ok {
		return
	}
	s.tracef("%s proposes %s %s: %s", n.id, proposal.what, proposal.node, proposal.why)
	if proposal.why == "votes below quorum" && s.lost != nil {
		s.lost(proposal.why)
	}
	p.proposing = true
	life := n.life
	end := func() {
		if n.life == life {
			p.proposing = false
		}
	}
	s.after(retryPropose+s.between(0, retryPropose), end)
	s.log.append(n, proposal.cmd, func(op.Result) { end() })
}

// act does what the holder wants done, as Legion.hold does.
func (p *simSeat) act(todo []action) {
	n, s := p.n, p.s
	s.dirty = s.dirty || len(todo) > 0
	for _, a := range todo {
		switch a.do {
		case doRenew:
			p.renew(a)
		case doStart:
			s.tracef("%s rules %s, epoch %d", n.id, p.c.name, a.epoch)
			p.ward = newSimWard(p, a.epoch, a.since)
			p.wards = append(p.wards, p.ward)
		case doExtend:
			w := p.ward
			w.tell(func() { w.push(a.since) })
		case doStop:
			w := p.ward
			w.tell(func() { w.end(deadline.Stop, w.numbers.StopGrace) })
		case doAbort:
			w := p.ward
			w.tell(func() { w.end(deadline.Abort, 0) })
		case doKill:
			if !s.broken.oneKiller {
				p.ward.slay()
			}
		case doRelease:
			p.release(a)
		case doLose:
			s.tracef("%s rules %s no more, epoch %d: %s", n.id, p.c.name, a.epoch, a.why)
			if s.lost != nil {
				s.lost(a.why)
			}
		case doAlarm:
			s.tracef("%s: %s", n.id, a.why)
		}
	}
}

func (p *simSeat) renew(a action) {
	n, s := p.n, p.s
	life, h := n.life, p.holder
	cmd := lord.Renew(n.id, a.boot, lord.Renewal{Legion: p.c.name, Epoch: a.epoch, Seq: a.seq})
	answer := func(r op.Result) {
		s.broken.answered(n, func() {
			if n.life == life {
				seq := a.seq
				if s.broken.newestCounts {
					seq = h.seq
				}
				p.act(h.answer(n.read(), a.epoch, seq, lord.Answers(r)[0]))
				p.poke()
			}
		})
	}
	if a.try%2 == 1 {
		n.via(s.all[(n.n+1+a.try/2%(s.nodes-1))%s.nodes], cmd, answer)
		return
	}
	n.do(cmd, h.numbers.Lease-h.numbers.Soft, answer)
}

func (p *simSeat) release(a action) {
	n := p.n
	life := n.life
	n.do(lord.Release(p.c.name, a.epoch, a.boot, a.reason), releaseWait, func(r op.Result) {
		if n.life == life && a.boot == n.bootID && (r.Code == op.OK || r.Code == op.Refused) {
			p.holder.releasedNow(a.epoch)
			p.poke()
		}
	})
}

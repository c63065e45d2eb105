package uwsgilegion

import "time"

// This file decides when a member announces.
//
// uWSGI restarts its announcement timer whenever it receives a datagram, so it announces only after about one interval of
// silence. Members that announce at different moments therefore silence it, until its peers drop it and elect a second
// lord. To prevent that, all members announce together, in rounds: a member joins a round as soon as a peer starts one, and
// starts one itself only after a silence that was long enough for uWSGI to have done so.

// maxExtraBurst is the number of consecutive announcements that may be sent early, to report a change. Each one delays
// uWSGI's next announcement, so the budget grows by only one every extraIntervals intervals.
const (
	maxExtraBurst  = 3
	extraIntervals = 3
)

// noteAnnouncement records that a peer has announced.
func (e *election) noteAnnouncement(now instant) {
	if now.boot-e.SentAt > e.cfg.Freq/3 {
		e.roundStarted = true
	} else {
		e.RoundEnd = now.boot
	}
}

// nextRound returns the time at which this member starts a round unless a peer does so first.
func (e *election) nextRound() time.Duration { return e.RoundEnd + e.cfg.Freq + e.cfg.Freq/10 }

// announce returns the packets that are due.
func (e *election) announce(now instant) []Packet {
	e.advance(now)
	p := e.packet(now)
	if e.Sent.Sequence > 0 && !e.roundStarted && now.boot < e.nextRound() {
		// Peers cannot elect a lord until they have received this member's new checksum and vote.
		changed := p.Checksum != e.Sent.Checksum || p.Vote != e.Sent.Vote || p.Valor != e.Sent.Valor || p.LordSince != e.Sent.LordSince
		cost := extraIntervals * e.cfg.Freq
		debt := max(e.extraDebt, now.boot) + cost
		if !changed || debt > now.boot+maxExtraBurst*cost {
			return nil
		}
		e.extraDebt = debt
	}

	var due []Packet
	if e.Sent.Sequence > 0 && p.Valor != e.Sent.Valor {
		// uWSGI identifies a member by its valor, name and UUID, and would otherwise count this one twice.
		withdrawal := e.death(now)
		withdrawal.ValorChange = true
		due = append(due, withdrawal)
		p.Sequence++
	}

	e.Sent = p
	e.SentAt = now.boot
	e.RoundEnd = now.boot
	e.roundStarted = false
	return append(due, p)
}

// packet returns the next announcement.
func (e *election) packet(now instant) Packet {
	return Packet{
		Legion: e.Legion, Valor: e.Valor, Unix: now.unix, LordSince: e.LordSince, Name: e.cfg.Name, PID: e.pid, UUID: e.UUID,
		Checksum: e.checksum, Vote: e.candidate, Scroll: e.cfg.Scroll, Sequence: e.Sent.Sequence + 1,
	}
}

// death returns the packet that removes this member, as it was last announced, from its peers.
func (e *election) death(now instant) Packet {
	p := e.Sent
	p.Unix = now.unix
	p.Dead = true
	p.Sequence++
	return p
}

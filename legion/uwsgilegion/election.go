package uwsgilegion

import (
	"errors"
	"maps"
	"slices"
	"time"
)

// Limits on memory use. Only a sender that has the secret can reach them.
const (
	maxPeers    = 256
	maxDeparted = 1024
)

var (
	errOtherLegion = errors.New("the packet is for another legion")
	errSkew        = errors.New("the sender's clock differs by more than legion-skew-tolerance")
	errReplay      = errors.New("the packet is older than one already received")
	errFull        = errors.New("the legion has too many members")
)

// instant is a point in time. Intervals are measured on the boot clock; the wall clock only stamps and checks packets.
type instant struct {
	boot time.Duration
	unix int64
}

// election is the state machine of one member. It uses no clock, socket or random source.
type election struct {
	State
	cfg Config
	pid int

	// Computed by advance.
	candidate Vote
	checksum  uint64
	votes     int

	roundStarted bool          // a peer has started a round that this member has not joined yet
	extraDebt    time.Duration // when the budget for extra announcements is full again
}

func newElection(cfg Config, uuid string, pid int, now instant) *election {
	return &election{cfg: cfg.withDefaults(), pid: pid, State: State{
		Version: stateVersion, Legion: cfg.Legion, UUID: uuid, Valor: cfg.Valor, ListeningSince: now.boot,
		Peers: map[string]peerState{}, Departed: map[string]departure{},
	}}
}

// position orders the packets of one sender. uWSGI can send several packets with the same position.
func position(p Packet) uint64 {
	if p.fromCohort() {
		return p.Sequence
	}
	return uint64(p.Unix)
}

// receive applies a packet from the given address. If it returns an error, the packet had no effect.
func (e *election) receive(p Packet, from string, now instant) error {
	skew := int64(e.cfg.SkewTolerance / time.Second)
	switch {
	case p.Legion != e.Legion:
		return errOtherLegion
	case p.UUID == e.UUID: // multicast loopback, or this member is in its own node list
		return nil
	case p.Unix < now.unix-skew || p.Unix > now.unix+skew:
		return errSkew
	case p.ValorChange: // the sender remains a member, and its next packet has the new valor
		return nil
	}

	e.advance(now)
	old, known := e.Peers[p.UUID]
	gone, departed := e.Departed[p.UUID]
	switch {
	case departed && p.Dead: // uWSGI announces its death several times
		return nil
	case departed && position(p) <= gone.Position, known && position(p) < position(old.Packet):
		return errReplay
	case p.Dead:
		e.remove(p, now)
	case !known && len(e.Peers) >= maxPeers:
		return errFull
	default:
		peer := peerState{Packet: p, Addr: from, SeenAt: old.SeenAt}
		if !known || position(p) > position(old.Packet) { // a duplicate does not show that the sender is alive
			peer.SeenAt = now.boot
			e.noteAnnouncement(now)
		}
		e.Peers[p.UUID] = peer
		delete(e.Departed, p.UUID)
	}

	e.advance(now)
	return nil
}

// remove drops the member whose last packet is p.
func (e *election) remove(p Packet, now instant) {
	delete(e.Peers, p.UUID)
	if p.LordSince != 0 && !p.fromCohort() {
		e.UWSGILordUntil = now.boot + LockDelay
	} else if p.LordSince != 0 && !p.Dead { // a cohort node announces its death after its daemons have stopped
		e.CohortLordUntil = now.boot + LockDelay
	}
	if len(e.Departed) < maxDeparted {
		e.Departed[p.UUID] = departure{Position: position(p), At: now.boot}
	}
}

// advance applies the passage of time and runs the election.
func (e *election) advance(now instant) {
	if now.boot-max(e.SentAt, e.ListeningSince) > e.cfg.Tolerance {
		// The process was paused for so long that its peers have dropped it and may have elected another lord.
		e.Elected = false
		e.ListeningSince = now.boot
	}
	// A packet stamped in the future passes the skew check for twice the tolerance.
	maps.DeleteFunc(e.Departed, func(_ string, d departure) bool { return now.boot-d.At > 2*e.cfg.SkewTolerance+time.Second })

	self := Vote{e.Valor, e.UUID}
	e.candidate = self
	e.checksum = memberChecksum(e.Valor, e.UUID)
	for _, peer := range e.Peers {
		p := peer.Packet
		if now.boot-peer.SeenAt > e.cfg.Tolerance {
			e.remove(p, now)
			continue
		}
		if p.LordSince != 0 && !p.fromCohort() {
			e.UWSGILordUntil = now.boot + LockDelay
		}
		e.checksum += memberChecksum(p.Valor, p.UUID)
		if v := (Vote{p.Valor, p.UUID}); v.outranks(e.candidate) {
			e.candidate = v
		}
	}

	if e.candidate.Valor == 0 {
		e.candidate = Vote{}
	}

	sameVote, sameChecksum := true, true
	for _, peer := range e.Peers {
		vote := peer.Packet.Vote
		if vote.Valor == 0 { // a uWSGI arbiter without a candidate sends its own UUID
			vote = Vote{}
		}
		// Packets that are read right after a pause may have been queued for any length of time.
		current := peer.SeenAt >= e.ListeningSince+e.cfg.Freq/2
		sameVote = sameVote && current && vote == e.candidate
		sameChecksum = sameChecksum && peer.Packet.Checksum == e.checksum
	}
	members := len(e.Peers) + 1
	e.votes = 0
	if sameVote && sameChecksum && e.peersKnown(now) {
		e.votes = members
	}

	switch {
	case e.Valor == 0 || members < e.cfg.Quorum:
		e.Elected = false
	case e.votes > 0:
		e.Elected = e.candidate == self
		e.SupportedAt = now.boot
	case sameVote && e.candidate == self:
		// Checksums differ for a whole tolerance if only some members know a crashed one. That does not affect the lord.
		e.SupportedAt = now.boot
	case e.Peers[e.candidate.UUID].Packet.LordSince != 0, now.boot-e.SupportedAt > e.cfg.Tolerance:
		// uWSGI remains lord for as long as members disagree, which gives two lords after one-way packet loss.
		e.Elected = false
	}
}

// peersKnown reports whether the member has listened for two rounds, as a uWSGI node does before it elects itself.
func (e *election) peersKnown(now instant) bool { return now.boot-e.ListeningSince >= 2*e.cfg.Freq }

// setLord sets or withdraws the claim to be lord.
func (e *election) setLord(lord bool, now instant) {
	if !lord {
		e.LordSince = 0
	} else if e.LordSince == 0 {
		e.LordSince = max(now.unix, 1)
	}
}

// view returns the state at the given time.
func (e *election) view(now instant) View {
	e.advance(now)
	v := View{
		UUID: e.UUID, Valor: e.Valor, Elected: e.Elected, Claimed: e.LordSince != 0,
		UWSGILord: now.boot < e.UWSGILordUntil, CohortLord: now.boot < e.CohortLordUntil,
		PeersKnown: e.peersKnown(now), Quorate: e.votes >= max(e.cfg.Quorum, 1), Votes: e.votes,
		Checksum: e.checksum, Candidate: e.candidate, VoteSent: e.Sent.Vote == e.candidate,
	}

	for _, uuid := range slices.Sorted(maps.Keys(e.Peers)) {
		peer := e.Peers[uuid]
		p := peer.Packet
		v.CohortLord = v.CohortLord || (p.fromCohort() && p.LordSince != 0)
		v.Peers = append(v.Peers, Peer{
			Name: p.Name, UUID: uuid, Addr: peer.Addr, Valor: p.Valor, Scroll: p.Scroll, Cohort: p.fromCohort(),
			Lord: p.LordSince != 0, Vote: p.Vote, Checksum: p.Checksum, Age: now.boot - peer.SeenAt,
		})
	}
	return v
}

package legion

import (
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Member is this node's view of one member of a legion.
type Member struct {
	ID, Name    string
	Incarnation uint64
	Valor       int64
	Draining    bool // gives up the lease and accepts no offer
	Suspended   bool // its lord hook failed recently
	SteppedDown bool // elected only if no other member is eligible
	HeldDown    bool // it recently failed as lord, so it is elected only if no healthy member is eligible
	WasHeldDown bool // has a hold-down on record, so it does not preempt
	Preferred   bool // chosen as lord by a step-down, or restarting as lord after a reload
	GateClosed  bool // it may not become lord yet, because it has not won the external election, or still checks moves
	Lord        bool // reports that it is lord
	Health      Health
	StopTimes   StopTimes
	Vote        string
	Epoch       uint64 // latest epoch known to the member
	ViewHash    uint64 // digest of the member's own member list
	Scroll      string
	Alive       bool          // reachable according to cluster membership
	Fresh       bool          // its last announcement is at most three intervals old
	LastSeen    clock.Reading // when that announcement arrived, on this node's clock

	CheckOnly    bool // its hold-downs on record were all for a legion-check
	Fallback     bool // it is held down, but its check passes again and it may replace a lord whose check fails
	FinishesJobs bool // its drain must not interrupt a cron job
	Stuck        bool // a guardian does not start, or a process does not end; Health.Reason says which
	AwaitsMove   bool // a node still has one of its singletons in another legion; Health.Reason says which
	ChecksMoves  bool // it does not know yet whether it awaits a move; see MoveCheck.Pending
	Barred       bool // it had the role beside a lord with the role, so its data may be stale; see bar.go
}

// Arbiter reports whether the member has valor 0, which means that it votes but never becomes lord.
func (m Member) Arbiter() bool { return m.Valor == 0 }

// live reports whether the member is reachable and has announced itself recently. Only live members vote or are
// elected.
func (m Member) live() bool { return m.Alive && m.Fresh }

// ranksLast reports whether the member is elected only if all other eligible members also rank last.
func (m Member) ranksLast() bool { return m.SteppedDown || m.HeldDown || m.Health.CheckFailing }

// staleAfterIntervals is the number of announce intervals after which a silent member is no longer live.
const staleAfterIntervals = 3

// latestAnnouncement is the most recent announcement received from a node, both decoded and in its sealed form.
type latestAnnouncement struct {
	announcement
	incarnation, seq uint64
	receivedAt       clock.Reading
	sealed           []byte
}

// memberSet stores the latest announcement of each other member of a legion.
type memberSet struct {
	opener   *announcementOpener
	self     nodeUUID
	latest   map[nodeUUID]*latestAnnouncement
	scrolls  map[[16]byte]string // fetched long scrolls, by digest
	rejected RejectCounts
}

// RejectCounts counts rejected announcements by reason.
type RejectCounts struct {
	Foreign        uint64 // for another legion, or sealed with an unknown secret
	Malformed      uint64
	BadMAC         uint64
	OldIncarnation uint64 // replayed from an earlier incarnation of the sender
	Duplicate      uint64 // already seen; grows in a healthy cluster, because gossip delivers copies
}

func newMemberSet(self nodeUUID, secrets ...legionKeys) *memberSet {
	return &memberSet{opener: newOpener(secrets...), self: self, latest: map[nodeUUID]*latestAnnouncement{}, scrolls: map[[16]byte]string{}}
}

// merge authenticates and stores one sealed announcement. isNew reports whether it was accepted as the sender's latest.
func (s *memberSet) merge(msg []byte, now clock.Reading) (sender nodeUUID, isNew bool) {
	if len(msg) >= headerSize && nodeUUID(msg[9:25]) == s.self {
		return s.self, false // this node's own announcement, echoed by gossip
	}

	o, status := s.opener.open(msg)
	switch status {
	case openForeign:
		s.rejected.Foreign++
	case openMalformed:
		s.rejected.Malformed++
	case openBadMAC:
		s.rejected.BadMAC++
	case openOldIncarnation:
		s.rejected.OldIncarnation++
	case openDuplicate:
		s.rejected.Duplicate++
	}
	if status != openOK {
		return o.node, false
	}

	a, ok := decodeAnnouncement(o.plaintext)
	if !ok {
		s.rejected.Malformed++
		return o.node, false
	}

	if s.latest[o.node] == nil {
		s.forgetSilent(now)
	}

	s.latest[o.node] = &latestAnnouncement{
		announcement: a,
		incarnation:  o.incarnation,
		seq:          o.seq,
		receivedAt:   now,
		sealed:       append([]byte(nil), msg...),
	}
	return o.node, true
}

// latestFrom returns the latest announcement of the node that the header of msg names, or nil. It authenticates nothing.
func (s *memberSet) latestFrom(msg []byte) *latestAnnouncement {
	if len(msg) < headerSize {
		return nil
	}
	return s.latest[nodeUUID(msg[9:25])]
}

// repeats reports whether a says the same as the announcement before it, and has arrived while that was fresh. previous may be
// nil.
func (a *latestAnnouncement) repeats(previous *latestAnnouncement, interval time.Duration) bool {
	if previous == nil || a.incarnation != previous.incarnation || a.viewHash != previous.viewHash {
		return false
	}
	return !a.differs(previous.announcement) && a.receivedAt.MaxSince(previous.receivedAt) <= staleAfterIntervals*interval
}

// forgetSilent drops the state of the senders that have been silent for forgetAfter. Clients that an autoscaler replaces
// never return, and would otherwise accumulate.
func (s *memberSet) forgetSilent(now clock.Reading) {
	for id, a := range s.latest {
		if now.MinSince(a.receivedAt) >= forgetAfter {
			delete(s.latest, id)
			delete(s.opener.peers, id)
		}
	}
}

// freshAnnouncements returns the latest sealed announcement of each node that is not stale. A stale one must not be
// forwarded, because the receiver would treat it as recent.
func (s *memberSet) freshAnnouncements(now clock.Reading, interval time.Duration) [][]byte {
	var out [][]byte
	for _, a := range s.latest {
		if now.MaxSince(a.receivedAt) <= staleAfterIntervals*interval {
			out = append(out, a.sealed)
		}
	}
	return out
}

// members returns the cluster peers that have sent an announcement and are not leaving, sorted by ID. This node is not
// included.
func (s *memberSet) members(now clock.Reading, interval time.Duration, peers []host.Member) []Member {
	out := make([]Member, 0, len(peers)) // the caller appends this node, which is usually among the peers
	for _, p := range peers {
		id, err := parseUUID(p.ID)
		if err != nil || id == s.self {
			continue
		}

		a := s.latest[id]
		if a == nil || a.flags&flagLeaving != 0 {
			continue
		}

		m := a.peerMember(p)
		m.Fresh = p.Incarnation == a.incarnation && now.MaxSince(a.receivedAt) <= staleAfterIntervals*interval
		m.LastSeen = a.receivedAt
		if a.scrollLen > maxInlineScroll {
			m.Scroll = s.scrolls[a.scrollDigest]
		}
		out = append(out, m)
	}

	sortMembers(out)
	return out
}

func (a *latestAnnouncement) peerMember(p host.Member) Member {
	m := a.announcement.toMember(p.ID, a.incarnation)
	m.Name = p.Name
	m.Alive = p.Alive
	return m
}

func (a announcement) toMember(id string, incarnation uint64) Member {
	awaitsMove := a.flags&flagAwaitsMove != 0
	barred := a.flags&flagBarred != 0
	return Member{
		ID: id, Incarnation: incarnation, Valor: int64(a.valor),
		Draining: a.flags&flagDraining != 0, Suspended: a.flags&flagSuspended != 0,
		SteppedDown: a.flags&flagSteppedDown != 0,
		HeldDown:    a.flags&flagHeldDown != 0, WasHeldDown: a.flags&flagWasHeldDown != 0, Preferred: a.flags&flagPreferred != 0,
		CheckOnly: a.flags&flagCheckOnly != 0, Fallback: a.flags&flagFallback != 0, FinishesJobs: a.flags&flagFinishesJobs != 0,
		Lord: a.flags&flagLord != 0, Health: a.health, GateClosed: a.gateClosed,
		Stuck: a.flags&flagStuck != 0 && !awaitsMove && !barred, AwaitsMove: awaitsMove, ChecksMoves: a.flags&flagChecksMoves != 0,
		StopTimes: a.stopTimes, Barred: barred,
		Vote: a.vote.String(), Epoch: a.epoch, ViewHash: be64(a.viewHash), Scroll: string(a.scroll),
	}
}

func be64(b [8]byte) (v uint64) {
	for _, c := range b {
		v = v<<8 | uint64(c)
	}
	return v
}

func sortMembers(list []Member) {
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
}

// missingScrolls returns the digests of the long scrolls that have yet to be fetched, each with the ID of a fresh
// member that has it. It also drops cached scrolls that no member announces any more.
func (s *memberSet) missingScrolls(now clock.Reading, interval time.Duration) map[[16]byte]string {
	out := map[[16]byte]string{}
	used := map[[16]byte]bool{}
	for id, a := range s.latest {
		if a.scrollLen <= maxInlineScroll {
			continue
		}
		used[a.scrollDigest] = true
		if _, ok := s.scrolls[a.scrollDigest]; !ok && now.MaxSince(a.receivedAt) <= staleAfterIntervals*interval {
			out[a.scrollDigest] = id.String()
		}
	}

	for d := range s.scrolls {
		if !used[d] {
			delete(s.scrolls, d)
		}
	}
	return out
}

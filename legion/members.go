package legion

import (
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/clock"
)

// Member is one node of the legion as this node knows it.
type Member struct {
	ID, Name  string
	Boot      uint64
	Valor     int64
	Draining  bool // gives lordship up and takes none
	Suspended bool // its lord hook failed lately
	Stepped   bool // stepped down: rules only if nobody else can
	Lord      bool // says of itself that it rules
	Vote      string
	Epoch     uint64 // newest it knows
	ViewHash  uint64 // digest of the members it sees
	Scroll    string
	Alive     bool          // the cluster reaches it
	Fresh     bool          // its last announcement is at most three intervals old
	Heard     clock.Reading // when that came, on this node's clock
}

// Arbiter says whether the member votes and never rules.
func (m Member) Arbiter() bool { return m.Valor == 0 }

// live says whether the member's word counts now.
func (m Member) live() bool { return m.Alive && m.Fresh }

// staleAfterIntervals is how many announce intervals a member may be silent.
const staleAfterIntervals = 3

// latestAnnouncement is the last announcement of a node, sealed as it came.
type latestAnnouncement struct {
	announcement
	incarnation, seq uint64
	receivedAt       clock.Reading
	sealed           []byte
}

// memberSet keeps the newest announcement of each node.
type memberSet struct {
	opener   *announcementOpener
	self     nodeUUID
	latest   map[nodeUUID]*latestAnnouncement
	scrolls  map[[16]byte]string // long ones that were fetched
	rejected Refused
}

// Refused counts announcements that were not taken, by the reason.
type Refused struct {
	Foreign   uint64 // another legion's, or sealed with another secret
	Malformed uint64
	BadSeal   uint64
	OldBoot   uint64 // replayed from an earlier boot
	OldNews   uint64 // seen before; each one comes several times, so this grows in good health
}

func newMemberSet(self nodeUUID, secrets ...legionKeys) *memberSet {
	return &memberSet{opener: newOpener(secrets...), self: self, latest: map[nodeUUID]*latestAnnouncement{}, scrolls: map[[16]byte]string{}}
}

// merge takes one message; news says whether it told something new.
func (r *memberSet) merge(msg []byte, now clock.Reading) (sender nodeUUID, isNew bool) {
	if len(msg) >= headerSize && nodeUUID(msg[9:25]) == r.self {
		return r.self, false // our own, come back
	}
	o, status := r.opener.open(msg)
	switch status {
	case openForeign:
		r.rejected.Foreign++
	case openMalformed:
		r.rejected.Malformed++
	case openBadMAC:
		r.rejected.BadSeal++
	case openOldIncarnation:
		r.rejected.OldBoot++
	case openDuplicate:
		r.rejected.OldNews++
	}
	if status != openOK {
		return o.node, false
	}
	a, ok := decodeAnnouncement(o.plaintext)
	if !ok {
		r.rejected.Malformed++
		return o.node, false
	}
	r.latest[o.node] = &latestAnnouncement{announcement: a, incarnation: o.incarnation, seq: o.seq, receivedAt: now, sealed: append([]byte(nil), msg...)}
	return o.node, true
}

// freshAnnouncements is the newest message of each node that is not stale: an old one, handed on, would look new elsewhere.
func (r *memberSet) freshAnnouncements(now clock.Reading, interval time.Duration) [][]byte {
	var out [][]byte
	for _, n := range r.latest {
		if now.Longest(n.receivedAt) <= staleAfterIntervals*interval {
			out = append(out, n.sealed)
		}
	}
	return out
}

// members are all nodes that announced themselves and that the cluster knows, sorted by id, without this node.
func (r *memberSet) members(now clock.Reading, interval time.Duration, peers []Peer) []Member {
	var out []Member
	for _, p := range peers {
		id, err := parseUUID(p.ID)
		if err != nil || id == r.self {
			continue
		}
		n := r.latest[id]
		if n == nil || n.flags&flagLeaving != 0 {
			continue
		}
		m := n.peerMember(p)
		m.Fresh = p.Boot == n.incarnation && now.Longest(n.receivedAt) <= staleAfterIntervals*interval
		m.Heard = n.receivedAt
		if n.scrollLen > maxInlineScroll {
			m.Scroll = r.scrolls[n.scrollDigest]
		}
		out = append(out, m)
	}
	sortMembers(out)
	return out
}

func (n *latestAnnouncement) peerMember(p Peer) Member {
	m := n.announcement.toMember(p.ID, n.incarnation)
	m.Name, m.Alive = p.Name, p.Alive
	return m
}

func (a announcement) toMember(id string, incarnation uint64) Member {
	return Member{
		ID: id, Boot: incarnation, Valor: int64(a.valor),
		Draining: a.flags&flagDraining != 0, Suspended: a.flags&flagSuspended != 0,
		Stepped: a.flags&flagSteppedDown != 0, Lord: a.flags&flagLord != 0,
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

// missingScrolls are long scrolls that fresh members have and this node does not.
func (r *memberSet) missingScrolls(now clock.Reading, interval time.Duration) map[[16]byte]string {
	out := map[[16]byte]string{}
	used := map[[16]byte]bool{}
	for id, n := range r.latest {
		if n.scrollLen <= maxInlineScroll {
			continue
		}
		used[n.scrollDigest] = true
		if _, ok := r.scrolls[n.scrollDigest]; !ok && now.Longest(n.receivedAt) <= staleAfterIntervals*interval {
			out[n.scrollDigest] = id.String()
		}
	}
	for d := range r.scrolls {
		if !used[d] {
			delete(r.scrolls, d)
		}
	}
	return out
}

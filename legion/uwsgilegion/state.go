package uwsgilegion

import "time"

const stateVersion = 1

// State is everything that a member needs to continue in a new process image without leaving its legion. Times are
// readings of the boot clock, so a State is valid only until the machine restarts.
type State struct {
	Version int    `json:"version"`
	Legion  string `json:"legion"`
	UUID    string `json:"uuid"`
	Valor   int    `json:"valor"`

	ListeningSince time.Duration `json:"listening_since"` // the start, or the end of the last long pause
	Elected        bool          `json:"elected"`
	SupportedAt    time.Duration `json:"supported_at"` // when all members last voted for this one
	LordSince      int64         `json:"lord_since"`   // the claim to be lord, as in Packet

	// The ends of the lock delays after the claims of other members.
	UWSGILordUntil  time.Duration `json:"uwsgi_lord_until"`
	CohortLordUntil time.Duration `json:"cohort_lord_until"`

	Sent     Packet        `json:"sent"` // the last announcement
	SentAt   time.Duration `json:"sent_at"`
	RoundEnd time.Duration `json:"round_end"` // the last packet, sent or received, of the round that includes Sent

	Peers    map[string]peerState `json:"peers"`    // by UUID
	Departed map[string]departure `json:"departed"` // by UUID
}

// peerState is the latest announcement of another member.
type peerState struct {
	Packet Packet        `json:"packet"`
	Addr   string        `json:"addr"`
	SeenAt time.Duration `json:"seen_at"`
}

// departure records the last packet of a former member, so that a replay cannot add the member again.
type departure struct {
	Position uint64        `json:"position"`
	At       time.Duration `json:"at"`
}

// View is a member's knowledge of its legion. A node may become lord when Elected, Quorate and VoteSent are true, it is
// the Candidate, and UWSGILord and CohortLord are false. It may remain lord while Elected is true.
type View struct {
	UUID       string
	Valor      int
	Elected    bool // the election chose this member
	Claimed    bool // this member claims to be lord; see Member.SetLord
	UWSGILord  bool // a uWSGI node claims to be lord, or did less than LockDelay ago
	CohortLord bool // another cohort node claims to be lord, or timed out with that claim less than LockDelay ago
	PeersKnown bool // the member has listened long enough to know its peers
	Quorate    bool // all members agree, and they are at least the quorum
	Votes      int  // the number of members if all agree, otherwise 0
	Checksum   uint64
	Candidate  Vote   // this member's vote
	VoteSent   bool   // the last announcement had that vote; otherwise a peer may still count an earlier one
	Peers      []Peer // the other members, sorted by UUID
	Rejected   uint64 // the number of datagrams that were dropped
}

// Peer describes another member.
type Peer struct {
	Name, UUID string
	Addr       string // the source address of its last announcement
	Valor      int
	Scroll     string
	Cohort     bool // it is a cohort node, not uWSGI
	Lord       bool // it claims to be lord
	Vote       Vote
	Checksum   uint64
	Age        time.Duration // the time since its last announcement
}

package clusterhealth

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
)

// reportMethod delivers the report of a node. It is sent without waiting for a reply.
var reportMethod = host.Method[Report, host.None]{Name: "health.report"}

// Report is one node's observations. It names other nodes by ID, except in Problems. Its only timestamp is
// Sent, so the clocks of the nodes need not agree.
type Report struct {
	Version  string         `json:"version"` // of the binary
	Groups   []Group        `json:"groups"`
	Legions  []Legion       `json:"legions,omitempty"` // those that the node is a member of
	Daemons  []Daemon       `json:"daemons,omitempty"`
	Problems []host.Problem `json:"problems,omitempty"` // see host.Host.AddProblems

	// StarvedDelay is the node's scheduling delay if it is starved of CPU time, and otherwise 0. The Monitor sets it.
	StarvedDelay time.Duration `json:"starved_delay_ns,omitempty"`
	// ServingFor is the time since the node started, reloaded or joined as a client, and 0 while it joins. The Monitor sets it.
	ServingFor time.Duration `json:"serving_for_ns,omitempty"`

	// The Monitor sets these when it sends the report.
	Sent      Timestamp `json:"sent"`
	Reaches   []string  `json:"reaches,omitempty"`   // the nodes of Monitor.Reachable; empty on a client, which never leads
	Departing bool      `json:"departing,omitempty"` // the node is drained or stopping
}

// Disk returns the highest SyncLatency and SyncStalled of the groups, which share a disk.
func (r Report) Disk() (latency, stalled time.Duration) {
	for _, g := range r.Groups {
		latency = max(latency, g.SyncLatency)
		stalled = max(stalled, g.SyncStalled)
	}
	return latency, stalled
}

// Group is the state of a node's replica of a raft group.
type Group struct {
	Name   string   `json:"name"`
	Term   uint64   `json:"term"`
	Leader string   `json:"leader,omitempty"`
	Voters []string `json:"voters,omitempty"` // not sent: each node uses its own configuration
	// MajorityRunning states that a majority of the voters appears to be running, connected or not. It is not sent.
	MajorityRunning bool `json:"-"`
	// Leaderless is set by the Monitor if Leader has been empty for longer than an election takes, or since a cold start.
	Leaderless bool       `json:"leaderless,omitempty"`
	Followers  []Follower `json:"followers,omitempty"` // only on the leader

	LastContact time.Duration `json:"last_contact_ns,omitempty"` // time since the last contact with a leader; 0 on the leader
	SyncLatency time.Duration `json:"sync_latency_ns,omitempty"`
	SyncStalled time.Duration `json:"sync_stalled_ns,omitempty"` // age of the write in progress, if it is overdue
}

// Follower is the leader's view of another replica.
type Follower struct {
	ID          string        `json:"id"`
	Lag         uint64        `json:"lag,omitempty"` // in log entries
	LastContact time.Duration `json:"last_contact_ns"`
	Stalled     time.Duration `json:"stalled_ns,omitempty"` // how long replication has made no progress

	Behind       time.Duration `json:"behind_ns,omitempty"`     // time since it last kept up with the leader's commits
	NeverCurrent bool          `json:"never_current,omitempty"` // it has not had all committed entries in this term
}

// Legion is a member's view of a legion.
type Legion struct {
	Name         string         `json:"name"`
	Lord         string         `json:"lord,omitempty"`
	ExternalLord string         `json:"external_lord,omitempty"` // name of the lord, if it is not a node of the cluster
	Epoch        uint64         `json:"epoch"`
	Quorum       int            `json:"quorum"`
	Reason       string         `json:"reason,omitempty"`       // why there is no lord
	Blocked      bool           `json:"blocked,omitempty"`      // the last lord keeps the lease because an unlord hook fails
	Suspended    bool           `json:"suspended,omitempty"`    // every candidate is suspended after a failed lord hook
	AwaitsCheck  bool           `json:"awaits_check,omitempty"` // every candidate is stuck, or excluded by a required legion-check
	Ended        bool           `json:"ended,omitempty"`        // the reporting node still holds the lease, but has stopped being lord
	Unhealthy    string         `json:"unhealthy,omitempty"`    // why the lord's service is unhealthy
	Notice       string         `json:"notice,omitempty"`       // names a command in this member's configuration that the lease does not cover
	CanBeLord    bool           `json:"can_be_lord,omitempty"`  // the reporting node has a valor above 0
	Members      []LegionMember `json:"members"`                // those that take part in elections now; see omitOtherClients
	Addresses    []string       `json:"addresses,omitempty"`    // the floating addresses in this member's configuration

	HasRoleCheck  bool          `json:"has_role_check,omitempty"`     // the reporting node has a legion-check with role=yes
	RolePassedFor time.Duration `json:"role_passed_for_ns,omitempty"` // how long that check has passed; 0 if it does not, or while a bar is awaited
	Barred        bool          `json:"barred,omitempty"`             // the reporting node is barred; see legion.Member

	Maintenance lord.Maintenance `json:"maintenance,omitzero"`
}

// LegionMember is a live member of a legion.
type LegionMember struct {
	ID          string `json:"id"`
	Ineligible  bool   `json:"ineligible,omitempty"` // it votes, but cannot become lord
	HeldDown    bool   `json:"held_down,omitempty"`
	WasHeldDown bool   `json:"was_held_down,omitempty"` // it has a hold-down for a daemon on record
	CheckError  string `json:"check_error,omitempty"`   // why a legion-check fails on it
}

// Daemon is the state of a daemon on the reporting node.
type Daemon struct {
	Name     string           `json:"name"`
	Legion   string           `json:"legion,omitempty"`
	Epoch    uint64           `json:"epoch,omitempty"`
	State    string           `json:"state"`
	Health   string           `json:"health,omitempty"`
	Restarts int              `json:"restarts,omitempty"`
	Fault    host.ProblemKind `json:"fault,omitempty"`   // DaemonCrashLoop, DaemonUnhealthy or empty
	Failure  string           `json:"failure,omitempty"` // describes Fault

	NotIsolated string `json:"not_isolated,omitempty"` // why a legion's daemon runs outside a PID namespace
}

func (r Report) group(name string) (Group, bool) {
	for _, g := range r.Groups {
		if g.Name == name {
			return g, true
		}
	}
	return Group{}, false
}

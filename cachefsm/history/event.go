package history

import (
	"strings"
	"time"
)

// Kind identifies what happened. The values are stored and appear in the admin API, so they must not change.
type Kind string

// Event kinds.
const (
	LordChanged  Kind = "lord-changed"  // a node became lord
	NoLord       Kind = "no-lord"       // a lordship ended and no successor followed promptly
	ExternalLord Kind = "external-lord" // a member outside the cluster became lord

	RenewalFailed Kind = "renewal-failed" // a lord gave up its lease; Detail has what it saw

	MemberAdded   Kind = "member-added"
	MemberRemoved Kind = "member-removed"
	MemberRole    Kind = "member-role" // a member became a voter, a non-voter or a client
	Leave         Kind = "leave"       // a node began to leave at the request of an operator

	NodeDown Kind = "node-down" // the control leader lost contact with a member
	NodeUp   Kind = "node-up"   // a member is reachable again, or has restarted

	LeaderMoved Kind = "leader-moved" // a node transferred the leadership of a raft group

	// Package health decides these.
	DaemonExited    Kind = "daemon-exited"
	DaemonCrashLoop Kind = "daemon-crashloop"
	DaemonUnhealthy Kind = "daemon-unhealthy"
	DaemonKilled    Kind = "daemon-killed"

	LockAcquired Kind = "lock-acquired"
	LockLost     Kind = "lock-lost" // the lease of its holder ran out

	LegionStopped Kind = "legion-stopped"
	LegionStarted Kind = "legion-started"
	LegionPaused  Kind = "legion-paused"
	LegionResumed Kind = "legion-resumed"

	CronFailed   Kind = "cron-failed"
	CronDisabled Kind = "cron-disabled"
	CronEnabled  Kind = "cron-enabled"

	Drain   Kind = "drain"
	Undrain Kind = "undrain"
	Reload  Kind = "reload"
	Upgrade Kind = "upgrade"
)

// class is a group of kinds that share a capacity. An event only ever evicts one of its own class.
type class struct {
	name     string
	capacity int
}

func (k Kind) class() class {
	switch k {
	case LordChanged, NoLord, ExternalLord, RenewalFailed:
		return class{"lords", 500}
	case MemberAdded, MemberRemoved, MemberRole, Leave:
		return class{"membership", 150}
	case NodeDown, NodeUp:
		return class{"reachability", 150}
	case DaemonExited, DaemonCrashLoop, DaemonUnhealthy, DaemonKilled, CronFailed:
		return class{"daemons", 150}
	case LeaderMoved:
		return class{"leaders", 150}
	case LockAcquired, LockLost:
		return class{"locks", 150}
	}
	return class{"operations", 150}
}

// maxEvents is the sum of the capacities of all classes.
const maxEvents = 500 + 6*150

// Cause is the reason why a lordship ended. The values are stored and appear in the admin API, so they must not change.
type Cause string

// Causes that follow from the lease state.
const (
	FirstElection Cause = "first-election" // the legion had no earlier lord
	Crash         Cause = "crash"          // the lord's process died, and its guardian released the lease
	LeaseExpired  Cause = "lease-expired"  // the lord did not renew its lease in time
	HookFailed    Cause = "hook-failed"    // a lord hook failed, or the guardian could not be started
	Recovery      Cause = "recovery"       // the cluster was recovered, or restored from a backup
	Stopped       Cause = "legion-stopped" // an operator stopped the legion
	Unknown       Cause = "unknown"        // the cause was not recorded
)

// Causes that the lord or the granter supplies with lord.WithCause.
const (
	StepDown        Cause = "step-down"
	Drained         Cause = "drain"
	Shutdown        Cause = "shutdown"
	Restart         Cause = "restart" // the node stopped with the lease, and released it when it started again
	Preemption      Cause = "preemption"
	UnhealthyDaemon Cause = "daemon-unhealthy"
	CheckFailed     Cause = "check-failed"
	RoleChanged     Cause = "role-changed"
	TooFewVotes     Cause = "too-few-votes"
	Arbiter         Cause = "arbiter"
	Reconfigured    Cause = "reconfigured"
	GuardianExit    Cause = "guardian-exit"
	Outvoted        Cause = "outvoted" // the lord lost an external election
)

// Event is one entry of the history. It refers to nodes by name, so it stays readable after they are removed. The JSON
// form is part of the upgrade handoff.
type Event struct {
	Seq    uint64    `json:"seq"`   // position in the history, from 1; assigned when the event is applied
	Token  uint64    `json:"token"` // random; identifies the retries of one Record command
	Time   time.Time `json:"time"`  // wall-clock time, stored in milliseconds
	Kind   Kind      `json:"kind"`
	Node   string    `json:"node"` // the node concerned; for LordChanged, the new lord
	Legion string    `json:"legion"`
	Daemon string    `json:"daemon"`
	Lock   string    `json:"lock"`
	Job    string    `json:"job"`
	Epoch  uint64    `json:"epoch"`
	Count  uint64    `json:"count"` // for a daemon, lock or job, the number of occurrences that the event summarizes
	Detail string    `json:"detail"`
	Client bool      `json:"client,omitempty"` // Node is a client

	OldLord  string        `json:"old_lord"`
	OldEpoch uint64        `json:"old_epoch"`
	Cause    Cause         `json:"cause"`
	Gap      time.Duration `json:"gap"` // time without a lord; 0 if unknown
}

// subject identifies what an event is about, for fair eviction within a class. All clients are one subject, because each may
// have a new name.
func (e Event) subject() [2]string {
	switch {
	case e.Lock != "" || e.Job != "":
		return [2]string{e.Lock + e.Job, string(e.Kind)}
	case e.Daemon != "":
		return [2]string{e.Legion, e.Daemon}
	case e.Legion != "":
		return [2]string{e.Legion, ""}
	case e.Client:
		return [2]string{}
	}
	return [2]string{"", e.Node}
}

const (
	maxName   = 100 // bytes of a name in an event
	maxDetail = 200
	maxKey    = 255 // bytes of a legion name or node ID, as in package lord
)

// clip shortens s to at most limit bytes of valid UTF-8.
func clip(s string, limit int) string { return strings.ToValidUTF8(s[:min(len(s), limit)], "") }

// normalized returns e as it is after encoding and decoding.
func (e Event) normalized() Event {
	for _, name := range []*string{&e.Node, &e.Legion, &e.Daemon, &e.Lock, &e.Job, &e.OldLord} {
		*name = clip(*name, maxName)
	}
	e.Kind = Kind(clip(string(e.Kind), maxName))
	e.Cause = Cause(clip(string(e.Cause), maxName))
	e.Detail = clip(e.Detail, maxDetail)
	e.Time = time.UnixMilli(e.Time.UnixMilli()).UTC()
	e.Gap = max(e.Gap, 0)
	return e
}

// Member is the recorded state of one member of the control group.
type Member struct {
	ID, Name    string
	Voter       bool
	Client      bool // it is configured never to vote
	Down        bool
	Incarnation uint64 // 0 if unknown
}

func (m Member) role() string {
	switch {
	case m.Voter:
		return "voter"
	case m.Client:
		return "client"
	}
	return "non-voter"
}

// ClipName returns a node's name as the history stores it.
func ClipName(name string) string { return clip(name, maxName) }

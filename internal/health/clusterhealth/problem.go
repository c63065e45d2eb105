package clusterhealth

import (
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/health"
)

// Problem is a fault that a node observes. Kind, Node and Subject identify it; Cause may change while it lasts.
type Problem struct {
	Kind    Kind   `json:"kind"`
	Node    string `json:"node"`              // name of the node at fault; a source may leave it empty for its own node
	Subject string `json:"subject,omitempty"` // the legion, raft group, daemon or peer concerned, if any
	Cause   string `json:"cause"`
	Remedy  string `json:"remedy"`
}

// Kind is the stable name of a class of problems. Each kind has a section in docs/troubleshooting.md.
type Kind string

// Impact is the effect of a problem on the health of the cluster.
type Impact int

const (
	// Degrades makes the cluster degraded. It is also the impact of a kind that only a newer version defines.
	Degrades Impact = iota
	// DisablesNode makes the cluster degraded, and the node at fault no longer counts toward a quorum.
	DisablesNode
	// Interrupts makes the cluster unavailable.
	Interrupts
)

var impacts = map[Kind]Impact{}

// define registers a kind. It must be called only to initialize a package-level variable.
func define(name Kind, impact Impact) Kind {
	if _, ok := impacts[name]; ok {
		panic("clusterhealth: kind defined twice: " + name)
	}
	impacts[name] = impact
	return name
}

// Kinds returns all kinds, sorted.
func Kinds() []Kind { return slices.Sorted(maps.Keys(impacts)) }

// Impact returns the effect of problems of kind k.
func (k Kind) Impact() Impact { return impacts[k] }

// The kinds that this package detects. docs/troubleshooting.md describes them.
var (
	NoCluster           = define("no-cluster", Interrupts)
	NoQuorum            = define("no-quorum", Interrupts)
	NodeDown            = define("node-down", DisablesNode)
	NodeNotReporting    = define("node-not-reporting", DisablesNode)
	VoterNotReplicating = define("voter-not-replicating", DisablesNode)
	DiskStalled         = define("disk-stalled", DisablesNode)
	DiskSlow            = define("disk-slow", Degrades)
	NoLord              = define("no-lord", Interrupts)
	LegionUnhealthy     = define("legion-unhealthy", Interrupts)
	StandbyUnhealthy    = define("standby-unhealthy", Degrades)
)

// The faults of a daemon, which package health detects.
var (
	DaemonCrashLoop = define(health.DaemonCrashLoop, Degrades)
	DaemonUnhealthy = define(health.DaemonUnhealthy, Degrades)
)

// StateDiffers means that two replicas hold different state at the same log index. It does not disable a node, because
// without a majority it is unknown which one is wrong, and with a majority that node stops.
var StateDiffers = define("state-differs", Degrades)

// ConfigDiffers means that the candidates of a legion would run different things as lord.
var ConfigDiffers = define("config-differs", Degrades)

// RollbackUnresolved means that no lease is granted, because the replicas may differ after a voter's disk was rolled back.
var RollbackUnresolved = define("rollback-unresolved", Degrades)

// The problems of automatic certificates: a node has none for a name, or the one that it has should have been renewed.
var (
	CertificateMissing = define("certificate-missing", Degrades)
	CertificateOverdue = define("certificate-overdue", Degrades)
)

// CronFailed means that a cron job has failed since it last succeeded.
var CronFailed = define("cron-failed", Degrades)

package api

import "time"

// Status is one node's view of itself and of the cluster. It is the response of GET /v1/status.
type Status struct {
	Node            string         `json:"node"` // node name
	ID              string         `json:"id"`   // generated at the first start and stored in the data directory
	PID             int            `json:"pid,omitempty"`
	Version         string         `json:"version"`
	Incarnation     uint32         `json:"incarnation"` // number of times this node has started; upgrades do not count
	Uptime          time.Duration  `json:"uptime_ns"`
	Cluster         string         `json:"cluster"`                    // cluster ID; empty before the cluster is bootstrapped
	BootstrapStatus string         `json:"bootstrap_status,omitempty"` // what bootstrap is waiting for; empty once there is a cluster
	JoinFailures    []JoinFailure  `json:"join_failures,omitempty"`
	Address         string         `json:"address,omitempty"`     // cluster address at which other nodes reach this one
	HTTPAddresses   []string       `json:"http_addresses"`        // addresses of the HTTP listeners
	APIAddress      string         `json:"api_address,omitempty"` // TCP address of the admin API, if it has one
	Draining        bool           `json:"draining"`
	StopRequested   bool           `json:"stop_requested,omitempty"` // it is stopping on request, such as SIGTERM, and not after a failure
	LongestStop     time.Duration  `json:"longest_stop_ns"`          // how long its daemons, hooks and lock holders may take to stop
	Upgrade         *UpgradeStatus `json:"upgrade,omitempty"`        // latest upgrade or reload of this incarnation; nil if none
	Health          Health         `json:"health"`
	Notices         []Notice       `json:"notices,omitempty"`
	Members         []Member       `json:"members"` // voters first, then by name in natural order
	RaftGroups      []RaftGroup    `json:"raft_groups"`
	Legions         []Legion       `json:"legions"`
	Locks           LockList       `json:"locks,omitzero"` // from the local replica: required locks, then held ones; see MaxStatusLocks
	Daemons         []Daemon       `json:"daemons"`
	Crons           []CronJob      `json:"crons"`
	Caches          []Cache        `json:"caches"`
	Limits          []Limit        `json:"limits"`
	Certificates    []Certificate  `json:"certificates,omitempty"`
	Upstreams       []Upstream     `json:"upstreams,omitempty"`
	Auth            []AuthStats    `json:"auth"`
	Alarms          []Alarm        `json:"alarms"`
	Counters        []Counter      `json:"counters"`

	// FormatLevel is the version of the replicated data, as this node has applied it. It is 0 if the node does not report it.
	FormatLevel int `json:"format_level,omitempty"`
	// FormatLevelDelayedBy names the nodes that keep the level from rising, because they are down or run an older version.
	FormatLevelDelayedBy []string `json:"format_level_delayed_by,omitempty"`
}

// Upstream is a configured upstream server, with the requests that the queried node sent since it started or reloaded.
type Upstream struct {
	Address    string `json:"address"`
	Up         bool   `json:"up"`          // false for two seconds after a failure, and while it is unreachable
	LastFailed bool   `json:"last_failed"` // the latest request to it failed, however long ago
	Responses  uint64 `json:"responses"`
	Failed     uint64 `json:"failed"`
}

// JoinFailure is a seed address at which the node's latest attempt to join the cluster failed.
type JoinFailure struct {
	Address string `json:"address"`
	Error   string `json:"error"`
}

// Member is a cluster member, as seen by the queried node.
type Member struct {
	Name        string `json:"name"`
	ID          string `json:"id"`
	Address     string `json:"address"` // cluster address; empty in a single-node cluster
	Alive       bool   `json:"alive"`
	Self        bool   `json:"self"` // whether this is the queried node
	Role        string `json:"role"` // "voter", "joining", "non-voter" (it may vote later) or "client" (it never votes)
	Incarnation uint32 `json:"incarnation"`
}

// RaftGroup is the state of a Raft group, as seen by the queried node.
type RaftGroup struct {
	Name         string   `json:"name"`   // "control" replicates lord leases; "cache" replicates caches
	Leader       string   `json:"leader"` // node name; empty if there is no leader, so nothing can commit
	Term         uint64   `json:"term"`
	AppliedIndex uint64   `json:"applied_index"` // index of the last log entry applied on this node
	Voters       []string `json:"voters"`        // node names
	NonVoters    []string `json:"non_voters"`    // names of the nodes that replicate the log but do not vote
	Ops          uint64   `json:"ops"`           // operations submitted through this node since it started
	Batches      uint64   `json:"batches"`       // batches in which those operations were sent to the leader
}

// Legion is the state of an election group, as seen by the queried node.
type Legion struct {
	Name      string         `json:"name"`
	Lord      string         `json:"lord"`         // name of the elected leader; empty if there is none
	Epoch     uint64         `json:"epoch"`        // latest epoch; it only increases, so it can be used as a fencing token
	Phase     string         `json:"phase"`        // lease state: "vacant", "offered", "held", "releasing" or "revoked"
	IsLord    bool           `json:"is_lord"`      // whether the queried node is lord now
	ValidFor  time.Duration  `json:"valid_for_ns"` // time left on the lease; 0 unless IsLord
	Votes     int            `json:"votes"`        // votes that this node counts for the best candidate
	Quorum    int            `json:"quorum"`
	Reason    string         `json:"reason,omitempty"`    // why there is no lord; empty if there is one
	Unhealthy string         `json:"unhealthy,omitempty"` // why the lord's service is unhealthy; empty if it is not
	Postponed string         `json:"postponed,omitempty"` // why a preemption that is due has to wait
	Members   []LegionMember `json:"members"`
	Addresses []string       `json:"addresses,omitempty"` // the floating addresses that the lord holds, such as "10.0.0.100/24"

	Stopped bool `json:"stopped,omitempty"` // an operator has stopped it, so no lord is elected
	Paused  bool `json:"paused,omitempty"`  // an operator has suspended preemption and the effects of health checks

	// These fields are set only for a legion that has an address, and so takes part in uWSGI's election.
	Election       string `json:"election,omitempty"`         // ElectionUWSGI or ElectionUWSGIAndLease
	Warning        string `json:"warning,omitempty"`          // when there can be two lords, and how to prevent that
	LordIsExternal bool   `json:"lord_is_external,omitempty"` // Lord is not a node of this cluster, so Epoch does not apply to it
}

// Values of Legion.Election.
const (
	ElectionUWSGI         = "uwsgi"       // uWSGI's election decides alone
	ElectionUWSGIAndLease = "uwsgi+lease" // a node of this cluster must also hold the lease
)

// Values of LegionMember.RequiredCheck and LegionMember.RoleCheck.
const (
	CheckPassed    = "passed"    // only in RoleCheck
	CheckUndecided = "undecided" // a lord continues
	CheckFailed    = "failed"    // a lord steps down, unless the legion is paused
)

// LegionMember is a node that takes part in a legion's elections.
type LegionMember struct {
	Node     string `json:"node"`
	Valor    int64  `json:"valor"` // election priority; the highest valor wins
	Lord     bool   `json:"lord"`
	Arbiter  bool   `json:"arbiter"` // an arbiter votes but never becomes lord
	Draining bool   `json:"draining"`
	Vote     string `json:"vote"` // name of the node that it votes for; empty if it abstains
	Scroll   string `json:"scroll,omitempty"`

	CheckFailing bool `json:"check_failing,omitempty"` // a legion-check fails on it, so it ranks last
	HeldDown     bool `json:"held_down,omitempty"`     // it recently failed as lord, so it ranks last
	WasHeldDown  bool `json:"was_held_down,omitempty"` // it has a hold-down on record, so it does not preempt
	Preferred    bool `json:"preferred,omitempty"`     // a step-down chose it as lord
	LastLord     bool `json:"last_lord,omitempty"`     // the legion has no lord, and its latest epoch was granted to this member
	Stuck        bool `json:"stuck,omitempty"`         // its guardian does not start or a process does not end, so it is ineligible
	Barred       bool `json:"barred,omitempty"`        // it had the role beside a lord with the role, so only a step-down to it can make it lord
	External     bool `json:"external,omitempty"`      // a member of uWSGI's election that is not a node of this cluster

	SuspendedFor time.Duration `json:"suspended_for_ns,omitempty"` // how long it stays ineligible after a failed lord hook

	// RequiredCheck is CheckUndecided or CheckFailed while a legion-check with required=yes keeps it from becoming lord.
	RequiredCheck string `json:"required_check,omitempty"`
	// RoleCheck is the verdict of its legion-check with role=yes, or empty if it has none. CheckFailed is normal on a replica,
	// and affects neither CheckFailing nor RequiredCheck.
	RoleCheck string `json:"role_check,omitempty"`
	// AwaitsMove is set while it cannot become lord because a node has one of its daemons, jobs, hooks or addresses in another
	// legion. It names that item, legion and node.
	AwaitsMove string `json:"awaits_move,omitempty"`
}

// Daemon is an external process that the node supervises.
type Daemon struct {
	Node     string    `json:"node,omitempty"` // where it runs; empty in Status
	Name     string    `json:"name"`
	Group    string    `json:"group,omitempty"`  // shared by the instances of an application or mule; it is the name of the first
	Legion   string    `json:"legion,omitempty"` // legion whose lord runs it; empty for a per-node daemon
	Epoch    uint64    `json:"epoch,omitempty"`  // epoch in which it runs, if Legion is set
	Command  string    `json:"command"`          // empty for a token below the scope admin
	State    string    `json:"state"`            // "waiting", "backoff", "starting", "running", "stopping", "stopped" or "failed"
	PID      int       `json:"pid,omitempty"`
	Isolated bool      `json:"isolated,omitempty"` // runs in a PID namespace, which dies with the watchdog process (guardian)
	Since    time.Time `json:"since"`              // when it entered State
	Restarts int       `json:"restarts"`
	LastExit string    `json:"last_exit,omitempty"` // such as "exit status 1" or "signal: killed"
	Output   []string  `json:"output,omitempty"`    // most recent lines of output

	// NotIsolated is why a legion's daemon runs outside a PID namespace; see [LegionHealth.Notice]. If the node is PID 1,
	// it is set only for a daemon that starts its work through another supervisor.
	NotIsolated string `json:"not_isolated,omitempty"`

	Health      string `json:"health,omitempty"`       // "starting", "healthy" or "unhealthy"
	HealthError string `json:"health_error,omitempty"` // why it is not healthy
	FailedRuns  int    `json:"failed_runs,omitempty"`  // consecutive runs that crashed early or never became healthy

	// StartTimeout is the longest time that its health check needs to judge a new process, or 0 if it has no check.
	StartTimeout time.Duration `json:"start_timeout_ns,omitempty"`
}

// CronJob is a scheduled job and its state on the queried node.
type CronJob struct {
	Name     string    `json:"name"`
	Schedule string    `json:"schedule"`  // as written in the configuration
	TimeZone string    `json:"time_zone"` // time zone of the schedule; "Local" is the machine's
	Command  string    `json:"command"`
	Legion   string    `json:"legion,omitempty"` // if set, the job runs only on this legion's lord
	Unique   bool      `json:"unique"`           // a run is skipped while the previous one is in progress
	NextRun  time.Time `json:"next_run,omitzero"`
	Running  int       `json:"running"`            // number of runs in progress on this node
	LastRun  *CronRun  `json:"last_run,omitempty"` // latest record in the history; nil if none
	Disabled bool      `json:"disabled"`           // an operator has disabled the job
	Failed   bool      `json:"failed"`             // it has the health problem cron-failed

	// Unnamed means that Name is derived from the command. An edit of the job then starts a new history, and enables it.
	Unnamed bool `json:"unnamed,omitempty"`
}

// CronRun is one run of a cron job, or consecutive scheduled times that it missed.
type CronRun struct {
	Node        string        `json:"node"`
	Scheduled   time.Time     `json:"scheduled,omitzero"`    // scheduled time; zero for a manual run
	MissedUntil time.Time     `json:"missed_until,omitzero"` // last of the missed times that begin at Scheduled
	Started     time.Time     `json:"started"`               // for missed times, when the record was made
	Outcome     string        `json:"outcome"`               // running, succeeded, failed, interrupted, missed or unknown
	Finished    bool          `json:"finished"`
	Duration    time.Duration `json:"duration_ns"`
	Success     bool          `json:"success"`   // the run has finished and succeeded
	ExitCode    int           `json:"exit_code"` // exit code of the command
	Error       string        `json:"error,omitempty"`
	Output      []string      `json:"output,omitempty"` // most recent lines of output

	// Background names the processes for which the run waits after its command has exited, such as "sleep (pid 12)".
	// Only [Client.CronHistory] sets it.
	Background []string `json:"background,omitempty"`
}

// Cache is the size of a cache, according to the queried node's copy.
type Cache struct {
	Name     string `json:"name"`
	Scope    string `json:"scope"` // "cluster" (replicated) or "node" (local)
	Items    int    `json:"items"`
	MaxItems int    `json:"max_items"`
	Bytes    int64  `json:"bytes"` // size of the unexpired keys and values
	MaxBytes int64  `json:"max_bytes"`
}

// AuthStats counts the outcomes of authentication rules since the node started. Rules with the same action and
// challenge are counted together.
type AuthStats struct {
	Action    string   `json:"action"`
	Challenge string   `json:"challenge"` // WWW-Authenticate header of a 401 response
	Rules     []string `json:"rules"`     // location of each rule, as "file:line"

	Accepted    uint64 `json:"accepted"`
	Rejected    uint64 `json:"rejected"`    // wrong user or password: 401, or on to the next rule
	Forbidden   uint64 `json:"forbidden"`   // the user is in none of the required groups: 403
	Unavailable uint64 `json:"unavailable"` // the backend could not verify the credentials: 503
	Continued   uint64 `json:"continued"`   // a multi-step exchange continues: 401 with a token
	Throttled   uint64 `json:"throttled"`   // too many failed logins: 429

	CacheHits        uint64        `json:"cache_hits"`                    // outcomes served from the credential cache
	StaleHits        uint64        `json:"stale_hits"`                    // of those, expired entries used because the backend was unavailable
	BackendCalls     uint64        `json:"backend_calls"`                 // calls to the authentication backend
	BackendCallsShed uint64        `json:"backend_calls_shed"`            // calls not made because too many were in flight
	Panics           uint64        `json:"panics"`                        // calls that panicked; the log has the details
	InFlight         int64         `json:"in_flight"`                     // current calls, including queued ones
	BackendTime      time.Duration `json:"backend_time_ns" counter:"sum"` // total duration of all calls

	Servers []AuthServer `json:"servers,omitempty"` // remote servers that the rules use
}

// AuthServer is the health of a remote authentication server (LDAP or RADIUS), as observed during logins.
type AuthServer struct {
	Address string    `json:"address"`
	Error   string    `json:"error,omitempty"` // why the server is down; empty if it is up
	Since   time.Time `json:"since,omitzero"`  // when it last went up or down
}

// Counter is an internal event count, such as rejected packets or retries. Counters are also exported to Prometheus as
// cohort_events_total.
type Counter struct {
	Name  string `json:"name"`
	Value uint64 `json:"value"`
}

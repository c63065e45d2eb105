// Package stats publishes a node's statistics: uWSGI-compatible JSON, Prometheus metrics, health endpoints, and pushes
// to StatsD and Graphite.
//
// The package imports no other component. The caller supplies a function that returns a [Snapshot] of plain values;
// only HTTP requests are counted here, by [RequestRecorder]. The servers wait for their goroutines before they return.
// They limit the number and lifetime of connections, so an idle or slow client cannot block others.
package stats

import "time"

// Config holds the statistics options.
type Config struct {
	Addr, Where string // stats: address of the uWSGI stats server, and the option's file:line
	HTTP        bool   // stats-http: send HTTP headers before the JSON
	Minified    bool   // stats-minified: omit whitespace
	NoCores     bool   // stats-no-cores
	NoMetrics   bool   // stats-no-metrics
	Vars        bool   // stats-vars: show the variables of in-flight requests, with secrets redacted

	Pages, PagesWhere string // http-metrics: address of /metrics, /livez and /readyz, and the option's file:line

	StatsD    []StatsD // stats-push
	PushEvery time.Duration
	Carbon    Carbon
}

// Snapshot is the state of a node at one moment. All output formats are generated from it.
type Node struct {
	Version   string
	Ready     bool      // the node should receive traffic
	Began     time.Time // when the current binary started
	Programs  int       // 1 plus the number of in-place upgrades and reloads
	Dir       string
	Mapped    int // virtual memory size
	Resident  int // resident set size
	Load      Load
	Refused   uint64 // requests rejected before routing
	Overdue   uint64 // requests that exceeded their deadline
	CutShort  uint64 // of those, requests whose response had already started
	Open      int    // open client connections
	Retried   Retries
	Sockets   []Socket
	Daemons   []Daemon
	Alarms    []Alarm
	Crons     []Cron
	Caches    []Cache
	Legions   []Legion
	Groups    []Group
	Upstreams []Upstream
	Logins    []Login
	Metrics   []Metric
	Events    []Event
	Unlogged  uint64 // log lines that could not be written
	Cohort    any    // encoded as JSON under the key "cohort", for data that uWSGI has no key for
}

// Socket holds the statistics of a listening socket.
type Socket struct {
	Name, Protocol string
	Waiting, Most  int    // current and maximum length of the accept queue
	Received       uint64 // request body bytes
}

// Daemon holds the statistics of a supervised process.
type Daemon struct {
	Name, Legion, Command string
	PID                   int // 0 if there is no process
	Running               bool
	Ready                 bool // running and, for an application, receiving requests
	Restarts              int
	Resident              int64         // including descendants
	CPU                   time.Duration // including descendants
	Good, Failed, Killed  uint64        // exits with code 0, with another code, and by signal
	Rested                time.Duration // time since the last exit while awaiting a restart; otherwise 0
}

// Alarm holds the event and delivery counts of an alarm.
type Alarm struct {
	Name                                         string
	Raised, Delivered, Repeated, Dropped, Failed uint64
}

// CronJob holds the statistics of a scheduled job.
type Cron struct {
	Fields          []int // minute, hour, day, month and weekday in uWSGI's notation
	Command, Legion string
	Unique, Running bool
	Began           time.Time // start of the latest run; zero if there was none

	Name                 string
	Good, Failed, Missed uint64        // runs since the current binary started
	Took                 time.Duration // duration of the latest finished run
}

// Cache holds the size of a cache and the counts of this node's operations on it.
type Cache struct {
	Name                        string
	Shared                      bool // replicated across the cluster
	Items, Most, Key, Block     int
	Bytes                       int64 // total size of keys and values
	Hits, Misses, Full, Changes uint64
	Changed                     time.Time // time of this node's latest write
}

// Legion is this node's view of an election group.
type Legion struct {
	Name, Address, ID string
	Valor             int64
	View              uint32 // digest of the membership view
	Quorum            int
	Lord              string    // node ID
	LordValor         int64     // 0 if there is no lord
	Rules             bool      // whether this node is lord
	Since             time.Time // when this node became lord
	Term              uint64
	Elections         uint64
	Members           []Member // excluding this node
	Packets           []Packets
}

// Member is another node in a legion.
type Member struct {
	Name, ID, Address string
	Valor             int64
	View              uint32
	Heard             time.Time
	Live              bool
}

// PacketCount counts the legion announcements with one direction and result.
type Packets struct {
	Way, Result string
	Count       uint64
}

// RaftGroup is this node's view of a Raft group.
type Group struct {
	Name    string
	Leads   bool // this node is the leader
	Led     bool // some node is the leader
	Applied uint64
	Peers   int
	Agreed  *Times // commit latency of this node's writes; nil if not measured
}

// Upstream holds the statistics of an upstream server whose address is in the configuration.
type Upstream struct {
	Address          string
	Up               bool // no connection attempt has failed recently
	Answered, Failed uint64
	Took             *Times // time to the response headers; nil if not measured
}

// RetryCounts counts retries on another upstream, by the failure that caused them.
type Retries struct{ Unreached, Late, Broken uint64 }

// LoginCount counts the login attempts with one authentication method and result.
type Login struct {
	Method, Result string
	Count          uint64
}

// CustomMetric is a metric that is declared with the metric option and updated by routing rules.
type Metric struct {
	Name   string
	Value  int64
	Shared bool // shared across the cluster
	Told   bool // this node exports the metric; only one node exports a shared metric
}

// EventCount is the value of one of the components' internal counters.
type Event struct {
	Name  string
	Count uint64
}

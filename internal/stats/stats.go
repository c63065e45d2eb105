// Package stats tells others how a node is: uWSGI's statistics as JSON, metrics for Prometheus, and whether it is well.
//
// It knows no other part. Whoever has a node gives it a function that says in plain values, a Node, how things stand;
// requests are counted here, in Requests. Serve and ServePages own what they start, and return when it is gone. A client
// that says nothing, or reads nothing, holds one of a few places for a few seconds and is in nobody's way.
package stats

import "time"

// Config is what the ini says of statistics.
type Config struct {
	Addr, Where string // stats: where uWSGI's statistics are; file:line
	HTTP        bool   // stats-http: behind a head of HTTP
	Minified    bool   // stats-minified: on one line
	NoCores     bool   // stats-no-cores
	NoMetrics   bool   // stats-no-metrics
	Vars        bool   // stats-vars: with the variables of running requests, as far as they are nobody's secret

	Pages, PagesWhere string // http-metrics: where metrics and health are; file:line

	StatsD    []StatsD // stats-push
	PushEvery time.Duration
	Carbon    Carbon
}

// Node is how a node is at one moment.
type Node struct {
	Version   string
	Ready     bool      // clients may come
	Began     time.Time // the program
	Programs  int       // that have run as this node since it was started, this one included
	Dir       string
	Mapped    int // bytes
	Resident  int // bytes
	Load      Load
	Refused   uint64 // requests that no rule saw
	Overdue   uint64 // requests whose time was over
	CutShort  uint64 // of these: in the middle of the answer
	Open      int    // connections of clients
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
	Unlogged  uint64 // lines of logs that could not be written
	Cohort    any    // what uWSGI has no keys for, as JSON has it
}

// Socket is an address where clients come in.
type Socket struct {
	Name, Protocol string
	Waiting, Most  int    // connections that nobody has taken yet, and how many there may be
	Received       uint64 // bytes of the bodies of requests
}

// Daemon is a program that the node looks after.
type Daemon struct {
	Name, Legion, Command string
	PID                   int // 0: none
	Running               bool
	Ready                 bool // of an application: it gets requests
	Restarts              int
	Resident              int64         // bytes, with what it has started
	CPU                   time.Duration // the same
	Good, Failed, Killed  uint64        // ends, by how
	Rested                time.Duration // since it has ended and waits to be started again; 0: it does not
}

// Alarm is what became of the events of one alarm.
type Alarm struct {
	Name                                         string
	Raised, Delivered, Repeated, Dropped, Failed uint64
}

// Cron is a job that runs by the clock.
type Cron struct {
	Fields          []int // minute, hour, day, month and weekday, as uWSGI writes them
	Command, Legion string
	Unique, Running bool
	Began           time.Time // of the last run; zero: there was none

	Name                 string
	Good, Failed, Missed uint64        // runs since the program began
	Took                 time.Duration // the last of them
}

// Cache is a cache as this node has it. What was asked of it was asked by this node.
type Cache struct {
	Name                        string
	Shared                      bool // the cluster has it
	Items, Most, Key, Block     int
	Bytes                       int64 // of keys and values
	Hits, Misses, Full, Changes uint64
	Changed                     time.Time // by this node
}

// Legion is a legion as this node sees it.
type Legion struct {
	Name, Address, ID string
	Valor             int64
	View              uint32 // digest of the members
	Quorum            int
	Lord              string    // id
	LordValor         int64     // 0: nobody rules
	Rules             bool      // this node does
	Since             time.Time // that it does
	Term              uint64
	Elections         uint64
	Members           []Member // the others
	Packets           []Packets
}

// Member is another node of a legion.
type Member struct {
	Name, ID, Address string
	Valor             int64
	View              uint32
	Heard             time.Time
	Live              bool
}

// Packets are announcements that went one way and came to the same.
type Packets struct {
	Way, Result string
	Count       uint64
}

// Group is a group of nodes that agree on something.
type Group struct {
	Name    string
	Leads   bool // this node does
	Led     bool // somebody does
	Applied uint64
	Peers   int
	Agreed  *Times // how long changes by this node took to be agreed on; nil: nobody knows
}

// Upstream is a server that requests are passed on to, as the ini names it.
type Upstream struct {
	Address          string
	Up               bool // it was not out of reach a moment ago
	Answered, Failed uint64
	Took             *Times // until its answers began; nil: nobody knows
}

// Retries are the times that another server was asked, by what was wrong with the one before.
type Retries struct{ Unreached, Late, Broken uint64 }

// Login is how often logins of one kind came to the same.
type Login struct {
	Method, Result string
	Count          uint64
}

// Metric is a number of the rules.
type Metric struct {
	Name   string
	Value  int64
	Shared bool // the cluster has it
	Told   bool // this node is the one to tell it: of what is shared, the others keep silent
}

// Event is whatever the parts count.
type Event struct {
	Name  string
	Count uint64
}

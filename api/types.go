// Package api is how other programs reach a node: HTTP with JSON bodies, here on a unix socket in the data
// directory that only its owner and root may use. The command line is its first client.
//
// Server and Client share the types of this file, so what `--json` prints is what the socket says. Their
// JSON keys are kept: a key may be added, none is renamed or changes its meaning. Times are RFC 3339,
// lengths of time are whole nanoseconds in keys that end in _ns, and a list without members is [], never null.
// docs/api.md shows all of it in use.
package api

import (
	"context"
	"io"
	"net/http"
	"time"
)

// Node is what the API asks of the node it speaks for.
type Node interface {
	Status() Status
	// Cache does one operation; without a quorum it answers an *Error of kind NoQuorum before ctx ends.
	Cache(ctx context.Context, r CacheRequest) (CacheAnswer, error)
	// Drain hands everything this node leads to others and keeps it from being given back, until on is false.
	Drain(ctx context.Context, on bool) error
	// StepDown hands one legion to the next best node.
	StepDown(ctx context.Context, legion string) error
	// Forget gives up the seats of a node that is gone for good, by its name or id. One that lives is not forgotten.
	Forget(ctx context.Context, node string) error
	// Upgrade has another program go on as this node, in the same process. When it returns without an error the node has
	// begun to stop; otherwise nothing was changed.
	Upgrade(ctx context.Context, r UpgradeRequest) (Upgrading, error)
	// Backup gives all that the cluster has agreed on as a tar file of that size. With stale it is what this node knows,
	// without a quorum.
	Backup(ctx context.Context, stale bool) (size int64, r io.ReadCloser, err error)
	// AuthTest has the rules that ask for passwords judge one.
	AuthTest(ctx context.Context, r AuthTest) (AuthTested, error)
	// Pages answers /metrics, /livez and /readyz.
	Pages() http.Handler
	// RaiseAlarm raises an alarm with a text of the caller's. It does not wait until somebody was told.
	RaiseAlarm(ctx context.Context, name, text string) error
	// TestAlarm tells by an alarm that it works, and waits until somebody was told, or could not be.
	TestAlarm(ctx context.Context, name string) error
	// CronRuns tells how a job went, the latest run first.
	CronRuns(ctx context.Context, job string) ([]CronRun, error)
	// CronRun begins a job, whatever its schedule, and does not wait for its end.
	CronRun(ctx context.Context, job string) (CronRun, error)
}

// Status is one node's view of itself and of the cluster.
type Status struct {
	Node     string        `json:"node"` // its name, as everywhere where a node is meant
	ID       string        `json:"id"`   // made at its first start, kept in the data directory
	PID      int           `json:"pid,omitempty"`
	Version  string        `json:"version"`
	Boot     uint32        `json:"boot"` // how often this node was started
	Uptime   time.Duration `json:"uptime_ns"`
	Cluster  string        `json:"cluster"`                    // id of the cluster, empty before there is one
	Waiting  string        `json:"bootstrap_status,omitempty"` // why there is no cluster yet; empty when there is one
	Unjoined []Unjoined    `json:"join_failures,omitempty"`
	Address  string        `json:"address,omitempty"` // where the other nodes reach it
	HTTP     []string      `json:"http_addresses"`    // where it answers HTTP
	Draining bool          `json:"draining"`
	Upgrade  *Upgrade      `json:"upgrade,omitempty"` // the last one of this boot
	Members  []Member      `json:"members"`
	Groups   []Group       `json:"raft_groups"`
	Legions  []Legion      `json:"legions"`
	Daemons  []Daemon      `json:"daemons"`
	Crons    []Cron        `json:"crons"`
	Caches   []Cache       `json:"caches"`
	Servers  []Subscribed  `json:"subscriptions,omitempty"`
	Auth     []Auth        `json:"auth"`
	Alarms   []Alarm       `json:"alarms"`
	Counters []Counter     `json:"counters"`
}

// Subscribed is a server that has announced itself: it gets requests for a host.
type Subscribed struct {
	Host    string `json:"host"`
	Address string `json:"address"`
	Weight  int    `json:"weight"`
}

// Unjoined is an address that this node looks for others at, and could not join when it tried last.
type Unjoined struct {
	Address string `json:"address"`
	Why     string `json:"error"`
}

// Member is one node as this node sees it.
type Member struct {
	Name    string `json:"name"`
	ID      string `json:"id"`
	Address string `json:"address"` // empty in a cluster of one
	Alive   bool   `json:"alive"`
	Self    bool   `json:"self"` // the node that was asked
	Role    string `json:"role"` // voter, client, or joining
	Boot    uint32 `json:"boot"`
}

// Group is one raft group as this node sees it. An empty leader means that nobody can agree on changes now.
type Group struct {
	Name    string   `json:"name"`   // control agrees on lords, cache on caches
	Leader  string   `json:"leader"` // node name
	Term    uint64   `json:"term"`
	Applied uint64   `json:"applied_index"` // index of the last entry applied here
	Voters  []string `json:"voters"`        // node names
	Others  []string `json:"non_voters"`    // node names: they follow and do not vote
	Ops     uint64   `json:"ops"`           // asked for through this node since its start
	Batches uint64   `json:"batches"`       // that carried them to the leader
}

// Legion is one legion as this node sees it.
type Legion struct {
	Name     string         `json:"name"`
	Lord     string         `json:"lord"`         // node name, empty when nobody rules
	Epoch    uint64         `json:"epoch"`        // of the last lordship: it only grows, so it can fence
	Phase    string         `json:"phase"`        // of the lease: vacant, offered, held, releasing, revoked
	IsLord   bool           `json:"is_lord"`      // this node, now
	ValidFor time.Duration  `json:"valid_for_ns"` // 0 unless this node is lord
	Votes    int            `json:"votes"`        // for the best member, as this node counts
	Quorum   int            `json:"quorum"`
	Reason   string         `json:"reason,omitempty"` // why nobody rules
	Members  []LegionMember `json:"members"`
}

// LegionMember is one node that announces itself to a legion.
type LegionMember struct {
	Node     string `json:"node"`
	Valor    int64  `json:"valor"` // the greatest rules
	Lord     bool   `json:"lord"`
	Arbiter  bool   `json:"arbiter"` // votes and never rules
	Draining bool   `json:"draining"`
	Vote     string `json:"vote"` // node name, empty when it votes for nobody
	Scroll   string `json:"scroll,omitempty"`
}

// Daemon is one external program this node looks after.
type Daemon struct {
	Name     string    `json:"name"`
	Legion   string    `json:"legion,omitempty"` // of the lord that runs it
	Epoch    uint64    `json:"epoch,omitempty"`  // of its lordship
	Command  string    `json:"command"`
	State    string    `json:"state"` // waiting, backoff, starting, running, stopping, stopped, failed
	PID      int       `json:"pid,omitempty"`
	Isolated bool      `json:"isolated,omitempty"` // in a pid namespace, which dies with its guardian
	Since    time.Time `json:"since"`              // when it came into this state
	Restarts int       `json:"restarts"`
	Exit     string    `json:"last_exit,omitempty"` // how it ended last: "exit status 1", "signal: killed"
	Lines    []string  `json:"output,omitempty"`    // the last it said
}

// Cron is one job that runs by the clock.
type Cron struct {
	Name     string    `json:"name"`
	Schedule string    `json:"schedule"`  // as the ini has it
	Zone     string    `json:"time_zone"` // whose clocks it goes by; Local is the machine's
	Fields   []int     `json:"fields"`    // minute, hour, day, month, weekday as uWSGI writes them: -1 is any, -N every N, and -1 what cannot be said so
	Command  string    `json:"command"`
	Legion   string    `json:"legion,omitempty"` // runs where its lord is, once in the whole cluster
	Unique   bool      `json:"unique"`           // does not begin while it runs
	Next     time.Time `json:"next_run,omitzero"`
	Going    int       `json:"running"`            // runs on this node, now
	Last     *CronRun  `json:"last_run,omitempty"` // of this node
}

// CronRun is one run of a job.
type CronRun struct {
	Node      string        `json:"node"`
	Scheduled time.Time     `json:"scheduled,omitzero"` // the time that it began for; none: somebody asked for it
	Began     time.Time     `json:"began"`
	Ended     bool          `json:"ended"`
	Took      time.Duration `json:"took_ns"`
	Good      bool          `json:"good"` // it ended, and well
	Code      int           `json:"code"` // of its exit
	Why       string        `json:"why,omitempty"`
	Lines     []string      `json:"lines,omitempty"` // the last it said
}

// Cache is one cache as this node's table has it.
type Cache struct {
	Name  string `json:"name"`
	Scope string `json:"scope"` // cluster or node
	Items int    `json:"items"`
	Limit int    `json:"max_items"`
}

// Auth is what rules that ask who clients are have answered since the node's start. Those with the same action and
// challenge are counted together.
type Auth struct {
	Action    string   `json:"action"`
	Challenge string   `json:"challenge"` // WWW-Authenticate of a 401
	Rules     []string `json:"rules"`     // "file:line" of each

	Accepted    uint64 `json:"accepted"`
	Rejected    uint64 `json:"rejected"`    // wrong user or password: 401, or the next rule
	Forbidden   uint64 `json:"forbidden"`   // in none of the groups: 403
	Unavailable uint64 `json:"unavailable"` // nobody could tell: 503
	Continued   uint64 `json:"continued"`   // the client is asked for more: 401 with a token
	Throttled   uint64 `json:"throttled"`   // too many failed logins: 429

	Remembered uint64        `json:"cache_hits"`         // of these, answered from memory
	Stale      uint64        `json:"stale_hits"`         // of these, since nobody could tell
	Asked      uint64        `json:"backend_calls"`      // calls of the back end
	Busy       uint64        `json:"backend_calls_shed"` // calls that were not made: too many were under way
	Panics     uint64        `json:"panics"`             // calls that ended in one: the log has it
	UnderWay   int64         `json:"in_flight"`          // calls now, those that wait for a turn too
	Took       time.Duration `json:"backend_time_ns"`    // all calls together

	Servers []AuthServer `json:"servers,omitempty"` // that are asked
}

// AuthServer is a server that knows users, as far as logins have shown.
type AuthServer struct {
	Address string    `json:"address"`
	Down    string    `json:"error,omitempty"` // why it cannot be asked; empty: it can
	Since   time.Time `json:"since,omitzero"`  // when that changed last
}

// Alarm is one way to tell people, and what became of its events since the node's start.
type Alarm struct {
	Name   string   `json:"name"`
	Action string   `json:"action"`
	To     string   `json:"destination,omitempty"` // the machine that is told
	On     []string `json:"events"`                // kinds of events that raise it

	Raised    uint64 `json:"raised"`
	Delivered uint64 `json:"delivered"` // messages; one may stand for many events
	Repeated  uint64 `json:"repeated"`  // events that were told as a number
	Dropped   uint64 `json:"dropped"`   // too many at once
	Failed    uint64 `json:"failed"`    // messages that nobody took
}

// AlarmRequest raises an alarm.
type AlarmRequest struct {
	Text string `json:"text"`
}

// Alarmed names the alarm that was raised or tested.
type Alarmed struct {
	Alarm string `json:"alarm"`
}

// Counter is a number an operator may ask about: packets refused, retries, lines dropped.
type Counter struct {
	Name  string `json:"name"`
	Value uint64 `json:"value"`
}

// CacheRequest is one operation on a cache. Verb is get, set, update, del, exists, clear, num, inc, dec,
// mul or div.
type CacheRequest struct {
	Verb    string        `json:"verb"`
	Cache   string        `json:"cache,omitempty"`      // empty: the default one
	Key     string        `json:"key"`                  // clear has none
	Value   []byte        `json:"value,omitempty"`      // set, update; base64
	Amount  *int64        `json:"amount,omitempty"`     // num and math; when absent 1 for inc and dec, 2 for mul and div
	Expires time.Duration `json:"expires_ns,omitempty"` // only when the item is created; 0: for ever
	Local   bool          `json:"local,omitempty"`      // read this node's table, which may be behind
}

// CacheAnswer is what came of it.
type CacheAnswer struct {
	Found  bool   `json:"found"`
	Value  []byte `json:"value,omitempty"`  // base64; of a number, its digits
	Number *int64 `json:"number,omitempty"` // when the item is a number: of get, and what num and math made
}

// Drained says whether the node leads nothing and takes nothing.
type Drained struct {
	Draining bool `json:"draining"`
}

// SteppedDown names the legion that was handed over.
type SteppedDown struct {
	Legion string `json:"legion"`
}

// Forgotten names the node whose seats were given up.
type Forgotten struct {
	Node string `json:"node"`
}

// UpgradeRequest names the program that is to go on as the node.
type UpgradeRequest struct {
	Binary string `json:"binary,omitempty"` // a path; empty: what is now where the node's own program was started from
	Reload bool   `json:"reload,omitempty"` // the program that runs goes on itself, so that only the ini may be another one; Binary is empty
}

// Upgrading says what is about to happen.
type Upgrading struct {
	Node   string `json:"node"`
	From   string `json:"from"` // versions
	To     string `json:"to"`
	Binary string `json:"binary"`
}

// AuthTest is a login to be tried. Route is a path or an http URL: then the rules are asked whose tests such a
// request passes as it comes. Else it names one rule by its place, its action or its realm.
type AuthTest struct {
	Route    string `json:"route"`
	User     string `json:"user"`
	Password []byte `json:"password"`         // base64; it is neither logged nor kept
	Client   string `json:"client,omitempty"` // address that the login is to come from; empty: none
}

// AuthTested is what came of it.
type AuthTested struct {
	LetIn  bool       `json:"allowed"`
	Status int        `json:"status,omitempty"` // what a client would be answered; 0 and not let in: it goes on as nobody
	Rules  []AuthRule `json:"rules"`            // in the order in which they were asked
}

// AuthRule is what one rule said.
type AuthRule struct {
	Rule      string        `json:"rule"` // "file:line"
	Action    string        `json:"action"`
	Challenge string        `json:"challenge"`
	Outcome   string        `json:"outcome"` // accepted, rejected, forbidden, unavailable, throttled, untried
	User      string        `json:"user,omitempty"`
	Groups    []string      `json:"groups,omitempty"`
	Reason    string        `json:"reason,omitempty"`
	Took      time.Duration `json:"duration_ns"`
}

// Upgrade is how the last change of programs went.
type Upgrade struct {
	Count   int           `json:"count"`             // programs that have left in this boot
	From    string        `json:"from"`              // version of the last of them
	Ready   bool          `json:"ready"`             // everything has started again
	Gap     time.Duration `json:"gap_ns"`            // from when the old one began to stop until then
	Changed []string      `json:"changed,omitempty"` // legions whose epoch ends, since the ini has something else for their lord to run
}

// Kind says what sort of failure an Error is, so that a program can act on it.
type Kind string

// The kinds of failure, each with its own HTTP status and exit code.
const (
	Failed      Kind = "failed"      // 500, exit 1: anything else
	BadRequest  Kind = "bad-request" // 400, exit 2: asking again in the same way cannot help
	NotFound    Kind = "not-found"   // 404, exit 1: no such item, cache or legion
	Conflict    Kind = "conflict"    // 409, exit 1: not in the state that things are in
	Unreachable Kind = "unreachable" // never sent: the client could not reach the node; exit 3
	NoQuorum    Kind = "no-quorum"   // 503, exit 4: nobody can decide now; asking again may help
)

// Status is the HTTP status that carries a kind.
func (k Kind) Status() int {
	switch k {
	case BadRequest:
		return http.StatusBadRequest
	case NotFound:
		return http.StatusNotFound
	case Conflict:
		return http.StatusConflict
	case NoQuorum:
		return http.StatusServiceUnavailable
	default:
		return http.StatusInternalServerError
	}
}

// ExitCode is how a program ends that met a failure of this kind.
func (k Kind) ExitCode() int {
	switch k {
	case BadRequest:
		return 2
	case Unreachable:
		return 3
	case NoQuorum:
		return 4
	default:
		return 1
	}
}

// Error is a failure with its kind. Its text says what to do where something can be done.
type Error struct {
	Kind Kind   `json:"kind"`
	Text string `json:"error"`
}

func (e *Error) Error() string { return e.Text }

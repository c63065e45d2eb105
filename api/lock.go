package api

import (
	"context"
	"fmt"
	"net/http"
	"time"
	"unicode"
	"unicode/utf8"
)

// MaxLockName is the maximum length of a lock's name in bytes.
const MaxLockName = 100

// CheckLockName returns a BadRequest error unless name is a valid name for a lock.
func CheckLockName(name string) error {
	valid := name != "" && len(name) <= MaxLockName && utf8.ValidString(name)
	for _, r := range name {
		valid = valid && unicode.IsPrint(r) && r != ' '
	}
	if !valid {
		return Errorf(BadRequest, "invalid lock name %q: must be 1 to %d bytes of printable characters without spaces", name, MaxLockName)
	}
	return nil
}

// LockStatus is the result of a request to acquire or renew a lock.
type LockStatus string

// The results of [Client.AcquireLock].
const (
	LockOffered  LockStatus = "offered"  // the client must renew at once; it holds the lock when a renewal is confirmed
	LockWaiting  LockStatus = "waiting"  // the client must repeat the request at once to keep its place
	LockBusy     LockStatus = "busy"     // only with Nonblock: another client held the lock during the request
	LockDraining LockStatus = "draining" // the node is drained or shutting down; without Nonblock, sent once and otherwise like LockWaiting
)

// The results of [Client.RenewLock].
const (
	LockHeld      LockStatus = "held"      // the renewal is confirmed
	LockReleasing LockStatus = "releasing" // confirmed, but the client must stop its command, or not start it, and release
	LockLost      LockStatus = "lost"      // refused: the epoch has ended
)

// MaxLockHold is the longest time for which a node keeps a lock after its release. It limits the effect of a wrong value.
const MaxLockHold = 24 * time.Hour

// AcquireLockRequest is the body of POST /v1/locks/acquire.
type AcquireLockRequest struct {
	Name      string        `json:"name"`
	Client    uint64        `json:"client"`             // random, secret and not 0; the same in all requests of one client
	After     uint64        `json:"after,omitempty"`    // the last epoch that the client is done with, so that it is not offered again
	StopGrace time.Duration `json:"stop_grace_ns"`      // time that the client needs for a planned stop; at most an hour
	Lease     time.Duration `json:"lease_ns,omitempty"` // from the default lease up to lock-max-lease; 0 for the default
	Nonblock  bool          `json:"nonblock,omitempty"` // do not wait for another holder
}

// AcquireLockResponse is the response of POST /v1/locks/acquire.
type AcquireLockResponse struct {
	Status LockStatus `json:"status"`
	Epoch  uint64     `json:"epoch,omitempty"`  // if offered
	Timing LockTiming `json:"timing,omitzero"`  // if offered
	Holder string     `json:"holder,omitempty"` // if busy: the name of the holder's node
}

// LockTiming holds the timing parameters that were committed with a grant. docs/internals/lease.md defines them.
type LockTiming struct {
	Lease      time.Duration `json:"lease_ns"`
	Renew      time.Duration `json:"renew_ns"`
	Retry      time.Duration `json:"retry_ns"`
	Soft       time.Duration `json:"soft_ns"`
	Kill       time.Duration `json:"kill_ns"`
	CrashGrace time.Duration `json:"crash_grace_ns"`
	StopGrace  time.Duration `json:"stop_grace_ns"`
}

// RenewLockRequest is the body of POST /v1/locks/renew.
type RenewLockRequest struct {
	Name    string `json:"name"`
	Client  uint64 `json:"client"`
	Epoch   uint64 `json:"epoch"`
	Seq     uint64 `json:"seq"`               // starts at 1 and increases with each request, including retries
	Attempt int    `json:"attempt,omitempty"` // number of unconfirmed requests before this one; it selects the route
}

// RenewLockResponse is the response of POST /v1/locks/renew.
type RenewLockResponse struct {
	Status  LockStatus `json:"status"`
	Stopped bool       `json:"stopped,omitempty"` // if releasing: an operator stopped this holder
}

// ReleaseLockRequest is the body of POST /v1/locks/release. It asserts that all processes of the epoch have exited.
type ReleaseLockRequest struct {
	Name   string        `json:"name"`
	Client uint64        `json:"client"`
	Epoch  uint64        `json:"epoch"`
	Hold   time.Duration `json:"hold_ns,omitempty"` // the node keeps the lock for this long before it releases it

	Reason LockExitReason `json:"reason,omitempty"` // the default is LockExitReleased
	Code   uint8          `json:"code,omitempty"`   // exit code
	Killed bool           `json:"killed,omitempty"` // a planned stop ended in SIGKILL
}

// ReleaseLockResponse is the response of POST /v1/locks/release.
type ReleaseLockResponse struct {
	Released bool `json:"released"` // false if the epoch had already ended
}

// MaxStatusLocks is the number of locks in a [Status] beyond which it lists only required locks.
const MaxStatusLocks = 10

// LockList is the response of GET /v1/locks, and a part of [Status].
type LockList struct {
	Locks []Lock `json:"locks"` // sorted by name; in a Status, the required locks are first
	Stale bool   `json:"stale"` // this is the node's local copy, because it has no quorum

	Omitted int `json:"omitted,omitempty"` // in a Status, the number of held locks that are not listed
}

// Lock is a lock that is in use, is required, or had a holder in the last day.
type Lock struct {
	Name    string `json:"name"`
	Holder  string `json:"holder"` // name of the holder's node; empty between two holders
	Epoch   uint64 `json:"epoch"`  // 0 between two holders
	Waiters int    `json:"waiters"`

	Required     bool     `json:"required,omitempty"`      // it is in lock-required on the queried node
	WaitingNodes []string `json:"waiting_nodes,omitempty"` // sorted names of the live, undrained nodes that have a waiter

	State     LockState `json:"state"`
	Since     time.Time `json:"since,omitzero"`       // when the holder acquired it, on the clock of its node
	UID       *uint32   `json:"uid,omitempty"`        // of the holder, from the socket's peer credentials; nil if the lock is free
	PID       int       `json:"pid,omitempty"`        // likewise; 0 if the holder is outside the PID namespace of its node
	HoldUntil time.Time `json:"hold_until,omitzero"`  // in the state LockInHold
	LastExit  LockExit  `json:"last_exit,omitzero"`   // in a DrainResponse, that of the stopped holder
	NoStandby bool      `json:"no_standby,omitempty"` // it is required and has a holder, but no waiter on another node could follow
}

// LockState is what the holder of a lock is doing.
type LockState string

// The states of a lock.
const (
	LockFree     LockState = "free"
	LockRunning  LockState = "running"
	LockStopping LockState = "stopping"
	LockInHold   LockState = "min-hold" // the processes have exited, and the node keeps the lock
)

// LockExit is how the last holder of a lock ended.
type LockExit struct {
	Reason LockExitReason `json:"reason"`
	Code   uint8          `json:"code"`             // exit code of `cohort lock`; 0 if it reported none
	Killed bool           `json:"killed,omitempty"` // a planned stop ended in SIGKILL
	Node   string         `json:"node"`
	Epoch  uint64         `json:"epoch"`
	At     time.Time      `json:"at"` // of the release, or of the last renewal if the lease expired
}

// String returns a short description, such as "exit code 1 on n2".
func (e LockExit) String() string {
	text := string(e.Reason)
	if e.Reason == LockExitFinished {
		text = fmt.Sprint("exit code ", e.Code)
	}
	if e.Killed {
		text += " (SIGKILL)"
	}
	return text + " on " + e.Node
}

// LockExitReason is the way in which a holder ended.
type LockExitReason string

// The reasons of a LockExit. For a required lock, LockExitLost and LockExitFinished are failures.
const (
	LockExitReleased   LockExitReason = "released" // the client reported no reason
	LockExitFinished   LockExitReason = "exited"
	LockExitTerminated LockExitReason = "terminated" // by SIGTERM or SIGINT to `cohort lock`
	LockExitDrained    LockExitReason = "drained"    // by a drain or shutdown of its node
	LockExitStopped    LockExitReason = "stopped"    // by [Client.StopLock]
	LockExitLost       LockExitReason = "lost"       // the lease ran out
)

// StopLockRequest is the body of POST /v1/locks/stop.
type StopLockRequest struct {
	Name  string `json:"name"`
	Epoch uint64 `json:"epoch,omitempty"` // stop only this epoch; 0 for the current one
}

// ClockResponse is the response of GET /v1/clock.
type ClockResponse struct {
	Boot time.Duration `json:"boot_ns"` // the node's CLOCK_BOOTTIME
}

// AcquireLock enters the client into the queue of a lock, or keeps it there, and waits a few seconds for an offer.
// Canceling ctx leaves the queue. After an error of kind [Unreachable], [NoQuorum] or [NotReady], the client keeps its
// place if it repeats the call within a second. The kind is [Conflict] if there are too many locks or waiters.
func (c *Client) AcquireLock(ctx context.Context, r AcquireLockRequest) (AcquireLockResponse, error) {
	var a AcquireLockResponse
	if err := CheckLockName(r.Name); err != nil {
		return a, err
	}
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/acquire", r, &a)
	return a, err
}

// RenewLock commits one renewal of a lock's lease. A confirmed lease counts from a time before the call.
func (c *Client) RenewLock(ctx context.Context, r RenewLockRequest) (RenewLockResponse, error) {
	var a RenewLockResponse
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/renew", r, &a)
	return a, err
}

// ReleaseLock releases a lock or declines an offer. It may be repeated after an error.
func (c *Client) ReleaseLock(ctx context.Context, r ReleaseLockRequest) (ReleaseLockResponse, error) {
	var a ReleaseLockResponse
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/release", r, &a)
	return a, err
}

// Locks returns the locks of the cluster. Without a quorum, it returns the node's local copy.
func (c *Client) Locks(ctx context.Context) (LockList, error) {
	var list LockList
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/locks", nil, &list)
	return list, err
}

// StopLock begins a planned stop of a lock's holder, and ends its hold. It does not wait, and returns the lock as it was
// before. The error has the kind [NotFound] if there is no holder, and [Conflict] if the epoch has ended.
func (c *Client) StopLock(ctx context.Context, r StopLockRequest) (Lock, error) {
	var l Lock
	if err := CheckLockName(r.Name); err != nil {
		return l, err
	}
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/stop", r, &l)
	return l, err
}

// Clock reads the node's boot clock. If the result does not lie between the caller's own readings before and after the
// call, the two processes are in time namespaces with different offsets.
func (c *Client) Clock(ctx context.Context) (ClockResponse, error) {
	var a ClockResponse
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/clock", nil, &a)
	return a, err
}

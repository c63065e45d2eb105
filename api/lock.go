package api

import (
	"context"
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
	Nonblock  bool          `json:"nonblock,omitempty"` // do not wait for another holder
}

// AcquireLockResponse is the response of POST /v1/locks/acquire.
type AcquireLockResponse struct {
	Status LockStatus `json:"status"`
	Epoch  uint64     `json:"epoch,omitempty"`  // if offered
	Timing LockTiming `json:"timing,omitzero"`  // if offered
	Holder string     `json:"holder,omitempty"` // if busy: the name of the holder's node
}

// LockTiming holds the timing parameters that were committed with a grant. docs/lease.md defines them.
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
	Status LockStatus `json:"status"`
}

// ReleaseLockRequest is the body of POST /v1/locks/release. It asserts that all processes of the epoch have exited.
type ReleaseLockRequest struct {
	Name   string        `json:"name"`
	Client uint64        `json:"client"`
	Epoch  uint64        `json:"epoch"`
	Hold   time.Duration `json:"hold_ns,omitempty"` // the node keeps the lock for this long before it releases it
}

// ReleaseLockResponse is the response of POST /v1/locks/release.
type ReleaseLockResponse struct {
	Released bool `json:"released"` // false if the epoch had already ended
}

// LockList is the response of GET /v1/locks.
type LockList struct {
	Locks []Lock `json:"locks"` // sorted by name
	Stale bool   `json:"stale"` // this is the node's local copy, because it has no quorum
}

// Lock is a lock that has a holder or waiters.
type Lock struct {
	Name    string `json:"name"`
	Holder  string `json:"holder"` // name of the holder's node; empty between two holders
	Epoch   uint64 `json:"epoch"`  // 0 between two holders
	Waiters int    `json:"waiters"`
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
	return a, c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/acquire", r, &a)
}

// RenewLock commits one renewal of a lock's lease. A confirmed lease counts from a time before the call.
func (c *Client) RenewLock(ctx context.Context, r RenewLockRequest) (RenewLockResponse, error) {
	var a RenewLockResponse
	return a, c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/renew", r, &a)
}

// ReleaseLock releases a lock or declines an offer. It may be repeated after an error.
func (c *Client) ReleaseLock(ctx context.Context, r ReleaseLockRequest) (ReleaseLockResponse, error) {
	var a ReleaseLockResponse
	return a, c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/locks/release", r, &a)
}

// Locks returns the locks of the cluster. Without a quorum, it returns the node's local copy.
func (c *Client) Locks(ctx context.Context) (LockList, error) {
	var list LockList
	return list, c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/locks", nil, &list)
}

// Clock reads the node's boot clock. If the result does not lie between the caller's own readings before and after the
// call, the two processes are in time namespaces with different offsets.
func (c *Client) Clock(ctx context.Context) (ClockResponse, error) {
	var a ClockResponse
	return a, c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/clock", nil, &a)
}

package ratelimit

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

var (
	// ErrInvalid is returned for arguments that are outside the bounds of this package.
	ErrInvalid = errors.New("invalid rate limit operation")
	// ErrDiverged is returned if the replica of this node or of the raft leader has received an op of a later version.
	ErrDiverged = errors.New("a node lost its rate limit state because it ran an older version than the cluster; " +
		"upgrade it, move its data directory away and let it rejoin")
	// ErrTooManyOverrides is returned by Set if the limit already has MaxOverrides overrides.
	ErrTooManyOverrides = fmt.Errorf("a limit can have at most %d overrides", MaxOverrides)
)

// renewInterval is the time between renewals of concurrency slots. A slot survives two renewals that fail.
const renewInterval = slotTTL / 4

// Group commits an op, applies it at most once, and returns its result. *cachefsm.Group implements it.
type Group interface {
	Do(ctx context.Context, o []byte) (op.Result, error)
}

// Client submits ops to a raft group and reads the local replica. It is safe for concurrent use.
type Client struct {
	group   Group
	replica *Replica
	log     *slog.Logger

	salt atomic.Pointer[Salt]
	// relaxed holds, for each hash of a key, the serial number of this client's last op that may have unblocked the key.
	// A follower receives the result of an op before it applies the op, and must not refuse from memory in between.
	relaxed [4096]atomic.Uint64

	mu   sync.Mutex
	held map[*Receipt]time.Time // unfinished receipts that hold slots, and when they were issued
}

// NewClient returns a client for the group g, in which r is this node's replica. log may be nil.
func NewClient(g Group, r *Replica, log *slog.Logger) *Client {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Client{group: g, replica: r, log: log, held: map[*Receipt]time.Time{}}
}

// Run renews the concurrency slots of unfinished receipts until ctx is done, and logs once if the replica has diverged.
func (c *Client) Run(ctx context.Context, ready func()) error {
	ready()
	ticker := time.NewTicker(renewInterval)
	defer ticker.Stop()
	logged := false
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
		if err := c.Err(); err != nil && !logged {
			logged = true
			c.log.Error("this node's rate limit state has diverged from the cluster's", "err", err)
		}
		if err := c.renew(ctx); err != nil {
			c.log.Debug("failed to renew concurrency slots", "err", err)
		}
	}
}

// renew extends the slots of the requests that have been in flight for a while. Most requests end before that.
func (c *Client) renew(ctx context.Context) error {
	var receipts []*Receipt
	c.mu.Lock()
	for r, issued := range c.held {
		if time.Since(issued) >= renewInterval/2 {
			receipts = append(receipts, r)
		}
	}
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, slotTTL)
	defer cancel()
	for batch := range slices.Chunk(receipts, maxRenewals/MaxChecks) {
		if _, err := c.do(ctx, encodeRenew(batch)); err != nil {
			return err
		}
	}
	return nil
}

// do submits an op and converts the result codes that all ops share to errors.
func (c *Client) do(ctx context.Context, o []byte) (op.Result, error) {
	r, err := c.group.Do(ctx, o)
	switch {
	case err != nil:
		return r, err
	case r.Code == op.Invalid:
		return r, ErrInvalid
	case r.Code == op.Refused:
		return r, ErrDiverged
	}
	return r, nil
}

// Salt returns the cluster's salt. If this node does not know it, Salt proposes one and waits like Debit.
func (c *Client) Salt(ctx context.Context) (Salt, error) {
	if s, ok := c.KnownSalt(); ok {
		return s, nil
	}
	var proposal Salt
	rand.Read(proposal[:])
	r, err := c.do(ctx, encodeInit(proposal))
	if err != nil {
		return Salt{}, err
	}
	if r.Code != op.OK || len(r.Bytes) != len(proposal) {
		return Salt{}, errors.New("malformed result of a salt proposal")
	}
	c.salt.Store(new(Salt(r.Bytes)))
	return Salt(r.Bytes), nil
}

// KnownSalt returns the cluster's salt if this node knows it. It never waits.
func (c *Client) KnownSalt() (Salt, bool) {
	if s := c.salt.Load(); s != nil {
		return *s, true
	}
	s, ok := c.replica.salt()
	if ok {
		c.salt.Store(new(s))
	}
	return s, ok
}

// Peek evaluates valid checks on the local replica, without a log entry or a debit. A refusal ends on this node's
// monotonic clock, whether or not there is a leader. A decision that is allowed admits nothing.
//
// A key is not reported as over while the replica has yet to apply this client's Finish, Reset, Set or Unset for it.
func (c *Client) Peek(checks []Check) Decision {
	limits, applied := c.replica.peek(checks)
	d := Decision{Allowed: true, Limits: limits}
	for i := range limits {
		st := &limits[i]
		if st.Over && c.relaxedSerial(checks[i].Key).Load() > applied {
			st.Over, st.CostTooHigh, st.RetryAfter = false, false, 0
		}
		d.Allowed = d.Allowed && (!st.Over || checks[i].Shadow)
	}
	return d
}

func (c *Client) relaxedSerial(key Key) *atomic.Uint64 {
	return &c.relaxed[int(binary.LittleEndian.Uint16(key[:]))%len(c.relaxed)]
}

// markRelaxed records that the op with the result r may have unblocked key.
func (c *Client) markRelaxed(key Key, r op.Result) {
	last := c.relaxedSerial(key)
	for old := last.Load(); old < uint64(r.Num) && !last.CompareAndSwap(old, uint64(r.Num)); {
		old = last.Load()
	}
}

// Debit checks and debits all limits in one op, or debits none of them. It waits for a leader until ctx is done, and
// near a limit for the reports of other nodes. After an error the debit may still be applied; a concurrency slot that is
// taken that way expires by itself.
func (c *Client) Debit(ctx context.Context, checks []Check) (Decision, error) {
	if err := validateChecks(checks); err != nil {
		return Decision{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if _, err := c.Salt(ctx); err != nil {
		return Decision{}, err
	}
	for o := encodeDebit(checks); ; {
		r, err := c.do(ctx, o)
		if err != nil {
			return Decision{}, err
		}
		result, ok := decodeDebitResult(r.Bytes, len(checks))
		if !ok {
			return Decision{}, errors.New("malformed result of a rate limit debit")
		}
		c.replica.clock.observe(result.at) // on a follower, the result arrives before the log entry is applied
		if !result.wait {
			return c.issueReceipt(r.Num, checks, &result), nil
		}
		c.awaitAcknowledgements(ctx, checks, uint64(r.Num))
	}
}

// awaitAcknowledgements waits until the replica shows that the debit op with the given serial number could be decided
// now. The wait is short, because the replica may be stalled.
func (c *Client) awaitAcknowledgements(ctx context.Context, checks []Check, serial uint64) {
	ctx, cancel := context.WithTimeout(ctx, debitRetry)
	defer cancel()
	c.replica.await(ctx, func() bool {
		limits, applied := c.replica.peek(checks)
		return applied >= serial && !slices.ContainsFunc(limits, func(st Status) bool { return st.undecided && !st.Over })
	})
}

func (c *Client) issueReceipt(serial int64, checks []Check, result *debitResult) Decision {
	if result.Allowed {
		result.Receipt = newReceipt(serial, checks, result)
		if result.Receipt.HoldsSlots() {
			c.mu.Lock()
			c.held[result.Receipt] = time.Now()
			c.mu.Unlock()
		}
	}
	return result.Decision
}

func validateChecks(checks []Check) error {
	if len(checks) == 0 || len(checks) > MaxChecks {
		return fmt.Errorf("a decision needs 1 to %d limits, got %d", MaxChecks, len(checks))
	}
	for i := range checks {
		c := &checks[i]
		switch {
		case slices.ContainsFunc(checks[:i], func(earlier Check) bool { return earlier.Limit == c.Limit }):
			return fmt.Errorf("limit %s is named twice", c.Limit)
		case c.Cost < 1:
			return fmt.Errorf("the cost must be at least 1, got %d", c.Cost)
		case c.MaxKeys < 1 || c.MaxKeys > MaxKeys:
			return fmt.Errorf("max-keys must be between 1 and %d, got %d", MaxKeys, c.MaxKeys)
		case c.Now.UnixMilli() < 0 || c.Now.UnixMilli() > maxWallMillis:
			return fmt.Errorf("the wall clock is out of range: %v", c.Now)
		}
		if err := errors.Join(validateName(c.Limit), ValidateRates(c.Rates)); err != nil {
			return err
		}
	}
	return nil
}

func validateName(limit string) error {
	if limit == "" || len(limit) > MaxName {
		return fmt.Errorf("the name of a limit must be 1 to %d bytes long, got %d", MaxName, len(limit))
	}
	return nil
}

// Finish ends an admitted request. It frees the request's concurrency slots, and refunds the cost of check i if bit i
// of refund is set. It submits no op if there is nothing to do, or if r is nil.
//
// Only the first call for a receipt has an effect, even if it fails: repeating a refund whose outcome is unknown could
// return the cost twice. Slots that could not be freed expire.
func (c *Client) Finish(ctx context.Context, r *Receipt, refund uint) error {
	if r == nil || r.finished.Swap(true) {
		return nil
	}
	if r.HoldsSlots() {
		c.mu.Lock()
		delete(c.held, r)
		c.mu.Unlock()
	}
	o := encodeFinish(r, refund)
	if o == nil {
		return nil
	}
	result, err := c.do(ctx, o)
	if err != nil {
		return err
	}
	for i := range r.debits {
		if d := &r.debits[i]; d.slot != 0 || refund&(1<<i) != 0 {
			c.markRelaxed(d.key, result)
		}
	}
	return nil
}

// Reset forgets the counts and concurrency slots of a key, and reports whether it had any. It keeps an override.
func (c *Client) Reset(ctx context.Context, limit string, key Key) (found bool, err error) {
	code, err := c.changeKey(ctx, kindReset, limit, key, nil)
	return err == nil && code == op.OK, err
}

// Set overrides rates of a limit for one key, as WithOverride describes, and replaces any earlier override. The key
// keeps its counts. While it has an override, it is never evicted and does not count against Check.MaxKeys.
func (c *Client) Set(ctx context.Context, limit string, key Key, rates []Rate) error {
	if err := ValidateRates(rates); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	code, err := c.changeKey(ctx, kindSet, limit, key, appendRates(nil, rates))
	if err == nil && code == op.Full {
		return ErrTooManyOverrides
	}
	return err
}

// Unset removes the override of a key, and reports whether it had one.
func (c *Client) Unset(ctx context.Context, limit string, key Key) (found bool, err error) {
	code, err := c.changeKey(ctx, kindUnset, limit, key, nil)
	return err == nil && code == op.OK, err
}

// changeKey submits an op that consists of a limit, a key and the encoded arguments args.
func (c *Client) changeKey(ctx context.Context, kind byte, limit string, key Key, args []byte) (op.Code, error) {
	if err := validateName(limit); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if _, err := c.Salt(ctx); err != nil {
		return 0, err
	}
	r, err := c.do(ctx, append(appendTarget(appendHeader(nil, kind), limit, key), args...))
	if err != nil {
		return 0, err
	}
	c.markRelaxed(key, r)
	return r.Code, nil
}

// Stats describes the table of a limit in the local replica.
func (c *Client) Stats(limit string) Stats { return c.replica.stats(limit) }

// Err returns ErrDiverged if the local replica has discarded its state, and nil otherwise.
func (c *Client) Err() error {
	if c.replica.diverged() {
		return ErrDiverged
	}
	return nil
}

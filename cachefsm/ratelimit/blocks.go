package ratelimit

import (
	"context"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// A block refuses every request of a key. It is an entry of the key that expires with the block.

// Indefinitely is the duration of a block that lasts until Client.Unblock.
const Indefinitely = never

const (
	indefiniteRetryAfter = time.Hour
	blockPollInterval    = 250 * time.Millisecond // of a request that waits
)

// blockedFor returns how much longer the key is blocked, and whether it has a block that was set by hand.
func (k *account) blockedFor() (left time.Duration, manual bool) {
	for _, e := range k.entries {
		kind := e.series.kind()
		switch {
		case kind == manualBlockKind && e.expires == never:
			return Indefinitely, true
		case kind == manualBlockKind, kind == blockKind:
			left = max(left, e.expires-k.at)
			manual = manual || kind == manualBlockKind
		}
	}
	return left, manual
}

// startsBlock reports whether a request with this status starts a block of the given duration, which may be 0. A key that
// is blocked already keeps the end of its block.
func (st *Status) startsBlock(block time.Duration) bool {
	return block > 0 && st.Over && st.exceeded && !st.CostTooHigh && st.BlockedFor == 0
}

// firstNewBlock returns the index of the first check whose status starts a block, or -1.
func firstNewBlock(checks []Check, limits []Status) int {
	for i := range checks {
		if limits[i].startsBlock(checks[i].Block) {
			return i
		}
	}
	return -1
}

// StartsBlock reports whether the request for which Peek or Confirm returned d must be debited although it is over a limit,
// because only a debit starts a block. It is false without a leader.
func (c *Client) StartsBlock(checks []Check, d Decision) bool {
	if firstNewBlock(checks, d.Limits) < 0 {
		return false
	}
	group, replicated := c.group.(ReplicatedGroup)
	return !replicated || group.Leader() != ""
}

// noticeBlock reports whether the replica shows that a key of a waiting request is blocked, and then sets r.blocked.
func (r *request) noticeBlock() bool {
	d := r.Peek(r.remaining())
	for i, st := range d.Limits {
		if st.Over && st.BlockedFor > 0 && !r.checks[i].Shadow {
			r.blocked = &d
		}
	}
	return r.blocked != nil
}

// Block blocks the key of check by hand, for a duration of up to MaxPeriod or Indefinitely. It replaces an earlier block that
// was set by hand. The key is not evicted meanwhile.
func (c *Client) Block(ctx context.Context, check Check, duration time.Duration) error {
	o := appendCheck(appendHeader(nil, kindBlock), &check)
	return c.changeKey(ctx, check.Key, appendInt(o, duration))
}

// Unblock ends both kinds of block of the key of check, and keeps its counts.
func (c *Client) Unblock(ctx context.Context, check Check) error { return c.Block(ctx, check, 0) }

func (s *state) block(d *decoder, serial uint64) op.Code {
	var c debitItem
	d.check(&c)
	duration := d.duration()
	if !d.done() || (duration > MaxPeriod && duration != Indefinitely) {
		return op.Invalid
	}

	k := s.account(nil, s.openTable(string(c.limit)), c.key, c.rates, c.plans, s.at, c.cal)
	k.entries = k.withoutKind(manualBlockKind)
	switch duration {
	case 0:
		k.entries = k.withoutKind(blockKind)
	case Indefinitely:
		k.entries = append(k.entries, entry{series: series(manualBlockKind), expires: never})
	default:
		k.entries = append(k.entries, entry{series: series(manualBlockKind), expires: s.at + duration})
	}
	s.save(&k, &c, serial, 0)
	return op.OK
}

// isProtected reports whether the key has a grant or a block that was set by hand, and so must not be evicted.
func (es entries) isProtected(cal calendar) bool {
	return es.findKind(manualBlockKind) >= 0 || es.granted(Day, cal) > 0 || es.granted(Month, cal) > 0
}

func (es entries) withoutKind(k Kind) entries {
	return slices.DeleteFunc(es, func(e entry) bool { return e.series.kind() == k })
}

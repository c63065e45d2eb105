package ratelimit

import (
	"context"
	"math/bits"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// Period is one day or month in the time zone of a limit.
type Period struct {
	Kind       Kind
	Start, End time.Time
}

// PeriodAt returns the day or month that contains t, in t's location.
func PeriodAt(quota Kind, t time.Time) Period {
	year, month, day := t.Date()
	if quota == Month {
		day = 1
	}
	start := startOfDay(year, month, day, t.Location())
	end := calendarAt(t).end(quota)
	return Period{Kind: quota, Start: time.Unix(start, 0).In(t.Location()), End: time.Unix(end, 0).In(t.Location())}
}

// Previous returns the period before p.
func (p Period) Previous() Period { return PeriodAt(p.Kind, p.Start.Add(-time.Second)) }

// matches reports whether the calendar series s is p, possibly in another time zone.
func (p Period) matches(s series) bool {
	return s.kind() == p.Kind && p.End.Sub(time.Unix(s.param(), 0)).Abs() < quotaGrace(p.Kind)
}

// usedIn returns what the key at pos, which may be negative, has counted in p.
func (t *table) usedIn(pos int, p Period) (used int64) {
	var buf [2 * (windowBuckets + 2)]entry
	for _, e := range t.load(buf[:0], pos, 0) {
		if s, ok := e.countedPeriod(); ok && p.matches(s) {
			used += e.value
		}
	}
	return used
}

// Used returns what a key has used in the current or previous period p, in the local replica.
func (c *Client) Used(limit string, key Key, p Period) (used int64) {
	c.replica.readTable(limit, func(t *table) { used = t.usedIn(t.find(key), p) })
	return used
}

// KeyUsage is what one key has used in a period.
type KeyUsage struct {
	Key  Key
	Used int64
}

// Usage returns a page of the keys that have used something in p, in the local replica. The page may be empty. cursor is 0 for the
// first page, and otherwise the next of the previous one; next is 0 after the last. The pages list each key that exists
// throughout exactly once, even from different replicas.
func (c *Client) Usage(limit string, p Period, cursor uint64) (page []KeyUsage, next uint64) {
	c.replica.readTable(limit, func(t *table) {
		next = t.scan(cursor, func(key Key, pos int) {
			if used := t.usedIn(pos, p); used > 0 {
				page = append(page, KeyUsage{key, used})
			}
		})
	})
	return page, next
}

// slotsPerPage bounds how long a scan locks the replica. At most half of the slots of an index have a key.
const slotsPerPage = 4096

// scan calls visit for each key of the page that starts at cursor. It returns the cursor of the next page, or 0.
//
// The pages divide the keys by their hash with its bits reversed, as Redis's SCAN does. In that order, the keys that share a
// home slot are adjacent in an index of any size, so neither moving records nor resizing the index affects it.
func (t *table) scan(cursor uint64, visit func(key Key, pos int)) (next uint64) {
	mask := len(t.index) - 1
	next = cursor
	for range slotsPerPage {
		home := int(bits.Reverse64(next)) & mask
		for i := home; t.index[i] != 0; i = (i + 1) & mask {
			pos := int(t.index[i] - 1)
			key := t.record(pos).key
			listedBefore := bits.Reverse64(hash(key)) < cursor // the index has shrunk since the previous page
			if t.home(key) == home && !listedBefore {
				visit(key, pos)
			}
		}

		next = (next | ^bits.Reverse64(uint64(mask))) + 1
		if next == 0 {
			break
		}
	}
	return next
}

// Losses reports whether counts of the period p were dropped by an eviction, and by a reset.
func (c *Client) Losses(limit string, p Period) (evicted, reset bool) {
	c.replica.readTable(limit, func(t *table) {
		evicted = slices.ContainsFunc(t.evictedIn, p.matches)
		reset = slices.ContainsFunc(t.resetIn, p.matches)
	})
	return evicted, reset
}

// Sync waits until the local replica has applied every op that was acknowledged on any node, or until ctx is done. It writes
// nothing to the log.
func (c *Client) Sync(ctx context.Context) error {
	group, replicated := c.group.(ReplicatedGroup)
	if !replicated {
		return nil
	}

	leader, err := group.Read(ctx, appendHeader(nil, kindSerial), true)
	if err != nil {
		return err
	}
	for c.replica.serial() < uint64(leader.Num) {
		if !clock.Sleep(ctx, 5*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

package ratelimit

import (
	"slices"
	"sync/atomic"
	"time"
)

// Receipt identifies what one admitted request was debited, so that Client.Finish can return it.
type Receipt struct {
	debits   []receiptItem // one for each check
	issued   time.Time
	finished atomic.Bool
}

type receiptItem struct {
	Check
	slot  int64  // ID of the concurrency slot or ticket, or 0
	token []byte // identifies the debited entries; empty if the limit was not debited
}

// newReceipt returns the receipt for the result of a debit op. slot is the ID of the slots that it took, or 0.
func newReceipt(slot int64, checks []Check, result *debitResult) *Receipt {
	r := &Receipt{debits: make([]receiptItem, len(checks)), issued: time.Now()}
	for i := range checks {
		item := &r.debits[i]
		*item = receiptItem{Check: checks[i], token: result.tokens[i]}
		if len(item.token) > 0 && slices.ContainsFunc(result.Limits[i].Rates, func(r RateStatus) bool { return r.Kind == Concurrency }) {
			item.slot = slot
		}
	}
	return r
}

// merge returns a copy of r in which the items of later replace those at the given indexes.
func (r *Receipt) merge(later *Receipt, indexes []int) *Receipt {
	merged := &Receipt{debits: slices.Clone(r.debits), issued: r.issued}
	for j, i := range indexes {
		item := later.debits[j]
		item.Now = item.Now.Add(r.issued.Sub(later.issued)) // encodeFinish adds the time since issued
		merged.debits[i] = item
	}
	return merged
}

// HoldsSlots reports whether the request took a concurrency slot. If so, the caller must call Client.Finish. r may be
// nil.
func (r *Receipt) HoldsSlots() bool {
	return r != nil && slices.ContainsFunc(r.debits, func(item receiptItem) bool { return item.slot != 0 })
}

// encodeFinish returns the op for Client.Finish, or nil if there is nothing to do.
func encodeFinish(r *Receipt, costs []int64) []byte {
	var body []byte
	count := 0
	for i, item := range r.debits {
		cost := item.Cost
		if costs != nil {
			cost = costs[i]
		}
		if len(item.token) > 0 && (item.slot != 0 || cost != item.Cost) {
			item.Now = item.Now.Add(time.Since(r.issued))
			body = appendCheck(body, &item.Check)
			body = appendReceipt(body, item.slot, item.token)
			body = appendInt(body, cost)
			count++
		}
	}

	if count == 0 {
		return nil
	}
	b := appendHeader(nil, kindFinish)
	b = appendInt(b, count)
	return append(b, body...)
}

// encodeRenew returns the op that renews the slots of receipts, each of which must hold at least one.
func encodeRenew(receipts []*Receipt) []byte {
	var body []byte
	count := 0
	for _, r := range receipts {
		for _, item := range r.debits {
			if item.slot != 0 {
				body = appendTarget(body, item.Limit, item.Key)
				body = appendInt(body, item.slot)
				count++
			}
		}
	}
	b := appendHeader(nil, kindRenew)
	b = appendInt(b, count)
	return append(b, body...)
}

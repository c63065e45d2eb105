package ratelimit

import (
	"slices"
	"sync/atomic"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Receipt identifies what one admitted request was debited, so that Client.Finish can return it.
type Receipt struct {
	debits   []receiptItem // one for each check
	finished atomic.Bool
}

type receiptItem struct {
	limit string
	key   Key
	cost  int64
	slot  int64  // ID of the concurrency slot, or 0
	token []byte // identifies the debited entries; empty if the limit was not debited
}

// newReceipt returns the receipt for an allowed debit op with the given serial number.
func newReceipt(serial int64, checks []Check, result *debitResult) *Receipt {
	r := &Receipt{debits: make([]receiptItem, len(checks))}
	for i := range checks {
		d := &r.debits[i]
		// Only a limit without counted rates admits a cost above MaxCount, and it has nothing to refund.
		*d = receiptItem{limit: checks[i].Limit, key: checks[i].Key, cost: min(checks[i].Cost, MaxCount), token: result.tokens[i]}
		if len(d.token) > 0 && slices.ContainsFunc(result.Limits[i].Rates, func(r RateStatus) bool { return r.Kind == Concurrency }) {
			d.slot = serial
		}
	}
	return r
}

// HoldsSlots reports whether the request took a concurrency slot. If so, the caller must call Client.Finish. r may be
// nil.
func (r *Receipt) HoldsSlots() bool {
	return r != nil && slices.ContainsFunc(r.debits, func(d receiptItem) bool { return d.slot != 0 })
}

// encodeFinish returns the op for Client.Finish, or nil if there is nothing to do.
func encodeFinish(r *Receipt, refund uint) []byte {
	var body []byte
	count := 0
	for i, d := range r.debits {
		if refund&(1<<i) == 0 {
			d.cost = 0
		}
		if len(d.token) > 0 && (d.slot != 0 || d.cost != 0) {
			body = op.AppendBytes(appendInt(appendInt(appendTarget(body, d.limit, d.key), d.slot), d.cost), d.token)
			count++
		}
	}
	if count == 0 {
		return nil
	}
	return append(appendInt(appendHeader(nil, kindFinish), count), body...)
}

// encodeRenew returns the op that renews the slots of receipts, each of which must hold at least one.
func encodeRenew(receipts []*Receipt) []byte {
	var body []byte
	count := 0
	for _, r := range receipts {
		for _, d := range r.debits {
			if d.slot != 0 {
				body = appendInt(appendTarget(body, d.limit, d.key), d.slot)
				count++
			}
		}
	}
	return append(appendInt(appendHeader(nil, kindRenew), count), body...)
}

package ratelimit

import (
	"context"
	"slices"
	"time"
)

// Grant is a number of prefetched tokens. Each admits one request with the checks of the Prefetch call, until
// TokenLifetime after that call began. The caller counts the tokens and enforces the deadline. A Grant is immutable.
type Grant struct {
	Tokens int64

	serial uint64
	debits []receiptItem // for one token
	limits []Status      // before the tokens were taken
}

// Covers reports whether the tokens are for these limits, keys and costs.
func (g *Grant) Covers(checks []Check) bool {
	return slices.EqualFunc(g.debits, checks, func(d receiptItem, c Check) bool {
		return d.key == c.Key && d.limit == c.Limit && d.cost == c.Cost
	})
}

// Decision returns the decision for the request that spends the nth token, counted from 1, when the grant has the given
// age. Its remainders leave out what other nodes have admitted since the grant.
func (g *Grant) Decision(n int64, age time.Duration) Decision {
	d := Decision{Allowed: true, Limits: slices.Clone(g.limits), Receipt: &Receipt{debits: g.debits}}
	for i := range d.Limits {
		rates := slices.Clone(d.Limits[i].Rates)
		for j := range rates {
			rates[j].Remaining -= n * g.debits[i].cost
			rates[j].Reset = max(rates[j].Reset-age, 0)
		}
		d.Limits[i].Rates = rates
	}
	return d
}

// CanPrefetch reports whether the local replica shows rates and remainders for which Prefetch would get tokens.
func (c *Client) CanPrefetch(checks []Check) bool {
	limits, _ := c.replica.peek(checks)
	for i, st := range limits {
		if grantable(st.Rates, checks[i].Cost) == 0 {
			return false
		}
	}
	return true
}

// Prefetch is like Debit, but also takes up to want tokens for further requests with the same checks. The Grant is nil
// if there are none. want must be between 1 and MaxTokens.
func (c *Client) Prefetch(ctx context.Context, checks []Check, want int64) (Decision, *Grant, error) {
	if want < 1 || want > MaxTokens {
		return Decision{}, nil, ErrInvalid
	}
	return c.debit(ctx, checks, want)
}

// newGrant returns the grant in the result of the prefetch op with the given serial number, or nil.
func newGrant(serial int64, checks []Check, result *debitResult) *Grant {
	if result.granted == 0 {
		return nil
	}
	g := &Grant{Tokens: result.granted, serial: uint64(serial), limits: result.Limits}
	for i, c := range checks {
		g.debits = append(g.debits, receiptItem{limit: c.Limit, key: c.Key, cost: c.Cost, token: result.grantTokens[i]})
	}
	return g
}

// Unused is the part of a grant that was not spent and never will be.
type Unused struct {
	Grant  *Grant
	Tokens int64
}

// Return frees unused tokens and closes their grants. It has no effect on a grant that is already closed, or whose
// lifetime ended more than a second ago; those tokens stay counted.
func (c *Client) Return(ctx context.Context, unused []Unused) error {
	for chunk := range slices.Chunk(unused, maxReturns) {
		result, err := c.do(ctx, encodeReturn(chunk))
		if err != nil {
			return err
		}
		for _, u := range chunk {
			for _, d := range u.Grant.debits {
				c.markRelaxed(d.key, result)
			}
		}
	}
	return nil
}

func encodeReturn(unused []Unused) []byte {
	b := appendInt(appendHeader(nil, kindReturn), len(unused))
	for _, u := range unused {
		b = appendInt(appendInt(b, int64(u.Grant.serial)), u.Tokens)
	}
	return b
}

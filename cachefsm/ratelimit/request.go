package ratelimit

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// cancelDelay is how long a reservation or a waiting request still waits for an op after its context has ended, so that it can
// usually report that nothing remains counted. After that, the op continues in the background; see returnPool.
const cancelDelay = 400 * time.Millisecond

// Terms are the options of Client.Debit. The zero value is valid for checks without a Wait.
type Terms struct {
	// Instant means that the caller will not finish the request. It needs a free concurrency slot, but does not hold it.
	Instant bool
	// If TTL is positive, an admission creates a reservation, which replaces the receipt. It holds the concurrency slots
	// and can be settled for that long.
	TTL time.Duration

	// Clock decides whether a booking is still valid. It is required if a check has a Wait.
	Clock clock.Clock
	// BeginWait, if set, is called before the request first waits. Debit calls its result before it returns.
	BeginWait func() (end func())
	// Submit, if set, must call submit, which waits for the result of one op. It can bound that time.
	Submit func(ctx context.Context, submit func(context.Context) error) error
	// OnBlock, if set, is called when the request has started a block in a limit.
	OnBlock func(limit string)
	// Confirmation is what remains of the request's budget after a call of Client.Confirm.
	Confirmation Confirmation
}

// request is one call of Client.Debit.
type request struct {
	*Client
	Terms
	checks  []Check
	start   time.Time
	mayWait bool
	op      debitTerms
	place   *Receipt      // holds the tickets of a queued request
	blocked *Decision     // set if a key was blocked while the request waited
	endWait func()        // nil until the request has waited
	waited  time.Duration // from the start to the end of the last sleep

	notBefore time.Time // of the next attempt, after a booking that was too short
}

// Debit checks and debits all limits in one op, or debits none of them. It waits for a leader until ctx is done, near a
// limit for the reports of other nodes, and for up to the Wait of its checks until the request fits. After an error other
// than ErrInterrupted the debit may still be applied.
//
// If ctx ends while Run is running, a debit whose result arrives within 5 s is returned in the background: its concurrency
// slots, and also its cost if it is a reservation or may wait. Any other slot that is taken by a failed call expires by itself.
func (c *Client) Debit(ctx context.Context, checks []Check, terms Terms) (Decision, error) {
	if err := validateChecks(checks); err != nil {
		return Decision{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	r := request{Client: c, Terms: terms, checks: checks, start: time.Now()}
	r.op = debitTerms{instant: terms.Instant, ttl: terms.TTL}
	r.mayWait = slices.ContainsFunc(checks, func(c Check) bool { return c.Wait > 0 })
	if r.mayWait {
		// Anticipate slow commits, because a request that books again loses its place.
		r.op.grace = baseGrace(checks)
		commits := min(len(checks), 2)
		r.fitGrace(time.Duration(c.lastCommit.Load() * int64(commits)))
	}

	d, err := r.run(ctx)
	if r.place != nil {
		_ = r.release(ctx, unused{receipt: r.place}) // otherwise the tickets expire
	}
	if r.endWait != nil {
		r.endWait()
		d.Waited = r.waited
	}
	d.confirmation = r.Confirmation
	return d, err
}

func (r *request) run(ctx context.Context) (Decision, error) {
	for checks := r.checks; ; checks = r.remaining() {
		var sent clock.Reading
		if r.mayWait {
			sent = r.Clock.Now()
		}
		began := time.Now()
		result, serial, err := r.debit(ctx, checks)
		if err != nil {
			return Decision{}, err
		}
		if r.mayWait {
			r.lastCommit.Store(int64(min(time.Since(began), bookingGrace)))
		}

		switch result.outcome {
		case outcomeRefused:
			if r.place != nil { // its wait for a slot is over
				return result.Decision, nil
			}
			// The op may have overtaken a release.
			if d := r.Confirm(ctx, checks, result.Decision, &r.Confirmation); !d.Allowed {
				return d, nil
			}
		case outcomeFenced:
			r.awaitAcknowledgements(ctx, checks, serial)
		case outcomeQueued:
			r.op.ticket = cmp.Or(r.op.ticket, serial)
			r.place = r.replaceReceipt(r.op.ticket, checks, &result)
			r.awaitSlot(ctx, checks, &result, serial)
		case outcomeLater:
			r.sleep(ctx, result.delay, nil)
		case outcomeAllowed:
			result.Receipt = r.replaceReceipt(r.op.slot(serial), checks, &result)
			result.Reservation = r.op.id
			r.place = nil
			r.op.ticket = 0

			// A debit that is abandoned, or whose booking was missed, is returned before the request ends or is repeated.
			admitted := !r.returnsUnused() || ctx.Err() == nil
			if admitted && result.delay > 0 {
				admitted, err = r.useBooking(ctx, sent, &result)
			}
			if admitted {
				return result.Decision, nil
			}
			if err := r.release(ctx, r.unusedDebit(result.Receipt)); err != nil {
				return Decision{}, fmt.Errorf("return an unused booking: %w", err)
			}
			if err != nil || !result.Allowed {
				return Decision{Limits: result.Limits}, err
			}
			if pause := time.Until(r.notBefore); pause > 0 {
				r.sleep(ctx, pause, nil)
			}
		}

		if r.blocked != nil {
			return *r.blocked, nil
		}
		if ctx.Err() != nil {
			return Decision{}, fmt.Errorf("%w: %w", ErrInterrupted, context.Cause(ctx))
		}
	}
}

// remaining returns the checks for another attempt.
func (r *request) remaining() []Check {
	checks := slices.Clone(r.checks)
	elapsed := time.Since(r.start)
	for i := range checks {
		checks[i].Now = checks[i].Now.Add(elapsed)
		checks[i].Wait = max(checks[i].Wait-elapsed, 0)
	}
	return checks
}

// returnsUnused reports whether the request returns its debit if its context ends before it is admitted.
func (r *request) returnsUnused() bool { return r.mayWait || r.TTL > 0 || r.op.completes }

// submit calls f, which submits one op.
func (r *request) submit(ctx context.Context, f func(context.Context) error) error {
	if r.returnsUnused() {
		delayed, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.AfterFunc(cancelDelay, cancel) })()
		ctx = delayed
	}
	if r.Submit == nil {
		return f(ctx)
	}
	return r.Submit(ctx, f)
}

// debit submits one debit op, and returns its result and its serial number.
func (r *request) debit(ctx context.Context, checks []Check) (result debitResult, serial int64, err error) {
	if r.TTL > 0 && !r.op.completes {
		rand.Read(r.op.id[:])
	}

	var sent struct { // one variable, because each that the closure sets is an allocation
		reply  op.Result
		resume op.Resume
	}
	c := r.Client
	o := encodeDebit(checks, r.op)
	err = r.submit(ctx, func(ctx context.Context) (err error) {
		sent.reply, sent.resume, err = c.doResumable(ctx, o)
		return err
	})
	if sent.resume != nil {
		r.abandon(ctx, checks, sent.resume)
	}
	if err != nil {
		return result, 0, err
	}

	result, err = parseDebitReply(sent.reply, len(checks))
	if err != nil {
		return result, 0, err
	}

	c.replica.clock.observe(result.at) // on a follower, the result arrives before the log entry is applied
	for i := range checks {
		if result.Limits[i].startedBlock && r.OnBlock != nil {
			r.OnBlock(checks[i].Limit)
		}
	}
	return result, sent.reply.Num, nil
}

// parseDebitReply decodes the reply to a debit op with n checks.
func parseDebitReply(reply op.Result, n int) (debitResult, error) {
	switch reply.Code {
	case op.Invalid:
		return debitResult{}, ErrInvalid
	case op.Full:
		return debitResult{}, fmt.Errorf("limit %s: %w", reply.Bytes, ErrTooManyReservations)
	}

	result, ok := decodeDebitResult(reply.Bytes, n)
	if !ok {
		return result, errors.New("malformed result of a rate limit debit")
	}
	return result, nil
}

// slot returns the ID of the slots in the receipt of an allowed op with the given serial number, or 0 if the receipt holds none.
func (t *debitTerms) slot(serial int64) int64 {
	if t.instant || t.ttl > 0 {
		return 0
	}
	return cmp.Or(t.ticket, serial)
}

// replaceReceipt returns the receipt for a result, and renews its slots instead of the request's tickets.
func (r *request) replaceReceipt(slot int64, checks []Check, result *debitResult) *Receipt {
	r.stopRenewing(r.place)
	receipt := newReceipt(slot, checks, result)
	r.startRenewing(receipt)
	return receipt
}

// sleep waits for the time d, and returns true. It returns false earlier if ctx is done, wake receives a value or a key
// is blocked.
func (r *request) sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	if r.endWait == nil {
		r.endWait = func() {}
		if r.BeginWait != nil {
			r.endWait = r.BeginWait()
		}
	}

	timer := time.NewTimer(d)
	defer timer.Stop()
	defer func() { r.waited = time.Since(r.start) }()
	poll := time.NewTicker(blockPollInterval)
	defer poll.Stop()

	for {
		select {
		case <-timer.C:
			return ctx.Err() == nil && !r.noticeBlock()
		case <-poll.C:
			if r.noticeBlock() {
				return false
			}
		case <-wake:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// awaitSlot waits until the replica shows that a queued request can have the slots for which it has tickets, or until the
// wait for one of them ends. result and serial are those of the op that queued it.
func (r *request) awaitSlot(ctx context.Context, checks []Check, result *debitResult, serial int64) {
	wait := MaxWait
	for i := range checks {
		if result.Limits[i].full && !checks[i].Shadow {
			wait = min(wait, r.checks[i].Wait)
		}
	}

	served, stop := r.replica.watchTicket(r.op.ticket)
	defer stop()
	for ctx.Err() == nil && r.blocked == nil {
		limits, applied := r.replica.peek(checks, r.op.ticket)
		free := applied >= uint64(serial)
		for i := range limits {
			queued := len(result.tokens[i]) > 0
			free = free && !(queued && limits[i].full)
		}
		if free || r.sleep(ctx, wait-time.Since(r.start), served) {
			return
		}
	}
}

// awaitAcknowledgements waits until the replica shows that the debit op with the given serial number could be decided
// now. The wait is short, because the replica may be stalled.
func (r *request) awaitAcknowledgements(ctx context.Context, checks []Check, serial int64) {
	ctx, cancel := context.WithTimeout(ctx, debitRetry)
	defer cancel()
	replica := r.replica
	mayWait := r.mayWait
	replica.await(ctx, func() bool {
		limits, applied := replica.peek(checks, 0)
		needsReports := func(st Status) bool { return (st.undecided && !st.Over) || (st.Over && mayWait) }
		return applied >= uint64(serial) && !slices.ContainsFunc(limits, needsReports)
	})
}

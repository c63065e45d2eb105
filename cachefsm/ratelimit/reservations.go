package ratelimit

import (
	"maps"
	"math"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// A settled reservation is remembered for settledFor, so that a repeated settlement gets the same result. While there are
// more than maxSettled of them, that time is minSettledFor. These constants determine the replicated state.
const (
	settledFor, minSettledFor = 10 * time.Minute, 30 * time.Second
	maxSettled                = 100_000
)

// ReservationID names a reservation. The proposer chooses it at random.
type ReservationID [16]byte

// reservation is a replicated receipt, which any node can finish.
type reservation struct {
	created  time.Duration // or, once it is settled, the time of that op
	expires  time.Duration // 0 once it is settled
	cost     int64         // of the settlement
	receipts []byte        // one for each debited limit; never modified
}

func (r *reservation) isSettled() bool { return r.expires == 0 }

func (r *reservation) decode() (receipts []debited, ok bool) {
	d := newDecoder(r.receipts)
	for d.Len() > 0 && len(receipts) < MaxChecks {
		receipts = append(receipts, d.receipt())
	}
	return receipts, d.done()
}

// reservations holds the open and the recently settled reservations of all limits.
type reservations struct {
	byID        map[ReservationID]reservation
	open        int
	openByLimit map[string]int // has no zeros
}

func (rs *reservations) has(id ReservationID) bool {
	_, ok := rs.byID[id]
	return ok
}

func (rs *reservations) add(id ReservationID, r reservation) {
	if rs.byID == nil {
		rs.byID = map[ReservationID]reservation{}
		rs.openByLimit = map[string]int{}
	}
	rs.byID[id] = r
	if !r.isSettled() {
		rs.countOpen(r, 1)
	}
}

// countOpen adds delta to the number of open reservations, in total and in each limit of r.
func (rs *reservations) countOpen(r reservation, delta int) {
	rs.open += delta

	receipts, _ := r.decode() // validated when r was created or restored
	for i := range receipts {
		limit := string(receipts[i].limit)
		rs.openByLimit[limit] += delta
		if rs.openByLimit[limit] == 0 {
			delete(rs.openByLimit, limit)
		}
	}
}

// isFull reports whether a limit has MaxReservations open.
func (rs *reservations) isFull(limit []byte) bool {
	return rs.openByLimit[string(limit)] >= MaxReservations
}

// sweep forgets the reservations that have expired. Their cost stays counted, and their slots expire by themselves.
func (rs *reservations) sweep(at time.Duration) {
	keep := settledFor
	if len(rs.byID)-rs.open > maxSettled {
		keep = minSettledFor
	}
	maps.DeleteFunc(rs.byID, func(_ ReservationID, r reservation) bool {
		if r.isSettled() {
			return r.created+keep <= at
		}
		if r.expires <= at {
			rs.countOpen(r, -1)
		}
		return r.expires <= at
	})
}

// settle finishes a reservation with its real cost. The first settlement returns the keys of the reservation in Bytes.
// A later one returns op.Exists.
func (s *state) settle(d *decoder, serial uint64) (result op.Result) {
	id := ReservationID(d.key())
	cost := d.int(0, math.MaxInt64)
	r, found := s.reservations.byID[id]
	switch {
	case !d.done():
		return op.Result{Code: op.Invalid}
	case found && r.isSettled():
		return op.Result{Code: op.Exists, Bytes: appendInt(nil, r.cost)}
	case r.expires <= s.at:
		return op.Result{Code: op.NotFound}
	}

	receipts, _ := r.decode()
	for i := range receipts {
		f := &receipts[i]
		f.cal = f.cal.after(s.at - r.created)
		s.finishLimit(f, cost, serial)
		result.Bytes = op.AppendBytes(result.Bytes, f.key[:])
	}

	// Dropping the receipts ensures that a repeated settlement cannot refund twice.
	s.reservations.byID[id] = reservation{created: s.at, cost: cost}
	s.reservations.countOpen(r, -1)
	return result
}

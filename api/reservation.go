package api

import "context"

// Reservation is the result of [Client.Reserve]. If Allowed is true, the estimated cost has been charged, and a
// concurrency slot is held until the reservation is settled or expires. It is not safe for concurrent use.
type Reservation struct {
	LimitDecision
	settle  func(ctx context.Context, id string, cost int64) (Settlement, error)
	cost    int64 // with which Close settles
	settled bool
}

// NewReservation calls reserve, which must reserve cost, and returns its decision as a Reservation that uses settle.
// It exists for implementations of Reserve, such as that of an embedded node.
func NewReservation(
	cost *int64, reserve func() (LimitDecision, error), settle func(context.Context, string, int64) (Settlement, error),
) (*Reservation, error) {
	if cost == nil {
		return nil, &Error{BadRequest, "a reservation requires a cost"}
	}
	d, err := reserve()
	if err != nil {
		return nil, err
	}
	return &Reservation{LimitDecision: d, settle: settle, cost: *cost}, nil
}

// Settle replaces the estimate with the real cost, as [Client.Settle] does.
func (r *Reservation) Settle(ctx context.Context, cost int64) error {
	if cost >= 0 {
		r.cost = cost
	}
	_, err := r.settle(ctx, r.ID, cost)
	r.settled = r.settled || err == nil
	return err
}

// Cancel returns the whole cost.
func (r *Reservation) Cancel(ctx context.Context) error { return r.Settle(ctx, 0) }

// Close frees the concurrency slot, and is meant to be deferred. It settles with the estimate, or repeats a Settle that
// failed. It does nothing if the reservation was refused or has been settled.
func (r *Reservation) Close() error {
	if r.settled || !r.Allowed {
		return nil
	}
	return r.Settle(context.Background(), r.cost)
}

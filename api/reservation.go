package api

import (
	"context"
	"errors"
)

// Reservation is the result of [Client.Reserve]. If Allowed is true, the estimated cost has been charged, and a
// concurrency slot is held until the reservation is settled or expires. It is not safe for concurrent use.
type Reservation struct {
	LimitDecision
	settle  func(ctx context.Context, id string, r SettleRequest) (Settlement, error)
	request SettleRequest // with which Close settles
	settled bool
}

// NewReservation calls reserve, and returns its decision as a Reservation that uses settle.
// It exists for implementations of Reserve, such as that of an embedded node.
//
// Unstable: see the package documentation.
func NewReservation(
	reserve func() (LimitDecision, error), settle func(context.Context, string, SettleRequest) (Settlement, error),
) (*Reservation, error) {
	d, err := reserve()
	if err != nil {
		return nil, err
	}
	return &Reservation{LimitDecision: d, settle: settle, request: SettleRequest{Costs: map[string]int64{}}}, nil
}

// Settle replaces the estimate with the real cost, as [Client.Settle] does.
func (r *Reservation) Settle(ctx context.Context, request SettleRequest) error {
	_, err := r.settle(ctx, r.ID, request)
	if e, ok := errors.AsType[*Error](err); !ok || e.Kind != BadRequest {
		r.request = request
	}
	r.settled = r.settled || err == nil
	return err
}

// Cancel returns the whole cost.
func (r *Reservation) Cancel(ctx context.Context) error {
	return r.Settle(ctx, SettleRequest{Cost: new(int64(0))})
}

// Close frees the concurrency slot, and is meant to be deferred. It settles with the estimate, or repeats a Settle that
// failed. It does nothing if the reservation was refused or has been settled.
func (r *Reservation) Close() error {
	if r.settled || !r.Allowed {
		return nil
	}
	return r.Settle(context.Background(), r.request)
}

package cohort

import (
	"context"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/limiter"
)

// CheckLimit debits a key in all of the comma-separated rate limits, or in none, as [api.Client.CheckLimit] does.
// A refusal is not an error; see the decision. After an error that wraps [ErrNoQuorum], the key may have been debited.
func (n *Node) CheckLimit(ctx context.Context, limits string, r api.LimitCheckRequest) (api.LimitDecision, error) {
	return withLimiter(n, func(l *limiter.Limiter) (api.LimitDecision, error) { return l.Check(ctx, limits, r) })
}

// Reserve is like [Node.CheckLimit] for an estimated cost. The caller corrects it through the
// reservation. A refusal is not an error; see the reservation's field Allowed.
func (n *Node) Reserve(ctx context.Context, limits string, r api.LimitReserveRequest) (*api.Reservation, error) {
	return api.NewReservation(func() (api.LimitDecision, error) {
		return withLimiter(n, func(l *limiter.Limiter) (api.LimitDecision, error) { return l.Reserve(ctx, limits, r) })
	}, n.Settle)
}

// Settle replaces the cost of a reservation from any node with the real cost, as [api.Client.Settle] does.
func (n *Node) Settle(ctx context.Context, id string, r api.SettleRequest) (api.Settlement, error) {
	ctx, cancel := context.WithTimeout(ctx, api.LimitTimeout)
	defer cancel()
	return withLimiter(n, func(l *limiter.Limiter) (api.Settlement, error) { return l.Settle(ctx, id, r) })
}

func withLimiter[T any](n *Node, f func(*limiter.Limiter) (T, error)) (result T, err error) {
	running := n.running.Load()
	if running == nil || running.Limiter() == nil {
		return result, markNoQuorum(api.Errorf(api.NotReady, "the node is not running yet"))
	}
	result, err = f(running.Limiter())
	return result, markNoQuorum(err)
}

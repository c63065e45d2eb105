package history

import (
	"context"
	"io"
)

// Digest returns a function that writes the canonical form of the leases. The history is left out: a replica that ran
// an earlier version may have missed events, and that is no reason to stop it.
func (h *StateMachine) Digest() func(context.Context, io.Writer) error {
	write := h.leases.Snapshot()
	return func(_ context.Context, w io.Writer) error { return write(w) }
}

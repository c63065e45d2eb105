package history

import (
	"context"
	"errors"
	"io"
)

var errNotComparable = errors.New("history: replicas may differ while the history is not recording")

// Digest is like Snapshot, whose bytes are canonical. It fails while the history is not recording: a replica that ran
// an earlier version has missed commands, and is equal to the others again only after the next Start.
func (h *StateMachine) Digest() func(context.Context, io.Writer) error {
	recording, write := h.Status().Recording, h.Snapshot()
	return func(_ context.Context, w io.Writer) error {
		if !recording {
			return errNotComparable
		}
		return write(w)
	}
}

package node

import (
	"context"
	"testing"
	"testing/synctest"
)

// Something that waits for a file system that is gone does not keep the node.
func TestRunOrAbandonGivesUpOnHungFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make(chan struct{})
		defer close(hung)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if runOrAbandon(ctx, func() { <-hung }) {
			t.Error("what hangs has ended")
		}
		if !runOrAbandon(ctx, func() {}) {
			t.Error("what has ended hangs")
		}
	})
}

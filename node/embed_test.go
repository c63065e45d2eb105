package node

import (
	"context"
	"testing"
	"testing/synctest"
)

// A call that is stuck, for example on a hung file system, does not block shutdown.
func TestRunOrAbandonGivesUpOnHungFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make(chan struct{})
		defer close(hung)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if runOrAbandon(ctx, func() { <-hung }) {
			t.Error("runOrAbandon = true for a hung function")
		}
		if !runOrAbandon(ctx, func() {}) {
			t.Error("runOrAbandon = false for a function that returned")
		}
	})
}

package clock

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottleAllowsOncePerIntervalUntilSleepIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 7500*time.Millisecond)
		defer cancel()
		var throttle Throttle
		var allowed []int

		for second := 1; Sleep(ctx, time.Second); second++ {
			if throttle.Allow(3 * time.Second) {
				allowed = append(allowed, second)
			}
		}
		if want := []int{1, 4, 7}; !slices.Equal(allowed, want) {
			t.Errorf("allowed at seconds %v, want %v", allowed, want)
		}
	})
}

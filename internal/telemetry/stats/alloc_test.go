//go:build !race

package stats

import (
	"testing"
	"time"
)

func TestCountersAllocateNothing(t *testing.T) {
	q, now := NewRequestRecorder([]string{":80"}, []string{"a"}), time.Now()
	slot := q.Begin(0, now)
	q.End(slot, now, RequestResult{Route: 1})
	if n := testing.AllocsPerRun(100, func() {
		slot = q.Begin(slot, now)
		q.End(slot, now, RequestResult{Method: "GET", Status: 200, Size: 100, Duration: time.Millisecond, Route: 1})
	}); n > 0 {
		t.Errorf("a request allocates %.0f times", n)
	}
}

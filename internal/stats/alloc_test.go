//go:build !race

package stats

import (
	"testing"
	"time"
)

func TestCountersAllocateNothing(t *testing.T) {
	q, now := NewRequests([]string{":80"}, []string{"a"}), time.Now()
	place := q.Begin(0, now)
	q.End(place, now, Answer{Route: 1})
	if n := testing.AllocsPerRun(100, func() {
		place = q.Begin(place, now)
		q.End(place, now, Answer{Method: "GET", Status: 200, Size: 100, Took: time.Millisecond, Route: 1})
	}); n > 0 {
		t.Errorf("a request allocates %.0f times", n)
	}
}

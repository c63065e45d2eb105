package spool

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// Covers which upload is evicted when the spool is full.
func TestFullSpoolEvictsSlowestUpload(t *testing.T) {
	for name, tt := range map[string]struct {
		other, own int64         // bytes already spooled
		quiet      time.Duration // time since the other upload made progress; negative means that it trickles for that long
		want       bool          // the other upload is evicted
	}{
		"larger, slow upload":     {600 << 10, 300 << 10, SlowAfter + 1, true},
		"smaller, slow upload":    {300 << 10, 600 << 10, SlowAfter + 1, false},
		"smaller, stalled upload": {300 << 10, 600 << 10, stalledAfter + 1, true},
		"larger, fast upload":     {600 << 10, 300 << 10, SlowAfter, false},
		"trickling upload":        {300 << 10, 600 << 10, -stalledAfter - 1, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &Spool{Capacity: 900 << 10}
			other := s.add(nil, nil)
			s.reserve(other, tt.other)

			for ; tt.quiet < 0; tt.quiet += time.Second {
				time.Sleep(time.Second)
				s.reserve(other, 1)
				s.Capacity++
			}

			time.Sleep(tt.quiet)
			own := s.add(nil, nil)
			s.reserve(own, tt.own)
			slow, err := s.reserve(own, 1)
			if (slow == other) != tt.want || errors.Is(err, ErrFull) == tt.want {
				t.Errorf("%s: evicted = %v, %v, want %v", name, slow == other, err, tt.want)
			}
			if _, err := s.reserve(other, 0); errors.Is(err, errEvicted) != tt.want {
				t.Errorf("%s: next reservation returned %v", name, err)
			}
		})
	}
}

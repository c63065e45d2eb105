package spool

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// Who has to make room for whom.
func TestSlowestBody(t *testing.T) {
	for name, tt := range map[string]struct {
		other, own int64         // bytes that are there
		quiet      time.Duration // since the other one got some
		want       bool          // it makes room
	}{
		"a larger one that is slower":       {600 << 10, 300 << 10, SlowAfter + 1, true},
		"a smaller one that is slower":      {300 << 10, 600 << 10, SlowAfter + 1, false},
		"a smaller one that has stalled":    {300 << 10, 600 << 10, stalled + 1, true},
		"a larger one that is as quick":     {600 << 10, 300 << 10, SlowAfter, false},
		"one that gets a byte now and then": {300 << 10, 600 << 10, -stalled - 1, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &Spool{Capacity: 900 << 10}
			other := s.begin(nil, nil)
			s.take(other, tt.other)
			for ; tt.quiet < 0; tt.quiet += time.Second {
				time.Sleep(time.Second)
				s.take(other, 1)
				s.Capacity++
			}
			time.Sleep(tt.quiet)
			own := s.begin(nil, nil)
			s.take(own, tt.own)
			slow, err := s.take(own, 1)
			if (slow == other) != tt.want || errors.Is(err, ErrFull) == tt.want {
				t.Errorf("%s makes room: %v, %v, want %v", name, slow == other, err, tt.want)
			}
			if _, err := s.take(other, 0); errors.Is(err, errOutpaced) != tt.want {
				t.Errorf("%s goes on with %v", name, err)
			}
		})
	}
}

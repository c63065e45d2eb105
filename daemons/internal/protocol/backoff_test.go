package protocol

import (
	"testing"
	"time"
)

func TestRestartDelayDoublesUpToMaxWithJitter(t *testing.T) {
	for name, tt := range map[string]struct {
		failures int
		jitter   float64
		want     time.Duration
	}{
		"first":           {0, 0.5, 200 * time.Millisecond},
		"doubles":         {3, 0.5, 1600 * time.Millisecond},
		"20 % less":       {0, 0, 160 * time.Millisecond},
		"20 % more":       {1, 1, 480 * time.Millisecond},
		"last step":       {7, 0.5, 25600 * time.Millisecond},
		"maximum":         {8, 0.5, 30 * time.Second},
		"never overflows": {1 << 40, 0.5, 30 * time.Second},
		"negative count":  {-1, 0.5, 200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			if got := RestartDelay(tt.failures, tt.jitter).Round(time.Millisecond); got != tt.want {
				t.Errorf("RestartDelay(%d, %v) = %v, want %v", tt.failures, tt.jitter, got, tt.want)
			}
		})
	}
}

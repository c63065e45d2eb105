package protocol

import "time"

const (
	minRestartDelay = 200 * time.Millisecond
	maxRestartDelay = 30 * time.Second
	StableUptime    = 10 * time.Second // a program that ran this long has its failure count reset
)

// RestartDelay returns the exponential backoff before the next start, given the number of consecutive failures. jitter,
// in [0,1), varies the result by up to 20% in either direction.
func RestartDelay(failures int, jitter float64) time.Duration {
	delay := maxRestartDelay
	if failures < 8 {
		delay = min(minRestartDelay<<max(failures, 0), maxRestartDelay)
	}
	return time.Duration(float64(delay) * (0.8 + 0.4*jitter))
}

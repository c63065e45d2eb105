package protocol

import "time"

const (
	minRestartDelay = 200 * time.Millisecond
	maxRestartDelay = 30 * time.Second
	StableUptime    = 10 * time.Second // a program that ran this long starts afresh
)

// RestartDelay is the pause before the next start after so many failures in a row, 20 % up or down; chance is in [0,1).
func RestartDelay(failures int, jitter float64) time.Duration {
	delay := maxRestartDelay
	if failures < 8 {
		delay = min(minRestartDelay<<max(failures, 0), maxRestartDelay)
	}
	return time.Duration(float64(delay) * (0.8 + 0.4*jitter))
}

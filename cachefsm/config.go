package cachefsm

import (
	"errors"
	"fmt"
	"time"
)

// Config holds the configuration options of the control and cache raft groups.
type Config struct {
	ReapAfter      time.Duration // how long a dead voter stays a member; default 24 h
	ControlTimeout time.Duration // heartbeat, election and leader lease timeout of the control group; default 500 ms
	CacheTimeout   time.Duration // the same timeouts for the cache group; default 1 s
}

// Limits of the Config durations. With a shorter timeout every brief delay causes an election; with a longer one the
// cluster stays without a leader for longer than clients wait.
const (
	minTimeout = 50 * time.Millisecond
	maxTimeout = 30 * time.Second
	minReap    = time.Minute
)

// Check validates c and returns all errors, joined. A zero duration selects the default.
func (c Config) Check() error {
	var errs []error
	for name, d := range map[string]time.Duration{"control-timeout": c.ControlTimeout, "cache-timeout": c.CacheTimeout} {
		if d != 0 && (d < minTimeout || d > maxTimeout) {
			errs = append(errs, fmt.Errorf("%s = %v: must be between %v and %v", name, d, minTimeout, maxTimeout))
		}
	}
	if c.ReapAfter != 0 && c.ReapAfter < minReap {
		errs = append(errs, fmt.Errorf("cluster-reap = %v: a restarting node would be removed from the voters; use %v or more",
			c.ReapAfter, minReap))
	}
	return errors.Join(errs...)
}

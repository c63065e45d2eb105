package legion

import (
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
)

func TestCheckReportsInvalidConfig(t *testing.T) {
	half := RaftTimeouts{500 * time.Millisecond, 500 * time.Millisecond, 500 * time.Millisecond}
	second := RaftTimeouts{time.Second, time.Second, time.Second}
	fast := RaftTimeouts{250 * time.Millisecond, 250 * time.Millisecond, 250 * time.Millisecond}
	base := Config{Name: "blue", Secret: "s", Valor: 5}

	for name, tt := range map[string]struct {
		change func(*Config)
		raft   RaftTimeouts
		want   []string // substrings of the error; empty means no error
	}{
		"defaults": {func(*Config) {}, half, nil},
		"noisy hosts": {func(c *Config) {
			c.Timing = lord.LeaseTiming{
				Lease: 10 * time.Second, Renew: time.Second, Retry: 200 * time.Millisecond, Soft: 3 * time.Second, Kill: 1500 * time.Millisecond,
			}
		}, second, nil},
		"defaults with a slow raft": {func(*Config) {}, second, []string{"lease 5s - soft 1.5s must be at least renew 500ms + retry 100ms + raft election 3s + 500ms"}},
		"lease of two seconds": {func(c *Config) {
			c.Timing = lord.LeaseTiming{
				Lease: 2 * time.Second, Renew: 400 * time.Millisecond, Soft: 600 * time.Millisecond, Kill: 150 * time.Millisecond,
			}
		}, fast, []string{"stall 700ms + reap 200ms must be at most kill 150ms", "lease 2s - soft 600ms", "renew 400ms must be at most a quarter"}},
		"kill too near soft":          {func(c *Config) { c.Timing.Kill = 1300 * time.Millisecond }, half, []string{"kill 1.3s + 300ms must be at most soft 1.5s"}},
		"stall too long":              {func(c *Config) { c.Timing.Stall = 900 * time.Millisecond }, half, []string{"stall 900ms + reap 200ms must be at most kill 1s"}},
		"renew interval too long":     {func(c *Config) { c.Timing.Renew = 900 * time.Millisecond }, half, []string{"renew 900ms must be at most a quarter"}},
		"renewal after soft deadline": {func(c *Config) { c.Timing.Renew = 4 * time.Second }, half, []string{"lease 5s - renew 4s must be at least soft 1.5s + 500ms"}},
		"retry above renew":           {func(c *Config) { c.Timing.Retry = time.Second }, half, []string{"retry 1s must be above zero and at most renew 500ms"}},
		"raft's leader lease":         {func(*Config) {}, RaftTimeouts{500 * time.Millisecond, 500 * time.Millisecond, 250 * time.Millisecond}, []string{"leader lease 250ms must equal its heartbeat timeout 500ms"}},
		"clock rate error too large":  {func(c *Config) { c.Timing.MaxDrift = 0.3 }, half, []string{"clock rate error 0.3"}},
		"all fields at once":          {func(c *Config) { c.Name, c.Valor, c.Quorum = "", -1, -2 }, half, []string{"name", "valor -1", "quorum -2"}},
		"scroll too long":             {func(c *Config) { c.Scroll = strings.Repeat("x", maxScroll+1) }, half, []string{"65537 bytes"}},
		"preempt delay":               {func(c *Config) { c.PreemptDelay = -1 }, half, []string{"preempt delay -1ns"}},
		"announce interval too short": {func(c *Config) { c.AnnounceInterval = time.Millisecond }, half, []string{"announce interval 1ms"}},
		"offer too short":             {func(c *Config) { c.Timing.Offer = time.Millisecond }, half, []string{"offer-timeout 1ms"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := base
			tt.change(&c)
			err := c.Check(tt.raft)
			if len(tt.want) == 0 {
				if err != nil {
					t.Fatalf("Check = %v, want nil", err)
				}
				return
			}

			for _, want := range tt.want {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("Check = %v, want an error containing %q", err, want)
				}
			}
		})
	}
}

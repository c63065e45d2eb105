package leadership

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestChoosePrefersReachThenDiskThenStandby(t *testing.T) {
	const slow = 400 * time.Millisecond
	cut := func(a, c *voter) { a.reaches = []string{"a", "b"}; c.reaches = []string{"b", "c"} }
	for name, tt := range map[string]struct {
		change func(leader, b, c *voter)
		want   move
	}{
		"all equal":             {func(_, _, _ *voter) {}, move{}},
		"broken link":           {func(a, _, c *voter) { cut(a, c) }, move{"b", reasonReach}},
		"reach before the rest": {func(a, b, c *voter) { cut(a, c); b.latency = slow; b.lordships = 1 }, move{"b", reasonReach}},
		"departing target":      {func(a, b, c *voter) { cut(a, c); b.departing = true }, move{}},
		"lagging target":        {func(a, b, c *voter) { cut(a, c); b.lagging = true }, move{}},
		"isolated node":         {func(a, b, c *voter) { cut(a, c); b.reaches = a.reaches; c.reaches = []string{"c"} }, move{}},
		"only the leader reaches all": {func(a, b, c *voter) {
			a.latency = slow
			a.lordships = 1
			b.reaches = []string{"a", "b"}
			c.reaches = []string{"a", "c"}
		}, move{}},
		"slow disk":             {func(a, b, _ *voter) { a.latency = slow; b.lordships = 1 }, move{"c", reasonDisk}},
		"disk before lord":      {func(a, b, c *voter) { a.latency = slow; b.latency = slow; c.lordships = 1 }, move{"c", reasonDisk}},
		"three times faster":    {func(a, b, c *voter) { a.latency = slow; b.latency = slow / 3; c.latency = slow }, move{}},
		"slower but not slow":   {func(a, _, _ *voter) { a.latency = slow / 10 }, move{}},
		"throttled disk":        {func(a, _, _ *voter) { a.latency = slow / 4 }, move{"b", reasonDisk}},
		"throttled standbys":    {func(a, b, c *voter) { a.lordships = 1; b.latency = slow / 4; c.latency = slow / 4 }, move{}},
		"lord":                  {func(a, b, _ *voter) { a.lordships = 2; b.lordships = 1 }, move{"c", reasonLord}},
		"the standbys are slow": {func(a, b, c *voter) { a.lordships = 1; b.latency = slow; c.latency = slow }, move{}},
		"lord among similar disks": {func(a, b, c *voter) {
			a.lordships = 1
			a.latency = slow / 5
			b.latency = slow / 4
			c.latency = slow / 4
		}, move{"b", reasonLord}},
	} {
		all := strings.Fields("a b c")
		var voters []voter
		for _, id := range all {
			voters = append(voters, voter{id: id, reaches: all, latency: time.Millisecond})
		}

		tt.change(&voters[0], &voters[1], &voters[2])
		if got := choose(voters[0], voters[1:]); got != tt.want {
			t.Errorf("%s: choose = %v, want %v", name, got, tt.want)
		}
	}
}

func TestLatencyIsSustainedInFiveOfTenSeconds(t *testing.T) {
	var w latencyWindow
	for slowSeconds := 1; slowSeconds <= 5; slowSeconds++ {
		w = w.add(time.Second).add(0)
		if got := w.sustained(); (got == time.Second) != (slowSeconds == 5) {
			t.Errorf("sustained = %v after %d slow seconds", got, slowSeconds)
		}
	}
	if got := w.add(0).sustained(); got != 0 {
		t.Errorf("sustained = %v after the first slow second has left the window", got)
	}
}

func TestNoticeFormatIsStable(t *testing.T) {
	const want = `{"group":"cache","reason":"disk-slow"}`
	if got, err := json.Marshal(notice{"cache", reasonDisk}); err != nil || string(got) != want {
		t.Errorf("encoded as %s, %v; want %s", got, err, want)
	}
}

package main

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestFollowReportsOnlyLastingOutages(t *testing.T) {
	// One poll per second: x means that the node is unreachable, or is reported as such.
	const polls, want = "xx.xxxxx.x", "......xx.."
	var down outages
	for i, poll := range polls {
		var nodes []api.UnreachableNode
		if poll == 'x' {
			nodes = []api.UnreachableNode{{Node: "a"}}
		}
		if got := down.lasting(nodes, time.Unix(int64(i), 0)); (len(got) > 0) != (want[i] == 'x') {
			t.Errorf("poll %d of %s: reported %v, want %s", i, polls, got, want)
		}
	}
}

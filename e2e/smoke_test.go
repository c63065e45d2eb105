package e2e

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// TestSmokeLimitAndLordFailover exercises both main jobs on three real node processes. It asserts no deadline, so it
// also passes on a busy machine.
func TestSmokeLimitAndLordFailover(t *testing.T) {
	const limit = 10
	c := harness.NewCluster(t, 3, fmt.Sprintf(`[cohort]
legion = web 100 bf-cbc:smoke-test-secret
legion-attach-daemon = web exec sleep 3600
limit = name=api,rate=%d/h
route-run = limit:api
route-run = return:200
`, limit), nil)

	c.StartAll()
	c.WaitReady()
	defer c.WatchEpochOverlap()()

	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
	status := func(p *harness.Node) int {
		resp, err := client.Get("http://" + p.HTTP + "/")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		return resp.StatusCode
	}

	for i := range 3 * limit {
		want := http.StatusOK
		if i >= limit {
			want = http.StatusTooManyRequests
		}
		if got := status(c.Nodes[i%3]); got != want {
			t.Errorf("request %d: status %d, want %d", i+1, got, want)
		}
	}

	var lord *harness.Node
	runsOnLord := func() bool {
		lord = c.Lord()
		running := c.Daemons()
		return lord != nil && len(running) > 0 && !slices.ContainsFunc(running, func(m harness.Process) bool { return m.Node != lord.Name })
	}

	harness.WaitUntil(t, "the daemon runs on the lord only", runsOnLord)
	lord.Kill()
	harness.WaitUntil(t, "the daemon runs on the next lord only", runsOnLord)

	if got := status(lord); got != http.StatusTooManyRequests {
		t.Errorf("after the failover: status %d, want 429", got)
	}
}

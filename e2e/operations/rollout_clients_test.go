//go:build integration

package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/rollout"
)

// TestRolloutWithGatewayNodes uses the voters n1 to n3, which have a legion, and the clients n4 to n8, which have listeners.
func TestRolloutWithGatewayNodes(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()

	const voter = "[cohort]\ninclude = %dlimits.ini\nlegion = web 100\nlegion-timing = web lease=30s\nlegion-attach-daemon = web /bin/sleep 1000\n"
	gateway := "[cohort]\ninclude = %dlimits.ini\ncluster-role = client\nroute-run = limit:api\n"
	c := harness.NewCluster(t, 8, voter, func(int) []string { return []string{"--cluster-expect", "3"} })
	gatewayFile := filepath.Join(c.Dir, "gateway.ini")
	harness.WriteFile(t, gatewayFile, gateway)
	harness.WriteFile(t, filepath.Join(c.Dir, "limits.ini"), "[cohort]\nlimit = name=api,rate=100/1m\n")

	all := c.Nodes
	c.Nodes = all[:3] // which start lists in cluster-join
	for i, p := range all {
		if i < 3 {
			p.HTTP = ""
		} else {
			p.Config = gatewayFile
		}
		if i < 7 {
			p.Start()
		}
	}
	c.Nodes = all[:7]
	c.WaitReady()
	c.WaitHealthy()

	run := func(on, code int, pattern string, args ...string) string {
		t.Helper()
		out, got := c.Cohort(append(args, "--data", all[on-1].Data)...)
		t.Logf("%v on n%d:\n%s", args, on, out)
		if got != code || !regexp.MustCompile("(?ms)"+pattern).MatchString(out) {
			t.Fatalf("exit code %d, want %d and output that matches %q", got, code, pattern)
		}
		return out
	}

	// A voter manages a limit that only the clients use.
	run(1, 0, "^api ", "limit", "list")
	run(1, 0, "", "limit", "set", "api", "203.0.113.7", "5/1m")
	run(1, 0, "", "limit", "reset", "api", "203.0.113.7")
	run(1, 0, "^5/m ", "limit", "show", "api", "203.0.113.7")
	if log := all[0].Log.String(); strings.Contains(log, "no rule uses") {
		t.Errorf("the voter reports an unused limit:\n%s", log)
	}

	// Each role has its own change, and no notice follows.
	gateway += "http-to = " + upstream.URL + "\n"
	harness.WriteFile(t, gatewayFile, gateway)
	harness.WriteFile(t, c.File, strings.Replace(voter, "1000", "2000", 1))
	out := run(1, 0, "^n7  reloaded", "reload", "--all", "--settle", "1s")
	out += run(5, 0, `\An5  upgraded.*^n3  upgraded.*^n7  upgraded`, "upgrade", "--all", "--settle", "1s")
	if strings.Contains(out, "notice") {
		t.Errorf("a rollout has reported a notice")
	}

	// Gossip has not yet detected the death of n7. n8 joins during the rollout, and n6 stops.
	all[6].Kill()
	results := make(chan string)
	harness.WriteFile(t, gatewayFile, gateway+"harakiri = 50\n")
	go func() {
		out, code := c.Cohort("reload", "--all", "--data", all[3].Data)
		results <- fmt.Sprintf("%sexit code %d", out, code)
	}()
	harness.WaitUntil(t, "the rollout is announced", func() bool {
		r, err := api.NewClient(all[0].Data).AnnounceRollout(t.Context(), api.RolloutRequest{ID: "probe", Done: true})
		return err == nil && r.Busy
	})
	all[7].Start()
	all[5].Stop()
	c.Nodes = all
	out = <-results
	t.Log(out)
	if !regexp.MustCompile(`(?ms)^n7  skipped: the client is down.*^n5  reloaded.*exit code 0`).MatchString(out) || strings.Contains(out, "n6  reloaded") {
		t.Fatal("the rollout has not skipped n6 and n7")
	}

	var result struct{ Nodes []rollout.NodeResult }
	if err := json.Unmarshal([]byte(run(1, 0, "", "reload", "--all", "--json")), &result); err != nil {
		t.Fatal(err)
	}
	if first := result.Nodes[0]; first.State != rollout.StateSkipped || !first.Down {
		t.Errorf("the first result is %+v, want a client that is down", first)
	}

	// This change passes the check, and then makes a node stop gracefully.
	harness.WriteFile(t, gatewayFile, gateway+"attach-control-daemon = /bin/sleep 1\n")
	run(1, 1, "^n4  failed: .*^n5  skipped\nn8  skipped", "reload", "--all", "--settle", "5s")
	if !all[4].Running() || !all[7].Running() {
		t.Error("the change has stopped a second client")
	}
}

//go:build integration

package operations

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// TestDifferingConfigurationIsReportedAndRepaired rolls out a file that lacks the daemon and has a deny rule to one node.
func TestDifferingConfigurationIsReportedAndRepaired(t *testing.T) {
	const base, daemon = "[cohort]\nlegion = web 100\n", "legion-attach-daemon = web sleep 3600\n"
	c := harness.NewCluster(t, 3, base+daemon, nil)
	odd := c.Nodes[2]
	odd.Config = filepath.Join(c.Dir, "odd.ini")
	harness.WriteFile(t, odd.Config, base+daemon)
	c.StartAll()

	c.WaitReady()
	c.WaitLord()
	data := c.Nodes[0].Data

	harness.WriteFile(t, odd.Config, base+"route = ^/private break:403\n")
	const notice = "notice   options-differ\n         options differ between (n1, n2) and (n3): legion-attach-daemon, route\n"
	if out, code := c.Cohort("reload", "--all", "--data", data); code != 0 || !strings.HasSuffix(out, notice) {
		t.Fatalf("reload --all exited with %d, want 0 and a notice:\n%s", code, out)
	}

	start := time.Now()
	harness.WaitUntil(t, "the difference is logged", func() bool { return strings.Contains(c.Nodes[0].Log.String(), "config-differs") })
	if took := time.Since(start); took > time.Minute {
		t.Errorf("the problem was raised after %v", took)
	}

	out, code := c.Cohort("status", "--data", data)
	if code != 5 || !strings.Contains(out, "config-differs (web) on n3") || !strings.Contains(out, notice) || strings.Contains(out, "private") {
		t.Errorf("status exited with %d, want 5, the problem and the notice:\n%s", code, out)
	}
	t.Log(out)

	harness.WriteFile(t, odd.Config, base+daemon)
	if out, code := c.Cohort("reload", "--all", "--data", data); code != 0 || strings.Contains(out, "options differ") {
		t.Fatalf("the repairing reload --all exited with %d:\n%s", code, out)
	}
	harness.WaitUntil(t, "the cluster is healthy", func() bool {
		s, err := c.Nodes[0].Status()
		return err == nil && len(s.Health.Problems) == 0 && len(s.Notices) == 0
	})
}

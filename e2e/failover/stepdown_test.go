//go:build integration

package failover

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// The legion has no daemon, so only the guardian knows when the hook has ended.
func TestStepDownWaitsForSuccessorsLordHook(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion-lord = db cmd:sh hook.sh\n"
	c := harness.NewCluster(t, 3, ini, risingValor)
	hook := filepath.Join(c.Dir, "hook.sh")
	harness.WriteFile(t, hook, "")
	c.StartAll()
	c.WaitReady()
	c.WaitHealthy()

	harness.WriteFile(t, hook, "if [ $COHORT_NODE = n1 ]; then sleep 3; touch mounted; fi\n")
	harness.WaitUntil(t, "a step-down chooses n3", func() bool { return c.Nodes[0].StartAdmin("step-down db --to n3").Code() == 0 })
	c.Nodes[1].StartAdmin("step-down db --to n1").Expect(0, "")
	if _, err := os.Stat(filepath.Join(c.Dir, "mounted")); err != nil {
		t.Errorf("step-down succeeded before the hook: %v", err)
	}

	harness.WriteFile(t, hook, "if [ $COHORT_NODE = n2 ]; then sleep 1; exit 32; fi\n")
	c.Nodes[0].StartAdmin("step-down db --to n2").Expect(1, "n2 became lord of db, but lord hook 1 (sh) failed: exit status 32")
}

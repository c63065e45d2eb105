//go:build integration

package operations

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// The job "later" is enabled while the drain waits for "first". It overlaps itself, so the legion never becomes idle by itself.
func TestDrainLetsLaterCronJobsFinish(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = l $(VALOR)\nlegion-timing = l lease=30s\n" +
		"cron2 = name=first,legion=l,every=8760h sh job\ncron2 = name=later,legion=l,every=1s sleep 3\n"
	for name, upgrades := range map[string]bool{"command waits": false, "node is upgraded": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.StartWithOwnFiles(t, ini, map[string]string{"job": waitingJob})
			lord := c.Nodes[2]
			awaitAllLordships(lord)
			lord.StartAdmin("cron disable later").Expect(0, "")
			harness.WaitUntil(t, "no job runs", func() bool {
				s, err := lord.Status()
				return err == nil && s.Crons[1].Running == 0
			})
			lord.StartAdmin("cron run first")
			awaitFile(c, "started", "first")

			drain := lord.StartAdmin("drain")
			awaitMessage := func(text string) {
				harness.WaitUntil(t, "drain prints "+text, func() bool { return strings.Contains(drain.ErrOut.String(), text) })
			}
			awaitMessage("waiting for cron job first")
			lord.StartAdmin("cron enable later").Expect(0, "")
			awaitMessage("also waiting for cron job later")
			if upgrades {
				lord.StartAdmin("upgrade").Expect(0, "")
			}

			since := time.Now()
			harness.WaitUntil(t, "another run starts", func() bool {
				s, err := lord.Status()
				return err == nil && !s.Crons[1].LastRun.Finished && s.Crons[1].LastRun.Started.After(since)
			})

			harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
			if !upgrades {
				drain.Expect(0, "recorded as missed")
			}
			awaitAllLordships(c.Nodes[1])
			out, code := c.Cohort("cron", "history", "later", "--data", c.Nodes[1].Data)
			if code != 0 || strings.Contains(out, "interrupted") {
				t.Errorf("exit code %d; want no interrupted run:\n%s", code, out)
			}
		})
	}
}

//go:build integration

package operations

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// slowWorkers are programs that need some time to finish after SIGTERM. The value is the directory of their files.
type slowWorkers string

func newSlowWorkers(t *testing.T, cleanup time.Duration) slowWorkers {
	dir := t.TempDir()
	harness.WriteFile(t, filepath.Join(dir, "worker"), fmt.Sprintf(`trap 'sleep %g; echo > "$1.finished"; exit' TERM
echo > "$1.started"
while :; do sleep 0.1; done
`, cleanup.Seconds()))
	return slowWorkers(dir)
}

func (w slowWorkers) command(name string) string {
	return fmt.Sprintf("exec sh %s/worker %[1]s/%s", w, name)
}

// take reports whether the named worker has reached a state, which is "started" or "finished", and resets that state.
func (w slowWorkers) take(name, state string) bool {
	return os.Remove(filepath.Join(string(w), name+"."+state)) == nil
}

// The workers need longer than the default stop-grace of a legion, which has no daemon here.
func TestDaemonsStopGraceAppliesToEveryKindOfJob(t *testing.T) {
	workers := newSlowWorkers(t, 11*time.Second)
	trigger := filepath.Join(t.TempDir(), "trigger")
	p := harness.StartNode(t, fmt.Sprintf(`[cohort]
daemons-stop-grace = 30s
legion = l 10 bf-cbc:abc
cron2 = legion=l,every=1s,unique=1 %s
cron2 = every=1s,unique=1 %s
touch-exec = %s %s
`, workers.command("legion-job"), workers.command("local-job"), trigger, workers.command("touch-exec")))

	names := []string{"legion-job", "local-job", "touch-exec"}
	for _, name := range names {
		harness.WaitUntil(t, name+" starts", func() bool {
			harness.WriteFile(t, trigger, name)
			time.Sleep(time.Second)
			return workers.take(name, "started")
		})
	}

	p.Stop()
	for _, name := range names {
		if !workers.take(name, "finished") {
			t.Errorf("%s was killed before it had finished", name)
		}
	}
}

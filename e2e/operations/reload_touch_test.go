//go:build integration

package operations

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestTouchCommandsDoNotOverlapThemselvesAcrossReload(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web 1\nlegion-timing = web lease=30s\n" +
		"touch-exec = trigger sh job local\n" +
		"legion-touch-exec = web trigger sh job legion\n" +
		"cluster-touch = trigger sh job cluster\n" +
		"hook-touch = trigger exec:sh job hook\n"
	const job = "echo start >>$1.log; while [ -e hold ]; do sleep 0.05; done; echo end >>$1.log"
	kinds := []string{"local", "legion", "cluster", "hook"}

	c := harness.NewCluster(t, 1, ini, nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "job"), job)
	harness.WriteFile(t, filepath.Join(c.Dir, "hold"), "")
	c.StartAll()
	n := c.WaitLord()
	harness.WaitUntil(t, "cluster-touch has read its count", func() bool { return harness.Exists(filepath.Join(n.Data, "touched.json")) })

	harness.WriteFile(t, filepath.Join(c.Dir, "trigger"), "first")
	for _, kind := range kinds {
		awaitFile(c, kind+".log", "start")
	}

	// The second exec must preserve the pending event.
	n.StartAdmin("upgrade").Expect(0, "")
	harness.WriteFile(t, filepath.Join(c.Dir, "trigger"), "second touch")
	time.Sleep(3 * time.Second) // longer than the polls of cluster-touch
	n.StartAdmin("upgrade").Expect(0, "")

	if err := os.Remove(filepath.Join(c.Dir, "hold")); err != nil {
		t.Fatal(err)
	}
	for _, kind := range kinds {
		harness.WaitUntil(t, kind+" has run twice", func() bool { return strings.Count(c.FileText(kind+".log"), "end") >= 2 })
		if got, want := c.FileText(kind+".log"), "start\nend\nstart\nend\n"; got != want {
			t.Errorf("%s wrote %q, want %q", kind, got, want)
		}
	}
}

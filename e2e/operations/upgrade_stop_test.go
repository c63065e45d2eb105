//go:build integration

package operations

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// A binary logs the notice about max-fd after it has installed its signal handlers, and before it adopts any program.
func TestSIGTERMWhileNewBinaryStartsLetsProgramsFinish(t *testing.T) {
	workers := newSlowWorkers(t, 1500*time.Millisecond)
	p := harness.StartNode(t, fmt.Sprintf(`[cohort]
max-fd = 1000
legion = l 10 bf-cbc:abc
legion-attach-daemon = l %s
attach-daemon = %s
cron2 = every=1s,unique=1 %s
`, workers.command("legion-daemon"), workers.command("local-daemon"), workers.command("job")))

	names := []string{"legion-daemon", "local-daemon", "job"}
	for _, name := range names {
		harness.WaitUntil(t, name+" starts", func() bool { return workers.take(name, "started") })
	}

	requested := make(chan struct{})
	go func() {
		defer close(requested)
		p.Upgrade(harness.Binary) // the command fails, because the node exits
	}()
	for start := time.Now(); strings.Count(p.Log.String(), "max-fd") < 2; time.Sleep(100 * time.Microsecond) {
		if time.Since(start) > time.Minute {
			t.Fatal("the new binary did not start")
		}
	}

	p.Stop()
	for _, name := range names {
		if !workers.take(name, "finished") {
			t.Errorf("%s was killed before it had finished", name)
		}
	}

	p.Start() // the command waits for a response
	<-requested
}

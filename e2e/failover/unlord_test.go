//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
)

// slowStopHook returns an unlord hook that writes heartbeats of its epoch for the given time on n1, so that the checker
// sees any overlap with the next lord.
func slowStopHook(takes time.Duration) string {
	return fmt.Sprintf("legion-unlord = l cmd:test $COHORT_NODE != n1 || test -e undone || timeout -s KILL %d BEATD no-term; echo $COHORT_EPOCH >> undone\n", takes/time.Second)
}

func TestStepDownWaitsForSlowUnlordHook(t *testing.T) {
	t.Parallel()
	const takes = 25 * time.Second
	f := newFaultCluster(t, clusterSetup{ini: slowStopHook(takes), run: []string{"plain"}})
	epoch := f.awaitLord(f.Nodes[0])
	at := heartbeat.Now()
	if out, code := f.Cohort("step-down", "l", "--data", f.Nodes[0].Data); code != 0 {
		t.Errorf("step-down exited with %d: %s", code, out)
	}

	_, start := f.awaitNextEpoch(epoch)
	t.Logf("the next lord started after %v", start-at)
	if limit := takes + safety.ReleaseFailoverBound.During(at, start); start-at < takes || start-at > limit || f.unlordRuns()[epoch] != 1 {
		t.Errorf("the next lord started after %v and the hook finished %d times, want %v to %v and once", start-at, f.unlordRuns()[epoch], takes, limit)
	}
	f.stopAndVerify(false, 0)
}

func TestCleanupTimeCoversUnlordHookOfLostLord(t *testing.T) {
	const takes, cleanup = 5 * time.Second, 10 * time.Second
	for name, tt := range map[string]struct {
		inject   func(f *faultCluster) (heal func())
		releases bool // the lease is released once the hook has finished
	}{
		"partition":        {partitionLord, false},
		"node stopped":     {stopNode, false},
		"node killed":      {killNode, true},
		"guardian stopped": {stopGuardian, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFaultCluster(t, clusterSetup{
				ini: slowStopHook(takes) + "legion-timing = l cleanup=10s\n", run: []string{"plain"}, virtualNetwork: name == "partition",
			})
			epoch := f.awaitLord(f.Nodes[0])
			at := heartbeat.Now()
			heal := tt.inject(f)
			_, start := f.awaitNextEpoch(epoch)
			t.Logf("the next lord started after %v", start-at)
			limit := safety.LeaseFailoverBound.During(at, start) + cleanup
			if tt.releases {
				limit -= cleanup - takes
			}

			if start-at > limit || f.unlordRuns()[epoch] != 1 {
				t.Errorf("the next lord started after %v and the hook had finished %d times, want at most %v and once", start-at, f.unlordRuns()[epoch], limit)
			}
			heal()
			f.awaitLord(f.Nodes[0])
			f.stopAndVerify(false, 0)
		})
	}
}

// newBusyMountCluster returns a cluster in which the unlord hook of n1 fails while the file busy exists.
func newBusyMountCluster(t *testing.T, ini string) (f *faultCluster, busy string) {
	f = newFaultCluster(t, clusterSetup{run: []string{"plain"}, ini: ini + "alarm = ops cmd:cat >> alarms\nalarm-on = ops unlord-failed\n" +
		"legion-unlord = l cmd:echo $COHORT_EPOCH >> undone; test $COHORT_NODE != n1 || test ! -e busy || exit 32\n"})
	busy = filepath.Join(f.Dir, "busy")
	harness.WriteFile(t, busy, "")
	return f, busy
}

// awaitUnlordFailed waits until all running nodes report that the unlord hook of n1 has failed, or until none does.
func (f *faultCluster) awaitUnlordFailed(want bool) {
	f.T.Helper()
	for _, p := range f.Nodes {
		harness.WaitUntil(f.T, fmt.Sprintf("%s reports unlord-failed: %v", p.Name, want), func() bool {
			s, err := p.Status()
			return !p.Running() || err == nil && want == slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool {
				return p.Kind == "unlord-failed" && p.Node == "n1" && p.Subject == "l"
			})
		})
	}
}

func TestFailedUnlordHookIsReportedUntilCleared(t *testing.T) {
	t.Parallel()
	f, _ := newBusyMountCluster(t, "")
	n1, n2 := f.Nodes[0], f.Nodes[1]
	epoch := f.awaitLord(n1)
	if out, code := f.Cohort("step-down", "l", "--data", n1.Data); code != 0 {
		t.Errorf("step-down exited with %d: %s", code, out)
	}

	tries := f.unlordRuns()[epoch]
	f.awaitUnlordFailed(true)
	harness.WaitUntil(t, "the alarm is raised", func() bool {
		b, _ := os.ReadFile(filepath.Join(f.Dir, "alarms")) // missing until the first alarm
		return strings.Contains(string(b), "unlord hook 1 failed: exit status 32")
	})

	n1.Stop()
	f.awaitUnlordFailed(true)
	n1.Start()
	f.awaitUnlordFailed(true)
	if out, code := f.Cohort("legion", "clear", "l", "--data", n2.Data); code != 0 {
		t.Errorf("legion clear exited with %d: %s", code, out)
	}
	f.awaitUnlordFailed(false)
	f.awaitLord(n1)
	if later := f.unlordRuns()[epoch]; tries < 2 || later != tries {
		t.Errorf("the hook ran %d times before the next lord and %d times after, want retries and none after", tries, later-tries)
	}
	f.stopAndVerify(false, 0)
}

func TestFailedUnlordHookBlocksNextLord(t *testing.T) {
	for _, end := range []string{"retry succeeds", "clear"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			f, busy := newBusyMountCluster(t, "legion-on-stop-failure = l block\nlegion-hook-timeout = l 2s\n")
			n1, n2 := f.Nodes[0], f.Nodes[1]
			epoch := f.awaitLord(n1)
			if out, code := f.Cohort("step-down", "l", "--data", n2.Data); code == 0 || !strings.Contains(out, "legion-on-stop-failure is block") {
				t.Errorf("step-down exited with %d: %s", code, out)
			}
			f.awaitUnlordFailed(true)
			harness.WaitUntil(t, "the hook is retried for longer than a revoked lease would last", func() bool { return f.unlordRuns()[epoch] > 14 })

			out, code := f.Cohort("status", "--data", n2.Data)
			if newest, _ := f.checker.NewestEpoch(); newest != epoch || code == 0 || !strings.Contains(out, "no-lord") {
				t.Errorf("epoch %d follows %d, and status exited with %d, want no next lord:\n%s", newest, epoch, code, out)
			}
			if strings.Contains(out, "start the missing members") {
				t.Errorf("status suggests the wrong remedy:\n%s", out)
			}
			if end == "clear" {
				if out, code := f.Cohort("upgrade", "--data", n1.Data); code == 0 || !strings.Contains(out, "cohort legion clear") {
					t.Errorf("upgrade of the blocking node exited with %d: %s", code, out)
				}
			}

			at := heartbeat.Now()
			if end == "clear" {
				f.Cohort("legion", "clear", "l", "--data", n2.Data)
			} else if err := os.Remove(busy); err != nil {
				t.Fatal(err)
			}

			_, start := f.awaitNextEpoch(epoch)
			t.Logf("the next lord started after %v", start-at)
			if limit := time.Second + safety.ReleaseFailoverBound.During(at, start); start-at > limit {
				t.Errorf("the next lord started after %v, want at most %v", start-at, limit)
			}
			f.awaitUnlordFailed(false)
			f.stopAndVerify(false, 0)
		})
	}
}

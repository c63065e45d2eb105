//go:build integration

package failover

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

// stuckProcess matches the cause of a problem that names the process that waits for the volume.
const stuckProcess = `stat \(pid \d+\)`

// stuckCluster is a cluster whose programs record their starts, and can wait for a volume.
type stuckCluster struct {
	*harness.Cluster
	volume *volume.Volume
}

// newStuckCluster prepares n nodes with rising valors in the legion db. These words in ini are replaced by commands:
//
//   - RECORD WHAT appends "WHAT NODE EPOCH" to the file starts.
//   - USE_VOLUME records "daemon", and runs until it is stopped. On the last node it keeps accessing the volume.
//   - VOLUME is the mount point.
func newStuckCluster(t *testing.T, n int, kind volume.Kind, ini string) stuckCluster {
	v := volume.Mount(t, kind)
	c := harness.NewCluster(t, n, "", risingValor)
	t.Cleanup(v.Resume) // runs before the cluster's cleanup, which waits for the processes

	record := filepath.Join(c.Dir, "record")
	harness.WriteFile(t, record, fmt.Sprintf("echo $1 $COHORT_NODE $COHORT_EPOCH >> %s/starts\n", c.Dir))
	user := filepath.Join(c.Dir, "user")
	harness.WriteFile(t, user, fmt.Sprintf(`sh %s daemon
test $COHORT_NODE = n%d || exec sleep 3600
while :; do stat %s/$$ >/dev/null 2>&1; sleep 0.1; done
`, record, n, v.Dir))

	words := strings.NewReplacer("RECORD", "sh "+record, "USE_VOLUME", "sh "+user, "VOLUME", v.Dir)
	harness.WriteFile(t, c.File, "[cohort]\ndaemons-stop-grace = 1s\nlegion-timing = db stop-grace=1s\n"+words.Replace(ini))
	return stuckCluster{c, v}
}

func (c stuckCluster) starts(prefix string) int { return strings.Count(c.FileText("starts"), prefix) }

func (c stuckCluster) awaitStarts(prefix string, n int) {
	c.T.Helper()
	harness.WaitUntil(c.T, fmt.Sprintf("%d starts of %q", n, prefix), func() bool { return c.starts(prefix) >= n })
}

// awaitProblem waits until p reports a problem of the kind whose cause matches pattern.
func awaitProblem(p *harness.Node, kind, pattern string) {
	p.Cluster.T.Helper()
	matches := func(problem api.Problem) bool {
		return problem.Kind == kind && regexp.MustCompile(pattern).MatchString(problem.Cause)
	}
	harness.WaitUntil(p.Cluster.T, p.Name+" reports "+kind+": "+pattern, func() bool {
		time.Sleep(100 * time.Millisecond)
		s, err := p.Status()
		return err == nil && slices.ContainsFunc(s.Health.Problems, matches)
	})
}

func TestLordWithHungDirectoryIsReplaced(t *testing.T) {
	t.Parallel()
	testHungLaunch(t, volume.Killable, func(dir string) []string { return []string{"--chdir", dir} })
}

// With a relative pidfile, the guardian enters the node's directory instead of the target of chdir.
func TestLordWithHungDirectoryAndRelativePidfileIsReplaced(t *testing.T) {
	t.Parallel()
	testHungLaunch(t, volume.Killable, func(dir string) []string {
		return []string{"--chdir", dir, "--legion-smart-attach-daemon", "db pid sleep 3600 & echo $! >pid"}
	})
}

// The guardian hangs in execve, when it closes its copy of the log's descriptor. Every reader of its files in /proc waits
// meanwhile, so this test cannot run in parallel with others.
func TestLordWithHungAccessLogIsReplaced(t *testing.T) {
	testHungLaunch(t, volume.Unkillable, func(dir string) []string { return []string{"--req-logger", "file:" + dir + "/access.log"} })
}

// testHungLaunch elects n2 while the volume hangs. Only n2 has the options that use the volume.
func testHungLaunch(t *testing.T, kind volume.Kind, options func(dir string) []string) {
	c := newStuckCluster(t, 3, kind, `legion-lord = db cmd:RECORD lord
legion-unlord = db cmd:RECORD unlord
legion-on-stop-failure = continue
legion-attach-daemon = db RECORD daemon; exec sleep 3600
`)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n2.Args = append(n2.Args, options(c.volume.Dir)...)
	c.StartHealthy()
	c.awaitStarts("daemon n3", 1)
	before := c.starts(" n2 ")
	onN1 := c.starts("daemon n1")

	c.volume.Hang()
	n3.StartAdmin("drain").Expect(0, "")
	c.awaitStarts("daemon n1", onN1+1)
	awaitProblem(n1, "standby-unhealthy", "n2 .*guardian has not started")
	n1.StartAdmin("legion clear db").Expect(0, "")
	n1.StartAdmin("step-down db --to n2").Expect(1, "guardian has not started")
	n1.WaitAdminOutput("legion", "n2 .*stuck")

	c.volume.Resume()
	harness.WaitUntil(t, "n2 is eligible", func() bool { return strings.Contains(n2.Log.String(), "no longer stuck") })
	if c.starts(" n2 ") != before {
		t.Errorf("the late guardian of n2 has run a program:\n%s", c.FileText("starts"))
	}

	onN2 := c.starts("daemon n2")
	n1.StartAdmin("drain").Expect(0, "")
	c.awaitStarts("daemon n2", onN2+1)
}

// The launch succeeds, and the guardian then waits for the pidfile. Its timer kills it, but it cannot exit.
func TestLordWhoseGuardianCannotExitIsReplaced(t *testing.T) {
	t.Parallel()
	c := newStuckCluster(t, 3, volume.Unkillable, "legion-attach-daemon = db RECORD daemon; exec sleep 3600\n")
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n2.Args = append(n2.Args, "--legion-smart-attach-daemon", fmt.Sprintf("db %s/pid sleep 3600 & echo $! >%[1]s/pid", c.volume.Dir))
	c.StartHealthy()
	c.awaitStarts("daemon n3", 1)
	onN1 := c.starts("daemon n1")

	c.volume.Hang()
	n3.StartAdmin("drain")
	c.awaitStarts("daemon n1", onN1+1)
	awaitProblem(n1, "process-stuck", "on n2, .*cohort-guardian")

	onN2 := c.starts("daemon n2")
	c.volume.Resume()
	n1.StartAdmin("drain")
	c.awaitStarts("daemon n2", onN2+1)
}

func TestReloadThatCannotStopDaemonFailsOver(t *testing.T) {
	t.Parallel()
	c := newStuckCluster(t, 3, volume.Unkillable, "legion-attach-daemon = db USE_VOLUME\n")
	n2, n3 := c.Nodes[1], c.Nodes[2]
	c.StartHealthy()
	c.awaitStarts("daemon n3", 1)
	onN2 := c.starts("daemon n2")

	c.volume.Hang()
	harness.WriteFile(t, c.File, strings.TrimSpace(c.FileText("node.ini"))+" changed\n")
	n3.StartAdmin("reload")
	c.awaitStarts("daemon n2", onN2+1)
	awaitProblem(n2, "standby-unhealthy", "n3 .*have not stopped")
	awaitProblem(n2, "process-stuck", stuckProcess)

	c.volume.Resume()
	c.awaitStarts("daemon n3", 2)
}

func TestNodeRestartsBesideStuckDaemons(t *testing.T) {
	t.Parallel()
	c := newStuckCluster(t, 1, volume.Unkillable, `attach-daemon = RECORD local; USE_VOLUME
legion-attach-daemon = db RECORD singleton; USE_VOLUME
legion-unlord = db cmd:RECORD unlord
`)
	n1 := c.Nodes[0]
	c.StartHealthy()
	c.awaitStarts("daemon", 2)

	c.volume.Hang()
	for restarts := 1; restarts <= 2; restarts++ { // the second sweep has only the state files of the first
		n1.Kill()
		n1.Start()
		c.WaitReady()
		c.awaitStarts("local", restarts+1)
		awaitProblem(n1, "process-stuck", stuckProcess+".*"+stuckProcess)
	}

	awaitProblem(n1, "no-lord", "previous run")
	if c.starts("singleton") != 1 || c.starts("unlord") != 0 {
		t.Errorf("the legion has run a program beside its stuck daemon:\n%s", c.FileText("starts"))
	}

	c.volume.Resume()
	c.awaitStarts("singleton", 2)
	if text := c.FileText("starts"); c.starts("unlord") != 1 || strings.Index(text, "unlord") > strings.LastIndex(text, "singleton") {
		t.Errorf("want one unlord hook before the next daemon:\n%s", text)
	}
	c.WaitHealthy()
}

func TestProcessThatSurvivesSIGKILLIsReportedUntilItEnds(t *testing.T) {
	const runJob = "cron run job"
	for name, tt := range map[string]struct{ ini, command string }{
		"local daemon":  {"attach-daemon2 = name=app,cmd=USE_VOLUME", "daemons restart app"},
		"legion daemon": {"legion-attach-daemon2 = db name=app,cmd=USE_VOLUME", "daemons restart app"},
		"job":           {"cron2 = name=job,month=2,day=29,hour=0,minute=0,harakiri=1 stat VOLUME/job", runJob},
		"legion job":    {"cron2 = name=job,legion=db,month=2,day=29,hour=0,minute=0,harakiri=1 stat VOLUME/job", runJob},
		"blocking stop": {
			"legion-attach-daemon = db USE_VOLUME\nlegion-unlord = db cmd:true\nlegion-hook-timeout = db 1s\nlegion-on-stop-failure = db block",
			"drain",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newStuckCluster(t, 1, volume.Unkillable, tt.ini+"\n")
			n1 := c.Nodes[0]
			c.StartHealthy()
			if tt.command != runJob {
				c.awaitStarts("daemon", 1)
			}

			c.volume.Hang()
			n1.StartAdmin(tt.command)
			awaitProblem(n1, "process-stuck", stuckProcess)

			c.volume.Resume()
			harness.WaitUntil(t, "the problem has cleared", func() bool {
				s, err := n1.Status()
				return err == nil && !slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool { return p.Kind == "process-stuck" })
			})
		})
	}
}

func TestLordHookMayTakeAMinute(t *testing.T) {
	t.Parallel()
	c := newStuckCluster(t, 3, volume.Killable, `legion-lord = db cmd:RECORD lord; stat VOLUME/mounted; true
legion-hook-timeout = db 5m
legion-preempt = db no
legion-attach-daemon = db RECORD daemon; exec sleep 3600
`)
	c.volume.Hang()
	c.StartAll()
	c.awaitStarts("lord", 1)
	time.Sleep(time.Minute)

	c.volume.Resume()
	c.awaitStarts("daemon", 1)
	if c.starts("lord") != 1 {
		t.Errorf("the lord changed during its hook:\n%s", c.FileText("starts"))
	}
}

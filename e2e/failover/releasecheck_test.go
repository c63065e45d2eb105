//go:build integration

package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

const (
	inRelease   = "[cohort]\nchdir = srv/current\n"
	probeTiming = "health-interval=200ms,health-timeout=20s,health-start=0"
	localWorker = "attach-daemon2 = name=worker,cmd=./run daemon sleep 1000,health=cmd:./run check," + probeTiming
)

func TestRestartFailsAtFirstProcessWithBrokenCheck(t *testing.T) {
	t.Parallel()
	r := newReleaseCluster(t, 3, inRelease+localWorker+"\n")
	r.StartHealthy()
	r.wantRuns("daemon", "old", "old", "old")
	before := r.Nodes[2].Log.String()

	r.link("broken")
	r.ExpectCommand(1, "never became healthy", "daemons", "restart", "worker", "--settle", "1s", "--data", r.node.Data)
	if later := strings.TrimPrefix(r.Nodes[2].Log.String(), before); strings.Contains(later, "daemon state changed") {
		t.Errorf("the restart reached the last node:\n%s", later)
	}

	r.link("old")
	r.admin("daemons restart worker --settle 1s")
	r.wantCheck("old")
}

func TestCheckEntersPathOnceAfterItsReleaseIsDeleted(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ lines, leaves string }{
		"daemon": {localWorker, "daemons restart worker --settle 0"},
		"machine": {
			"attach-daemon = ./run daemon sleep 1000\nlegion = l 100\nlegion-check = l interval=200ms,timeout=20s cmd:./run check", "reload",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReleaseNode(t, inRelease+tt.lines+"\n")
			r.start()
			r.link("new")
			r.shell("cp -a srv/old srv/copy; rm -r srv/old")
			r.wantCheck("new")

			r.link("broken")
			r.wantCheck("new")
			r.wantRuns("daemon", "old") // nothing has restarted it

			r.link("copy")
			r.admin(tt.leaves)
			r.wantCheck("old")
		})
	}
}

func TestCheckFindsRelativeHeartbeatOfNewRelease(t *testing.T) {
	t.Parallel()
	const worker = "legion = l 100\nlegion-attach-daemon2 = l name=worker," + probeTiming +
		",cmd=while touch beat; do sleep 0.05; done,health=cmd:rm beat"
	for name, ini := range map[string]string{
		"node's chdir":   inRelease + worker,
		"relative chdir": inRelease + worker + ",chdir=sub",
		"own chdir":      "[cohort]\n" + worker + fmt.Sprintf(",chdir=%%dsrv/current,uid=%d,gid=%[1]d", harness.DaemonUID),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReleaseNode(t, ini+"\n")
			harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities)
			r.shell("chmod -R 777 srv")
			r.StartHealthy()
			epoch := r.Epoch(r.node)

			r.link("new")
			r.admin("daemons restart worker --settle 2s")
			if r.Epoch(r.node) != epoch {
				t.Error("the restart caused a failover")
			}
		})
	}
}

func TestReplacedDirectoryBehavesLikeLink(t *testing.T) {
	t.Parallel()
	for name, ini := range map[string]string{
		"legion":    releaseConfig,
		"local":     inRelease + localWorker + "\n",
		"own chdir": "[cohort]\n" + localWorker + ",chdir=%dsrv/current\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReleaseNode(t, ini)
			r.shell("rm srv/current; mv srv/old srv/current")
			r.start()
			r.wantCheck("old")

			r.shell("mv srv/current srv/old; mv srv/new srv/current")
			r.wantCheck("old")
			r.admin("daemons restart worker --settle 1s")
			r.wantRuns("daemon", "old", "new")
			r.wantCheck("new")

			r.shell("mv srv/current srv/new; mv srv/broken srv/current")
			r.admin("upgrade")
			r.wantCheck("new")
			r.wantRuns("daemon")
		})
	}
}

func TestPausedNodeDoesNotKeepVolumeOfDaemonBusy(t *testing.T) {
	t.Parallel()
	r := newReleaseNode(t, `[cohort]
legion = l 100
legion-timing = l cleanup=5s
legion-lord = l cmd:mount --bind srv/old srv/new
legion-unlord = l cmd:umount srv/new && srv/old/run unlord
legion-on-stop-failure = continue
legion-attach-daemon2 = l chdir=srv/new,cmd=./run daemon sleep 1000,health=cmd:./run check,`+probeTiming+"\n")
	harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities) // skips the test without root
	r.node.Wrapper = []string{"unshare", "--mount"}
	r.start()
	r.wantCheck("old")

	r.node.PauseAndWait()
	r.wantRuns("unlord", "old")
}

func TestRolloutStopsReleaseWithBrokenRequiredCheck(t *testing.T) {
	t.Parallel()
	r := newReleaseCluster(t, 3, inRelease+"legion = l 100\nlegion-attach-daemon = l sleep 1000\n"+
		"legion-check = l required=yes,interval=1s,timeout=20s,start=0 cmd:./run check\n")
	r.StartHealthy()
	rollOut := func() *harness.Command { return r.node.StartAdmin("reload --all --settle 500ms") }

	r.link("broken")
	rollOut().Expect(1, "after 0 of 3")
	r.WaitLord()
	r.admin("legion clear l")
	rollOut().Expect(1, "no node was reloaded, because a required legion-check")

	r.link("new")
	rollOut().Expect(0, "")
	r.WaitHealthy()
}

func TestChecksEnterVolumeThatIsMountedOnChdir(t *testing.T) {
	t.Parallel()
	r := newReleaseNode(t, `[cohort]
chdir = srv/broken
hook-accepting = exec:mount --bind ../new %dsrv/broken
legion = l 100
legion-check = l required=yes,interval=200ms cmd:./run check
legion-attach-daemon2 = l cmd=./run daemon sleep 1000,health=cmd:./run health,`+probeTiming+"\n")
	harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities) // skips the test without root
	r.node.Wrapper = []string{"unshare", "--mount"}
	r.start()

	r.wantRuns("daemon", "new")
	if got := r.awaitRuns("health", 1)[0]; got != "new" {
		t.Errorf("the daemon's check ran from %s, want new", got)
	}
}

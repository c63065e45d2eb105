//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

const releaseConfig = `[cohort]
chdir = srv/current
legion = l 100
legion-lord = l cmd:./run lord
legion-unlord = l cmd:./run unlord
legion-on-stop-failure = continue
legion-attach-daemon2 = l name=worker,health=cmd:./run check,health-interval=200ms,health-timeout=20s,cmd=./run daemon sleep 1000
cron2 = name=local,every=8000h ./run local
cron2 = name=single,legion=l,every=8000h ./run single
cron2 = name=sub,legion=l,every=8000h,chdir=sub ../run sub
touch-exec = %dtouched ./run touch
alarm = ops cmd:./run alarm
log-alarm = ops touch command finished
`

// releaseScript records its release and its first argument, and executes the other arguments.
const releaseScript = `#!/bin/sh
echo %[1]s >>%[2]s/$1.runs
case %[1]s-$1 in broken-check | broken-unlord) exit 1; esac
shift
exec "$@"
`

// releaseNode is a node whose directory srv has the releases old, new and broken, and the link current.
type releaseNode struct {
	*harness.Cluster
	node *harness.Node
}

// newReleaseNode prepares a node without starting it. The link points to the old release.
func newReleaseNode(t *testing.T, ini string) releaseNode { return newReleaseCluster(t, 1, ini) }

// newReleaseCluster is like newReleaseNode for n nodes that share the releases.
func newReleaseCluster(t *testing.T, n int, ini string) releaseNode {
	c := harness.NewCluster(t, n, ini, nil)
	r := releaseNode{c, c.Nodes[0]}
	for _, name := range []string{"old", "new", "broken"} {
		r.shell("mkdir -p srv/" + name + "/sub")
		harness.WriteFile(t, filepath.Join(c.Dir, "srv", name, "run"), fmt.Sprintf(releaseScript, name, c.Dir))
	}
	r.shell("chmod -R 755 srv; touch touched")
	r.link("old")
	t.Cleanup(r.killAll)
	return r
}

// killAll kills the processes that run in a release. The harness finds a guardian only in the cluster's own directory.
func (r releaseNode) killAll() {
	harness.WaitUntil(r.T, "no process runs in a release", func() bool {
		links, _ := filepath.Glob("/proc/[0-9]*/cwd") // the pattern is valid
		none := true
		for _, link := range links {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(link)))
			if dir, _ := os.Readlink(link); err == nil && strings.HasPrefix(dir, r.Dir+"/srv/") {
				syscall.Kill(pid, syscall.SIGKILL) // it may have exited
				none = false
			}
		}
		return none
	})
}

func (r releaseNode) shell(script string) {
	r.T.Helper()
	harness.Output(r.T, r.Dir, "sh", "-ec", script)
}

func (r releaseNode) link(release string) {
	r.shell("ln -s " + release + " srv/next; mv -T srv/next srv/current")
}

func (r releaseNode) admin(args string) {
	r.T.Helper()
	r.ExpectCommand(0, "", append(strings.Fields(args), "--data", r.node.Data)...)
}

// dropPrivileges makes the node start as root, with the option uid.
func (r releaseNode) dropPrivileges() {
	harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities)
	r.node.Wrapper = nil
	r.node.Args = []string{"--uid", fmt.Sprint(harness.NodeUID), "--gid", fmt.Sprint(harness.NodeUID)}
}

func (r releaseNode) start() {
	r.StartAll()
	r.WaitReady()
	r.awaitRuns("daemon", 1)
}

// awaitRuns waits until a program has run n times, and returns the release of each run.
func (r releaseNode) awaitRuns(program string, n int) (releases []string) {
	r.T.Helper()
	harness.WaitUntil(r.T, fmt.Sprintf("%s has run %d times", program, n), func() bool {
		releases = strings.Fields(r.FileText(program + ".runs"))
		return len(releases) >= n
	})
	return releases
}

// wantRuns checks all runs of a program since the previous call.
func (r releaseNode) wantRuns(program string, want ...string) {
	r.T.Helper()
	if got := r.awaitRuns(program, len(want)); !slices.Equal(got, want) {
		r.T.Fatalf("%s ran from %v, want %v", program, got, want)
	}
	r.shell("rm -f " + program + ".runs")
}

func (r releaseNode) wantJobs(release string) {
	r.T.Helper()
	for _, job := range []string{"local", "single", "sub"} {
		r.admin("cron run " + job)
		r.wantRuns(job, release)
	}
}

func (r releaseNode) wantTouchAndAlarm(release string) {
	r.T.Helper()
	r.shell("touch touched")
	r.wantRuns("touch", release)
	r.wantRuns("alarm", release)
}

// wantCheck waits for more probes than a check needs to become unhealthy.
func (r releaseNode) wantCheck(release string) {
	r.T.Helper()
	r.shell("rm -f check.runs")
	if got := r.awaitRuns("check", 5); got[4] != release {
		r.T.Fatalf("the check ran from %v, want %s", got, release)
	}
}

func TestProgramsFollowReleaseLink(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(releaseNode){
		"same user":    func(releaseNode) {},
		"service user": func(r releaseNode) { harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities) },
		"uid":          releaseNode.dropPrivileges,
	} {
		for _, command := range []string{"daemons", "reload", "upgrade"} { // the first changes nothing
			t.Run(name+"/"+command, func(t *testing.T) {
				t.Parallel()
				r := newReleaseNode(t, releaseConfig)
				prepare(r)
				r.start()

				r.link("broken")
				r.wantJobs("broken")
				r.wantCheck("old")

				r.link("new")
				r.shell("rm -r srv/old")
				r.admin(command)
				r.wantJobs("new")
				r.wantTouchAndAlarm("new")
				r.wantCheck("new")
				r.wantRuns("lord", "old")
				r.wantRuns("daemon", "old") // nothing has restarted it

				r.admin("drain --force")
				r.wantRuns("unlord", "new")
				r.admin("drain --off")
				r.wantRuns("lord", "new")
				r.wantRuns("daemon", "new")

				r.link("broken")
				r.node.Stop()
				r.wantRuns("unlord", "new")
			})
		}
	}
}

// The node, the epoch and the link are each in a different release.
func TestUnlordHookUsesReleaseOfItsEpoch(t *testing.T) {
	t.Parallel()
	killGuardian := func(f *faultCluster, p *harness.Node) { f.sendSignal(syscall.SIGKILL, f.guardianPID(p)) }
	for name, fault := range map[string]func(*faultCluster, *harness.Node){
		"node killed":     func(_ *faultCluster, p *harness.Node) { p.Kill() },
		"guardian killed": killGuardian,
		"guardian killed after an upgrade": func(f *faultCluster, p *harness.Node) {
			f.ExpectCommand(0, "", "upgrade", "--data", p.Data)
			killGuardian(f, p)
		},
		"sweep": func(f *faultCluster, p *harness.Node) {
			p.PauseAndWait()
			killGuardian(f, p)
			p.Kill()
			p.Start()
		},
	} {
		for _, deleted := range []bool{false, true} {
			// The name becomes part of the binary's path, and env(1) would take a path with "=" for a variable.
			t.Run(fmt.Sprintf("%s/deleted %t", name, deleted), func(t *testing.T) {
				t.Parallel()
				r := newReleaseNode(t, strings.Replace(releaseConfig, "./run check", "true", 1))
				harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities)
				r.start()
				r.link("new")
				r.admin("drain --force")
				r.wantRuns("unlord", "old")
				r.admin("drain --off")
				r.wantRuns("daemon", "old", "new")

				r.link("broken")
				want := "new"
				if deleted {
					r.shell("rm -r srv/new")
					want = "broken"
				}
				fault(&faultCluster{Cluster: r.Cluster}, r.node)
				if got := r.awaitRuns("unlord", 1)[0]; got != want {
					t.Errorf("the unlord hook ran from %s, want %s", got, want)
				}
			})
		}
	}
}

func TestProgramsKeepInheritedRelease(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(releaseNode){
		"cd hook": func(r releaseNode) { r.node.Args = []string{"--hook-as-user", "cd:../old"} },
		"private parent": func(r releaseNode) {
			r.dropPrivileges()
			r.shell("chmod 700 srv; sed -i s,srv/current,srv/old, " + r.File)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReleaseNode(t, releaseConfig)
			prepare(r)
			r.link("new")
			r.start()

			r.wantRuns("lord", "old")
			r.wantJobs("old")
			r.wantTouchAndAlarm("old")
			r.wantCheck("old")
			r.node.Stop()
			r.wantRuns("unlord", "old")
		})
	}
}

func TestCronJobFailsIfItCannotEnterRelease(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"private release": "chown 0 srv/new; chmod 700 srv/new",
		"private parent":  "chown 0 srv; chmod 700 srv",
		"dangling link":   "rm -r srv/new",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newReleaseNode(t, releaseConfig+fmt.Sprintf("cron2 = name=app,every=8000h,uid=%d,gid=%[1]d ./run app\n", harness.DaemonUID))
			harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities)
			r.start()
			r.link("new")
			r.shell(script)

			for _, job := range []string{"app", "local", "single", "sub"} {
				r.ExpectCommand(1, "chdir "+r.Dir+"/srv/current", "cron", "run", job, "--data", r.node.Data)
				r.wantRuns(job)
			}
		})
	}
}

func TestJobOfOtherUserEntersItsDirectoryInCurrentRelease(t *testing.T) {
	t.Parallel()
	r := newReleaseNode(t, releaseConfig+fmt.Sprintf("cron2 = name=app,every=8000h,uid=%d,gid=%[1]d,chdir=sub ../run app\n", harness.DaemonUID))
	harness.RunAsServiceUser(r.Cluster, harness.UnitCapabilities)
	r.start()
	r.link("new")
	r.admin("cron run app")
	r.wantRuns("app", "new")

	// Only the job's user can enter this release.
	r.shell(fmt.Sprintf("chown %d srv/new; chmod 700 srv/new", harness.DaemonUID))
	r.admin("cron run app")
	r.wantRuns("app", "new")

	r.shell("rmdir srv/new/sub")
	r.ExpectCommand(1, "chdir sub", "cron", "run", "app", "--data", r.node.Data)
	r.wantRuns("app")
}

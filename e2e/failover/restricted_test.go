//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// newRestrictedNode prepares a node that runs as the packaged unit does, with these capabilities.
func newRestrictedNode(t *testing.T, capabilities, ini string) *harness.Node {
	t.Helper()
	c := harness.NewCluster(t, 1, "[cohort]\nlegion = l 100\n"+ini+"\n", nil)
	harness.RunAsServiceUser(c, capabilities)
	n := c.Nodes[0]
	n.Args = []string{"--app-socket", filepath.Join(c.Dir, n.Name+".sock")}
	return n
}

// mountProc makes n run with a /proc that has these options. flags are passed to unshare.
func mountProc(n *harness.Node, options string, flags ...string) {
	unshare := []string{testenv.RequireProgram(n.Cluster.T, "unshare"), "--mount"}
	mount := []string{"sh", "-ec", "mount -t proc -o " + options + ` proc /proc; exec "$@"`, "sh"}
	n.Wrapper = slices.Concat(unshare, flags, mount, n.Wrapper)
}

// wantRefusedStart starts n, which must exit with an error that contains message.
func wantRefusedStart(n *harness.Node, message string) {
	t := n.Cluster.T
	t.Helper()
	n.Start()
	harness.WaitUntil(t, "the node exits or is ready", func() bool { return !n.Running() || n.Readyz() == 200 })
	if n.Running() {
		t.Fatal("the node has started")
	}
	if n.Cmd.ProcessState.Success() || !strings.Contains(n.Log.String(), message) {
		t.Errorf("the node ended with %v, want an error with %q", n.Cmd.ProcessState, message)
	}
}

// wantRefusedReloads starts n, which must refuse a reload and an upgrade that add line, with an error that contains message.
func wantRefusedReloads(n *harness.Node, line, message string) {
	c := n.Cluster
	c.T.Helper()
	n.Start()
	c.WaitReady()

	harness.WriteFile(c.T, c.File, c.FileText("node.ini")+line+"\n")
	for _, command := range []string{"reload", "upgrade"} {
		if out, code := c.Cohort(command, "--data", n.Data); code == 0 || !strings.Contains(out, message) {
			c.T.Errorf("%s exited with %d, want an error with %q:\n%s", command, code, message, out)
		}
	}
	c.WaitReady()
}

const procAdvice = "mount /proc with gid="

func TestNodeWithProgramsRefusesHiddenProcesses(t *testing.T) {
	t.Parallel()
	for _, line := range []string{
		"attach-daemon = sleep 1000",
		"legion-attach-daemon = l sleep 1000",
		"legion-unlord = l cmd:true",
		"legion-node-left = l cmd:true",
		"legion-check = l cmd:true",
		"cron = @daily true",
		"touch-exec = file true",
		"exec-asap = touch ran",
	} {
		t.Run(strings.Fields(line)[0], func(t *testing.T) {
			t.Parallel()
			n := newRestrictedNode(t, harness.UnitCapabilities, line)
			mountProc(n, "hidepid=2")
			wantRefusedStart(n, procAdvice)
			if harness.Exists(filepath.Join(n.Cluster.Dir, "ran")) {
				t.Error("the hook has run")
			}
		})
	}

	t.Run("after the switch from root", func(t *testing.T) {
		t.Parallel()
		n := newRestrictedNode(t, harness.UnitCapabilities, fmt.Sprintf("uid = %d\ngid = %[1]d\nattach-daemon = sleep 1000", harness.NodeUID))
		n.Wrapper = nil
		mountProc(n, "hidepid=2")
		wantRefusedStart(n, procAdvice)
	})

	t.Run("reload of a node without programs", func(t *testing.T) {
		t.Parallel()
		n := newRestrictedNode(t, harness.UnitCapabilities, "alarm = mail cmd:true\nhook-asap = print:starting")
		mountProc(n, "hidepid=2")
		wantRefusedReloads(n, "attach-daemon = sleep 1000", procAdvice)
	})
}

func TestVisibilityOfProcessesDecidesWhetherNodeAndLockStart(t *testing.T) {
	t.Parallel()
	group := fmt.Sprint(",gid=", harness.NodeUID)
	container := []string{"--pid", "--fork", "--kill-child"}
	for name, tt := range map[string]struct {
		options, capability string
		flags               []string
		visible             bool
	}{
		"noaccess":                  {options: "hidepid=1"},
		"invisible":                 {options: "hidepid=2"},
		"ptraceable ignores gid":    {options: "hidepid=4" + group},
		"other group":               {options: "hidepid=2,gid=64009"},
		"container with hidepid":    {options: "hidepid=2", flags: container},
		"container":                 {options: "hidepid=0", flags: container, visible: true},
		"group":                     {options: "hidepid=2" + group, visible: true},
		"capability CAP_SYS_PTRACE": {options: "hidepid=2", capability: ",+sys_ptrace", visible: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newRestrictedNode(t, harness.UnitCapabilities+tt.capability, "attach-daemon = sleep 1000")
			mountProc(n, tt.options, tt.flags...)
			lock := n.AppCommand(append(slices.Clone(n.Wrapper), n.Binary, "lock", "x", "--timeout", "1m", "--", "true")...)
			if !tt.visible {
				wantRefusedStart(n, procAdvice)
				lock.Launch().Expect(1, procAdvice)
				return
			}

			n.Start()
			n.Cluster.WaitReady()
			lock.Launch().Expect(0, "")
			n.Cluster.ExpectCommand(0, "", "upgrade", "--data", n.Data)
		})
	}
}

func TestProgramOfOtherUserNeedsCapKill(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}

	const message = "uid: the node cannot switch users without CAP_SETUID, CAP_SETGID and CAP_KILL"
	capabilities := strings.TrimSuffix(harness.UnitCapabilities, ",+kill")
	for name, line := range map[string]string{
		"daemon":        "attach-daemon2 = uid=%d,gid=%[1]d,cmd=sleep 1000",
		"legion daemon": "legion-attach-daemon2 = l uid=%d,gid=%[1]d,cmd=sleep 1000",
		"cron job":      "cron2 = every=8000h,uid=%d,gid=%[1]d true",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			other := fmt.Sprintf(line, harness.DaemonUID)
			wantRefusedStart(newRestrictedNode(t, capabilities, other), message)

			own := fmt.Sprintf("cron2 = name=own,every=8000h,uid=%d,gid=%[1]d id", harness.NodeUID)
			wantRefusedReloads(newRestrictedNode(t, capabilities, own), other, message)
		})
	}
}

// A witness or a gateway node can share the configuration of the other members, but never runs their programs.
func TestArbiterNeedsNoCapabilitiesForProgramsOfItsLegion(t *testing.T) {
	t.Parallel()
	const ini = `legion = db 0
legion-attach-daemon2 = db uid=%d,gid=%[1]d,cmd=sleep 1000
cron2 = legion=db,every=8000h,uid=%[1]d,gid=%[1]d true`
	n := newRestrictedNode(t, "+net_bind_service", fmt.Sprintf(ini, harness.DaemonUID))
	c := n.Cluster
	n.Start()
	harness.WaitUntil(t, "the node exits or is ready", func() bool { return !n.Running() || n.Readyz() == 200 })
	if !n.Running() {
		t.Fatal("the node has exited")
	}

	harness.WriteFile(t, c.File, strings.Replace(c.FileText("node.ini"), "legion = db 0", "legion = db 1", 1))
	if out, code := c.Cohort("reload", "--data", n.Data); code == 0 || !strings.Contains(out, "cannot switch users") {
		t.Errorf("the reload that raises the valor exited with %d:\n%s", code, out)
	}
}

//go:build integration

package failover

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// startWithAppUser starts a node as the packaged unit does, on a machine that has the account app. Its home directory is
// "home" in the cluster's directory, and has the mode 750. Only the node's user can enter the directory "private".
func startWithAppUser(t *testing.T, capabilities, ini string) *harness.Cluster {
	t.Helper()
	c := harness.NewCluster(t, 1, ini, nil)
	harness.RunAsServiceUser(c, capabilities)
	harness.WriteFile(t, filepath.Join(c.Dir, "passwd"), fmt.Sprintf("app:x:%d:%[1]d::%s/home:/bin/sh\n", harness.DaemonUID, c.Dir))

	prepare := fmt.Sprintf("install -d -m 750 -o %d -g %[1]d home; install -d -m 700 -o %d private; chmod 644 passwd; "+
		`mount --bind passwd /etc/passwd; export HOME=/var/lib/cohort USER=cohort LOGNAME=cohort; exec "$@"`, harness.DaemonUID, harness.NodeUID)
	for _, p := range c.Nodes {
		p.Wrapper = append([]string{testenv.RequireProgram(t, "unshare"), "--mount", "sh", "-ec", prepare, "sh"}, p.Wrapper...)
	}
	c.StartAll()
	c.WaitReady()
	c.WaitLord()
	return c
}

func TestProgramsGetHomeAndDirectoryOfTheirUser(t *testing.T) {
	t.Parallel()
	const report = `echo "$(id -u) ${HOME-none} ${USER-none} ${LOGNAME-none} $(readlink /proc/self/cwd)."`
	// cohort expands $(NAME) in its file, so the command is in a script.
	c := startWithAppUser(t, harness.UnitCapabilities, "[cohort]\nlegion = l 100\n")
	p := c.Nodes[0]
	if err := os.WriteFile(filepath.Join(c.Dir, "report"), []byte("#!/bin/sh\n"+report+"\nexec \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	wantLine := func(line string) {
		t.Helper()
		line = strings.ReplaceAll(line, "DIR", c.Dir)
		harness.WaitUntil(t, "a program prints "+line, func() bool { return strings.Contains(p.Log.String(), line+".") })
	}

	const ini = `[cohort]
legion = l 100
legion-attach-daemon2 = l name=home,uid=app,chdir=%dhome,cmd=mkdir -p ~/.cache && %dreport sleep 1000
attach-daemon2 = name=private,uid=app,chdir=private,env=HOME=/srv,cmd=%dreport sleep 1000
attach-daemon2 = name=number,uid=64003,gid=64003,cmd=%dreport sleep 1000
cron2 = name=lord,legion=l,every=1s,uid=app,chdir=home,env=USER=dump %dreport
cron2 = name=local,every=1s,uid=64004,gid=64004,chdir=/usr %dreport
`
	p.ReloadWith(ini, "exec")
	wantLine("64002 DIR/home app app DIR/home")
	wantLine("64002 /srv app app DIR/private")
	wantLine("64003 none none none DIR")
	wantLine("64002 DIR/home dump app DIR/home")
	wantLine("64004 none none none /usr")

	p.ReloadWith(ini+"env = LOGNAME=global\n", "exec")
	wantLine("64002 DIR/home app global DIR/home")
	wantLine("64003 none none global DIR")
}

// The job leaves a detached process, and both ignore SIGTERM. A reload adds it to a running lord.
func TestCronJobOfOtherUserIsAlwaysStopped(t *testing.T) {
	t.Parallel()
	const base = "[cohort]\nlegion = l 100\ndaemons-stop-grace = 500ms\nlegion-attach-daemon = l sleep 1000\n"
	for name, tt := range map[string]struct {
		keys  string
		fault func(f *faultCluster, lord *harness.Node)
	}{
		"harakiri":     {",harakiri=3", func(*faultCluster, *harness.Node) {}},
		"end of lease": {"", func(_ *faultCluster, lord *harness.Node) { lord.Signal(syscall.SIGSTOP) }},
		"guardian killed after an upgrade": {"", func(f *faultCluster, lord *harness.Node) {
			f.ExpectCommand(0, "", "upgrade", "--data", lord.Data)
			f.sendSignal(syscall.SIGKILL, f.guardianPID(lord))
		}},
		"node and guardian killed": {"", func(f *faultCluster, lord *harness.Node) {
			guardian := f.guardianPID(lord)
			f.sendSignal(syscall.SIGSTOP, guardian, lord.Cmd.Process.Pid)
			f.sendSignal(syscall.SIGKILL, guardian)
			lord.Kill()
			lord.Start()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startWithAppUser(t, harness.UnitCapabilities, base)
			lord := c.Nodes[0]
			epoch := c.Epoch(lord)
			lord.ReloadWith(base+"cron2 = name=dump,legion=l,every=1s,uid=app"+tt.keys+
				" mkdir ~/once || exit 0; trap '' TERM; (setsid sleep 90010 &); exec sleep 90010\n", "swap")
			count := func() int {
				return len(slices.DeleteFunc(c.Processes(), func(m harness.Process) bool { return m.Command != "sleep 90010" }))
			}
			harness.WaitUntil(t, "the job runs", func() bool { return count() == 2 })
			if c.Epoch(lord) != epoch {
				t.Fatal("the reload has replaced the guardian")
			}

			tt.fault(&faultCluster{Cluster: c}, lord)
			for end := time.Now().Add(15 * time.Second); count() > 0; time.Sleep(20 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatalf("the job is still running: %v", c.Processes())
				}
			}
		})
	}
}

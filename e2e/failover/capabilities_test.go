//go:build integration

package failover

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

const capabilitiesConfig = `[cohort]
legion = l 100
legion-vip = l 10.78.0.100/24 eth0
daemon-pid-namespace = %[1]s
legion-attach-daemon2 = l name=single,cmd=./record legion-daemon; exec sleep 90001
legion-attach-daemon2 = l name=single-other,uid=%[2]d,gid=%[2]d,cmd=./record legion-daemon-uid; exec sleep 90002
attach-daemon2 = name=own,cmd=./record daemon; exec sleep 90003
attach-daemon2 = name=other,uid=%[2]d,gid=%[2]d,cmd=./record daemon-uid; (setsid sleep 90004 &); exec sleep 90005
app = name=web,mount=/app,cmd=./record app; exec sleep 90006
mule = name=work,cmd=./record mule; exec sleep 90007
exec-asap = ./record startup-hook
legion-lord = l cmd:./record lord-hook
legion-check = l cmd:./record check
cron2 = name=job,every=1s ./record cron
touch-exec = touched ./record touch
alarm = ops cmd:./record alarm
route = ^/script cgi:%%drecord
`

// recordScript saves its own /proc/self/status in a file that is named after its argument, and works as a CGI script.
// It also records whether it can open the memory of the node.
const recordScript = `#!/bin/sh
name=${1:-cgi}
{ cat /proc/self/status; echo "NodeMemory: $( (: <"/proc/$(cat node.pid)/mem") 2>&1 && echo open)"; } >"$name.$$"
mv "$name.$$" "$name.status"
printf 'Content-Type: text/plain\n\n'
`

func TestServiceUserKeepsCapabilitiesAndProgramsGetNone(t *testing.T) {
	t.Parallel()
	h := vnet.NewHost(t)
	h.IP("link set lo up\nlink add name eth0 type veth peer name peer\nlink set eth0 up\nlink set peer up")
	c := harness.NewCluster(t, 1, fmt.Sprintf(capabilitiesConfig, "on", harness.DaemonUID), nil)
	harness.RunAsServiceUser(c, harness.UnitCapabilities)

	if err := os.WriteFile(filepath.Join(c.Dir, "record"), []byte(recordScript), 0o755); err != nil {
		t.Fatal(err)
	}
	p := c.Nodes[0]
	p.Namespace, p.HTTP, p.Args = h, "127.0.0.1:80", []string{"--pidfile", "node.pid"}

	run := func(args ...string) {
		t.Helper()
		if out, code := c.Cohort(append(args, "--data", p.Data)...); code != 0 {
			t.Fatalf("cohort %s: exit code %d: %s", args, code, out)
		}
	}

	find := func(command string) (pids []int) {
		for _, m := range c.Processes() {
			if m.Command == command {
				pids = append(pids, m.PID)
			}
		}
		return pids
	}

	requestScript := func() error {
		conn, err := net.Dial("tcp", p.HTTP)
		if err != nil {
			return err
		}
		defer conn.Close()
		fmt.Fprint(conn, "GET /script HTTP/1.0\r\n\r\n")
		_, err = http.ReadResponse(bufio.NewReader(conn), nil)
		return err
	}

	checkPrograms := func(when string, names ...string) {
		t.Helper()
		for _, name := range names {
			path := filepath.Join(c.Dir, name+".status")
			harness.WaitUntil(t, name+" runs "+when, func() bool { return harness.Exists(path) })
			status, _ := os.ReadFile(path) // on error the checks fail
			os.Remove(path)

			for _, set := range []string{"CapInh", "CapPrm", "CapEff", "CapAmb"} {
				if got := harness.ProcStatusField(status, set); got != "0000000000000000" {
					t.Errorf("%s: %s of %s = %q, want none", when, set, name, got)
				}
			}

			uid := harness.NodeUID
			if strings.HasSuffix(name, "-uid") {
				uid = harness.DaemonUID
			}
			if got := harness.ProcStatusField(status, "Uid"); !strings.HasPrefix(got, fmt.Sprint(uid, "\t")) {
				t.Errorf("%s: user of %s = %q, want %d", when, name, got, uid)
			}
			if got := harness.ProcStatusField(status, "NodeMemory"); name == "cgi" && !strings.HasSuffix(got, "Permission denied") {
				t.Errorf("%s: opening the node's memory: %q, want Permission denied", when, got)
			}
		}
	}

	checkNode := func(when string) {
		t.Helper()
		harness.WaitUntil(t, "the legion's daemons are isolated "+when, func() bool {
			s, err := p.Status()
			return err == nil && len(slices.DeleteFunc(s.Daemons, func(d api.Daemon) bool { return d.Legion == "" || !d.Isolated })) == 2
		})
		if out, _ := c.Cohort("status", "--data", p.Data); strings.Contains(out, "not isolated") {
			t.Errorf("%s: status has a notice:\n%s", when, out)
		}
		harness.WaitUntil(t, "the lord holds the floating IP "+when, func() bool { return holdsAddress(h, netip.MustParseAddr("10.78.0.100")) })

		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid)) // on error the checks fail
		for set, want := range map[string]string{"CapEff": harness.UnitCapabilityMask, "CapAmb": "0000000000000000"} {
			if got := harness.ProcStatusField(status, set); got != want {
				t.Errorf("%s: %s of the node = %q, want %s", when, set, got, want)
			}
		}

		harness.WaitUntil(t, "port 80 responds "+when, func() bool { return h.Inside(requestScript) == nil })
		run("alarm", "test", "ops")
		checkPrograms(when, "cgi", "alarm")
	}
	daemons := []string{"legion-daemon", "legion-daemon-uid", "daemon", "daemon-uid", "app", "mule"}

	p.Start()
	checkNode("after the start")
	harness.WriteFile(t, filepath.Join(c.Dir, "touched"), "")
	checkPrograms("after the start", append(daemons, "startup-hook", "lord-hook", "check", "cron", "touch")...)

	run("upgrade")
	checkNode("after an upgrade")
	run("daemons", "restart", "single-other", "--settle", "1s")
	checkPrograms("after an upgrade", "legion-daemon-uid")

	// The reloaded node probes for namespaces, and starts a guardian for the new daemon.
	harness.WriteFile(t, c.File, fmt.Sprintf(capabilitiesConfig+"attach-daemon2 = name=added,uid=%[2]d,gid=%[2]d,cmd=./record added-uid; exec sleep 90008\n", "on", harness.DaemonUID))
	run("reload")
	checkPrograms("after a reload", "added-uid")
	checkNode("after a reload")

	p.Stop()
	if left := c.Processes(); len(left) > 0 {
		t.Fatalf("processes after the node stopped: %v", left)
	}

	// Outside a namespace, a background process of another user outlives the node and its guardian, until the sweep.
	harness.WriteFile(t, c.File, fmt.Sprintf(capabilitiesConfig, "auto", harness.DaemonUID))
	p.Start()
	harness.WaitUntil(t, "the daemons run", func() bool { return len(find("sleep 90002")) == 1 && len(find("sleep 90004")) == 1 })

	orphan := find("sleep 90004")[0]
	p.Signal(syscall.SIGSTOP)
	for _, guardian := range reaper.Children(p.Cmd.Process.Pid) {
		_ = syscall.Kill(guardian, syscall.SIGKILL) // the guardian of a job may have exited
	}

	p.Kill()
	harness.WaitUntil(t, "the kernel kills the isolated daemon", func() bool { return len(find("sleep 90002")) == 0 })
	if !slices.Contains(find("sleep 90004"), orphan) {
		t.Fatal("the background process did not survive, so there is nothing to sweep")
	}

	p.Start()
	harness.WaitUntil(t, "the sweep kills the background process", func() bool { return !slices.Contains(find("sleep 90004"), orphan) })
	c.WaitLord()
	p.Stop()
}

func TestStatusOfEveryNodeSaysThatDaemonsAreNotIsolated(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 2, "[cohort]\nlegion-attach-daemon2 = l name=single,cmd=sleep 90011\n", func(i int) []string {
		return []string{"--legion", fmt.Sprint("l ", 100*(1-i))}
	})
	harness.RunAsServiceUser(c, "+net_bind_service")
	c.StartAll()
	const reason = "the node lacks CAP_SYS_ADMIN"

	for _, p := range c.Nodes {
		harness.WaitUntil(t, p.Name+" is healthy and prints the notice", func() bool {
			out, code := c.Cohort("status", "--data", p.Data)
			return code == 0 && strings.Contains(strings.Join(strings.Fields(out), " "),
				"notice the daemons of legion l on n1 are not isolated in a PID namespace, because "+reason+". If ")
		})

		for command, want := range map[string]string{
			"status --json":  `"notice": "the daemons of legion l on n1 are not isolated`,
			"daemons":        "single is not isolated in a PID namespace: " + reason,
			"daemons --json": `"not_isolated": "` + reason + `"`,
		} {
			if out, _ := c.Cohort(append(strings.Fields(command), "--data", p.Data)...); !strings.Contains(out, want) {
				t.Errorf("cohort %s on %s does not contain %q:\n%s", command, p.Name, want, out)
			}
		}
	}
}

func TestNodeAsPID1HasIsolationNoticeOnlyForOtherSupervisors(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = own 100\nlegion = other 100\n" +
		"legion-attach-daemon2 = own name=single,cmd=sleep 90013\n" +
		"legion-attach-daemon2 = other name=client,cmd=sleep 90014 && docker run image\nlegion-unlord = other cmd:true\n"
	c := harness.NewCluster(t, 1, ini, nil)
	harness.RunAsServiceUser(c, "+net_bind_service")
	p := c.Nodes[0]
	p.Wrapper = append([]string{testenv.RequireProgram(t, "unshare"), "--pid", "--fork", "--mount-proc"}, p.Wrapper...)
	p.Start()

	var s api.Status
	harness.WaitUntil(t, "the health report has both daemons", func() bool {
		s, _ = p.Status()
		return len(s.Health.Legions) == 2 && !slices.ContainsFunc(s.Health.Legions, func(l api.LegionHealth) bool {
			return len(l.Daemons) == 0 || l.Daemons[0].State != "running"
		})
	})

	reasons := map[string]string{"other": "it starts its work through docker"}
	for _, d := range s.Daemons {
		if d.Isolated || d.NotIsolated != reasons[d.Legion] {
			t.Errorf("daemon %s: isolated %t, reason %q", d.Name, d.Isolated, d.NotIsolated)
		}
	}

	for _, l := range s.Health.Legions {
		if (l.Notice != "") != (l.Name == "other") {
			t.Errorf("legion %s has the notice %q", l.Name, l.Notice)
		}
	}
}

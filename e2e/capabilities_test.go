//go:build integration

package e2e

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
	"github.com/cohortd/cohort/internal/testenv"
)

const (
	// unitCapabilities are those of the packaged systemd unit, in the notation of setpriv. unitCapabilityMask is the
	// same set as /proc shows it.
	unitCapabilities   = "+sys_admin,+net_admin,+net_raw,+net_bind_service,+setuid,+setgid,+kill"
	unitCapabilityMask = "00000000002034e0"

	nodeUID, daemonUID = 64001, 64002
)

// runAsServiceUser makes the nodes of c start as the packaged unit starts them, with the given ambient capabilities.
func runAsServiceUser(c *testCluster, capabilities string) {
	c.t.Helper()
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(c.t, "requires root")
	}

	must := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}

	program, err := os.ReadFile(binary) // its directory is private
	must(err)
	must(os.WriteFile(filepath.Join(c.dir, "cohort"), program, 0o755))
	for _, dir := range []string{filepath.Dir(c.dir), c.dir, filepath.Dir(c.nodes[0].data)} {
		must(os.Chmod(dir, 0o777))
	}

	must(os.Chown(c.file, nodeUID, nodeUID))
	must(os.Chown(filepath.Join(c.dir, "secret"), nodeUID, nodeUID))
	for _, p := range c.nodes {
		p.binary = filepath.Join(c.dir, "cohort")
		p.wrapper = []string{
			testenv.RequireProgram(c.t, "setpriv"), fmt.Sprint("--reuid=", nodeUID), fmt.Sprint("--regid=", nodeUID), "--clear-groups", "--no-new-privs",
			"--bounding-set=-all," + capabilities, "--inh-caps=-all," + capabilities, "--ambient-caps=-all," + capabilities,
		}
	}
}

// procStatusField returns one field of the text of /proc/PID/status.
func procStatusField(status []byte, name string) string {
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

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
	h := newLANHost(t)
	h.ip("link set lo up\nlink add name eth0 type veth peer name peer\nlink set eth0 up\nlink set peer up")
	c := newTestCluster(t, 1, fmt.Sprintf(capabilitiesConfig, "on", daemonUID), nil)
	runAsServiceUser(c, unitCapabilities)

	if err := os.WriteFile(filepath.Join(c.dir, "record"), []byte(recordScript), 0o755); err != nil {
		t.Fatal(err)
	}
	p := c.nodes[0]
	p.port, p.http, p.args = h, "127.0.0.1:80", []string{"--pidfile", "node.pid"}

	run := func(args ...string) {
		t.Helper()
		if out, code := c.cohort(append(args, "--data", p.data)...); code != 0 {
			t.Fatalf("cohort %s: exit code %d: %s", args, code, out)
		}
	}

	find := func(command string) (pids []int) {
		for _, m := range c.processes() {
			if m.command == command {
				pids = append(pids, m.pid)
			}
		}
		return pids
	}

	requestScript := func() error {
		conn, err := net.Dial("tcp", p.http)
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
			path := filepath.Join(c.dir, name+".status")
			waitUntil(t, name+" runs "+when, func() bool { return exists(path) })
			status, _ := os.ReadFile(path) // on error the checks fail
			os.Remove(path)

			for _, set := range []string{"CapInh", "CapPrm", "CapEff", "CapAmb"} {
				if got := procStatusField(status, set); got != "0000000000000000" {
					t.Errorf("%s: %s of %s = %q, want none", when, set, name, got)
				}
			}

			uid := nodeUID
			if strings.HasSuffix(name, "-uid") {
				uid = daemonUID
			}
			if got := procStatusField(status, "Uid"); !strings.HasPrefix(got, fmt.Sprint(uid, "\t")) {
				t.Errorf("%s: user of %s = %q, want %d", when, name, got, uid)
			}
			if got := procStatusField(status, "NodeMemory"); name == "cgi" && !strings.HasSuffix(got, "Permission denied") {
				t.Errorf("%s: opening the node's memory: %q, want Permission denied", when, got)
			}
		}
	}

	checkNode := func(when string) {
		t.Helper()
		waitUntil(t, "the legion's daemons are isolated "+when, func() bool {
			s, err := p.status()
			return err == nil && len(slices.DeleteFunc(s.Daemons, func(d api.Daemon) bool { return d.Legion == "" || !d.Isolated })) == 2
		})
		if out, _ := c.cohort("status", "--data", p.data); strings.Contains(out, "not isolated") {
			t.Errorf("%s: status has a notice:\n%s", when, out)
		}
		waitUntil(t, "the lord holds the floating IP "+when, func() bool { return h.holds(netip.MustParseAddr("10.78.0.100")) })

		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid)) // on error the checks fail
		for set, want := range map[string]string{"CapEff": unitCapabilityMask, "CapAmb": "0000000000000000"} {
			if got := procStatusField(status, set); got != want {
				t.Errorf("%s: %s of the node = %q, want %s", when, set, got, want)
			}
		}

		waitUntil(t, "port 80 responds "+when, func() bool { return h.inside(requestScript) == nil })
		run("alarm", "test", "ops")
		checkPrograms(when, "cgi", "alarm")
	}
	daemons := []string{"legion-daemon", "legion-daemon-uid", "daemon", "daemon-uid", "app", "mule"}

	p.start()
	checkNode("after the start")
	writeFile(t, filepath.Join(c.dir, "touched"), "")
	checkPrograms("after the start", append(daemons, "startup-hook", "lord-hook", "check", "cron", "touch")...)

	run("upgrade")
	checkNode("after an upgrade")
	run("daemons", "restart", "single-other")
	checkPrograms("after an upgrade", "legion-daemon-uid")

	// The reloaded node probes for namespaces, and starts a guardian for the new daemon.
	writeFile(t, c.file, fmt.Sprintf(capabilitiesConfig+"attach-daemon2 = name=added,uid=%[2]d,gid=%[2]d,cmd=./record added-uid; exec sleep 90008\n", "on", daemonUID))
	run("reload")
	checkPrograms("after a reload", "added-uid")
	checkNode("after a reload")

	p.stop()
	if left := c.processes(); len(left) > 0 {
		t.Fatalf("processes after the node stopped: %v", left)
	}

	// Outside a namespace, a background process of another user outlives the node and its guardian, until the sweep.
	writeFile(t, c.file, fmt.Sprintf(capabilitiesConfig, "auto", daemonUID))
	p.start()
	waitUntil(t, "the daemons run", func() bool { return len(find("sleep 90002")) == 1 && len(find("sleep 90004")) == 1 })

	orphan := find("sleep 90004")[0]
	p.signal(syscall.SIGSTOP)
	for _, guardian := range childrenOf(p.cmd.Process.Pid) {
		_ = syscall.Kill(guardian, syscall.SIGKILL) // the guardian of a job may have exited
	}

	p.kill()
	waitUntil(t, "the kernel kills the isolated daemon", func() bool { return len(find("sleep 90002")) == 0 })
	if !slices.Contains(find("sleep 90004"), orphan) {
		t.Fatal("the background process did not survive, so there is nothing to sweep")
	}

	p.start()
	waitUntil(t, "the sweep kills the background process", func() bool { return !slices.Contains(find("sleep 90004"), orphan) })
	c.waitLord()
	p.stop()
}

func TestStatusOfEveryNodeSaysThatDaemonsAreNotIsolated(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 2, "[cohort]\nlegion-attach-daemon2 = l name=single,cmd=sleep 90011\n", func(i int) []string {
		return []string{"--legion", fmt.Sprint("l ", 100*(1-i))}
	})
	runAsServiceUser(c, "+net_bind_service")
	c.startAll()
	const reason = "the node lacks CAP_SYS_ADMIN"

	for _, p := range c.nodes {
		waitUntil(t, p.name+" is healthy and prints the notice", func() bool {
			out, code := c.cohort("status", "--data", p.data)
			return code == 0 && strings.Contains(strings.Join(strings.Fields(out), " "),
				"notice the daemons of legion l on n1 are not isolated in a PID namespace, because "+reason+". If ")
		})

		for command, want := range map[string]string{
			"status --json":  `"notice": "the daemons of legion l on n1 are not isolated`,
			"daemons":        "single is not isolated in a PID namespace: " + reason,
			"daemons --json": `"not_isolated": "` + reason + `"`,
		} {
			if out, _ := c.cohort(append(strings.Fields(command), "--data", p.data)...); !strings.Contains(out, want) {
				t.Errorf("cohort %s on %s does not contain %q:\n%s", command, p.name, want, out)
			}
		}
	}
}

func TestNodeAsPID1HasIsolationNoticeOnlyForOtherSupervisors(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = own 100\nlegion = other 100\n" +
		"legion-attach-daemon2 = own name=single,cmd=sleep 90013\n" +
		"legion-attach-daemon2 = other name=client,cmd=sleep 90014 && docker run image\n"
	c := newTestCluster(t, 1, ini, nil)
	runAsServiceUser(c, "+net_bind_service")
	p := c.nodes[0]
	p.wrapper = append([]string{testenv.RequireProgram(t, "unshare"), "--pid", "--fork", "--mount-proc"}, p.wrapper...)
	p.start()

	var s api.Status
	waitUntil(t, "the health report has both daemons", func() bool {
		s, _ = p.status()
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

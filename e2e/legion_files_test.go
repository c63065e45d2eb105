//go:build integration

package e2e

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// legionHost runs the uWSGI files of testdata/legion unchanged. Its own network namespace, with multicast over loopback,
// makes their fixed ports available.
type legionHost struct {
	*testCluster
	lan *lanHost
}

func newLegionHost(t *testing.T) *legionHost {
	t.Parallel()
	h := &legionHost{testCluster: newTestCluster(t, 0, "", nil), lan: newLANHost(t)}
	h.lan.ip("link set lo up multicast on\nroute add 224.0.0.0/4 dev lo")
	var err error
	if h.dir, err = os.MkdirTemp("", "legion"); err != nil { // t.TempDir is too long for the path of a socket
		t.Fatal(err)
	}
	t.Cleanup(func() {
		h.killProcesses()
		os.RemoveAll(h.dir)
	})

	if err := os.CopyFS(h.dir, os.DirFS("testdata/legion")); err != nil {
		t.Fatal(err)
	}
	return h
}

// spawn starts a program in the namespace and the directory of h.
func (h *legionHost) spawn(p *nodeProcess, program string, args ...string) {
	h.t.Helper()
	p.cluster, p.log, p.done, p.cmd = h.testCluster, &logBuffer{}, make(chan struct{}), exec.Command(program, args...)
	p.cmd.Env = append(os.Environ(), h.envTag, "COHORT_DATA=")
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr, p.cmd.WaitDelay = h.dir, p.log, p.log, time.Second
	if err := h.lan.inside(p.cmd.Start); err != nil {
		h.t.Fatal(err)
	}
	go func() {
		defer close(p.done)
		_ = p.cmd.Wait() // callers check ProcessState
	}()
}

// run starts a node with the default name and data directory.
func (h *legionHost) run(file string, args ...string) *nodeProcess {
	h.t.Helper()
	sockets := func() []string {
		found, _ := filepath.Glob(filepath.Join(h.dir, "cohort-data", "*", api.SocketName)) // the pattern is valid
		return found
	}

	before, p := sockets(), &nodeProcess{name: file}
	h.spawn(p, binary, append([]string{"run", file}, args...)...)
	h.nodes = append(h.nodes, p)
	waitUntil(h.t, file+" is ready", func() bool { return !p.running() || strings.Contains(p.log.String(), "node ready") })

	added := slices.DeleteFunc(sockets(), func(s string) bool { return slices.Contains(before, s) })
	if len(added) != 1 {
		h.t.Fatalf("%s created the admin sockets %q, want one", file, added)
	}
	p.data = filepath.Dir(added[0])
	p.name = filepath.Base(p.data)
	return p
}

func (h *legionHost) read(file string) string {
	text, _ := os.ReadFile(filepath.Join(h.dir, file)) // a missing file counts as empty
	return string(text)
}

func (h *legionHost) dial(_ context.Context, network, addr string) (conn net.Conn, err error) {
	err = h.lan.inside(func() (err error) { conn, err = net.Dial(network, addr); return err })
	return conn, err
}

func (h *legionHost) get(port string) (status int, body string) {
	h.t.Helper()
	client := http.Client{Transport: &http.Transport{DialContext: h.dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://127.0.0.1:" + port + "/")
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		h.t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// openPorts returns those of the ports that accept connections.
func (h *legionHost) openPorts(ports ...string) (open []string) {
	for _, port := range ports {
		if conn, err := h.dial(h.t.Context(), "tcp", "127.0.0.1:"+port); err == nil {
			conn.Close()
			open = append(open, port)
		}
	}
	return open
}

// awaitAgreement waits until every running node shows the same lord, and returns that node.
func (h *legionHost) awaitAgreement() (lord *nodeProcess) {
	h.t.Helper()
	waitUntil(h.t, "all nodes show the same lord", func() bool {
		time.Sleep(100 * time.Millisecond)
		lord = h.lord()
		return lord != nil && !slices.ContainsFunc(h.nodes, func(p *nodeProcess) bool {
			s, err := p.status()
			return p.running() && (err != nil || s.Legions[0].Lord != lord.name || s.Legions[0].Votes != len(s.Legions[0].Members) || !allVoteFor(s, lord))
		})
	})
	return lord
}

func allVoteFor(s api.Status, lord *nodeProcess) bool {
	return !slices.ContainsFunc(s.Legions[0].Members, func(m api.LegionMember) bool { return m.Vote != lord.name })
}

// The legion example of the uWSGI 1.9.9 release notes starts twice in one directory.
func TestReleaseNotesLegionFileRunsUnchanged(t *testing.T) {
	testenv.RequireProgram(t, "memcached")
	testenv.RequireProgram(t, "gunicorn")
	h := newLegionHost(t)
	writeFile(t, filepath.Join(h.dir, "second.ini"), strings.NewReplacer(
		"8081", "8082", "2101", "2102", "10001", "10003", "10002", "10004", "memcached.pid", "memcached2.pid",
	).Replace(h.read("release-legion.ini")))
	t.Cleanup(func() {
		os.Remove("/tmp/memcached.pid")
		os.Remove("/tmp/memcached2.pid")
	})

	first, second := h.run("release-legion.ini"), h.run("second.ini")
	for _, port := range []string{"8081", "8082"} {
		if status, body := h.get(port); status != http.StatusOK || !strings.HasPrefix(body, "none addr='127.0.0.1'") {
			t.Errorf("port %s answered %d %q, want the response of demo.py", port, status, body)
		}
	}

	ports := map[*nodeProcess][]string{first: {"10001", "10002"}, second: {"10003", "10004"}}
	awaitDaemons := func() *nodeProcess {
		t.Helper()
		lord := h.awaitAgreement()
		h.awaitMemcachedsOn(lord)
		waitUntil(t, "only the memcacheds of "+lord.name+" listen", func() bool {
			return slices.Equal(h.openPorts("10001", "10002", "10003", "10004"), ports[lord])
		})
		return lord
	}

	lord := awaitDaemons()
	lord.kill()
	next := awaitDaemons()
	next.stop()
	if left := h.memcacheds(); len(left) > 0 {
		t.Errorf("processes after both nodes have exited: %v", left)
	}
}

func TestWeakerNodeLeavesUWSGILordAlone(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"01-legion-address.ini", "01-two-lords-with-cluster.ini"} {
		t.Run(file, func(t *testing.T) {
			program := testenv.RequireProgram(t, "uwsgi-core")
			h := newLegionHost(t)
			h.spawn(&nodeProcess{}, program, "--die-on-term", "--ini", "01-peer-for-uwsgi.ini")
			p := h.run(file)
			time.Sleep(15 * time.Second)

			waitUntil(t, "uWSGI is lord and the node is healthy", func() bool {
				s, err := p.status()
				return err == nil && s.Legions[0].LordIsExternal && len(s.Health.Problems) == 0
			})
			if got := h.read("out"); got != "strong\n" {
				t.Errorf("the lord hooks wrote %q, want only that of uWSGI", got)
			}

			out, code := h.cohort("status")
			t.Log(out)
			if code != 0 || !strings.Contains(out, "is lord (external)") || !strings.Contains(out, "can give two lords") {
				t.Errorf("cohort status exited with %d, want 0, an external lord and the warning", code)
			}
		})
	}
}

func TestMulticastLegionHasOneLord(t *testing.T) {
	h := newLegionHost(t)
	ports := map[*nodeProcess]string{}
	for _, port := range []string{"8001", "8002"} {
		p := h.run("01-legion-multicast.ini", "--node", "n"+port, "--http-socket", "127.0.0.1:"+port,
			"--route-if", "lord:crew break:204 No Content", "--legion-cron", "crew 0 0 1 1 -1 true",
			"--legion-node-joined", "crew cmd:echo $COHORT_MEMBER_NAME >> joined")
		ports[p] = port
	}

	lord := h.awaitAgreement()
	epoch := h.epoch(lord)
	for p, port := range ports {
		if out, code := h.cohort("upgrade", "--data", p.data); code != 0 {
			t.Fatalf("cohort upgrade exited with %d: %s", code, out)
		}
		if status, _ := h.get(port); (status == http.StatusNoContent) != (p == lord) {
			t.Errorf("%s answered %d; the lord is %s", p.name, status, lord.name)
		}

		s, err := p.status()
		if err != nil {
			t.Fatal(err)
		}
		if out, code := h.cohort("cron", "run", s.Crons[0].Name, "--data", p.data); (code == 0) != (p == lord) || p != lord && !strings.Contains(out, lord.name) {
			t.Errorf("cohort cron run on %s exited with %d: %s; the lord is %s", p.name, code, out, lord.name)
		}
		if !strings.Contains(p.log.String(), "can give two lords") {
			t.Errorf("the log of %s has no warning about partitions", p.name)
		}
	}

	time.Sleep(7 * time.Second) // two rounds of announcements
	if got := slices.Sorted(strings.FieldsSeq(h.read("joined"))); !slices.Equal(got, []string{"n8001", "n8002"}) {
		t.Errorf("legion-node-joined ran for %q, want once for each node", got)
	}
	if now := h.awaitAgreement(); now != lord || h.epoch(now) != epoch {
		t.Errorf("after the reloads %s is lord in epoch %d, want %s in epoch %d", now.name, h.epoch(now), lord.name, epoch)
	}
}

func TestCheckExplainsLegionAddresses(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 0, "", nil)
	for file, want := range map[string]struct {
		code int
		text string
	}{
		"01-two-lords.ini":      {2, "Add the address"},
		"01-legion-address.ini": {0, "can give two lords. To switch to leases"},
	} {
		path, err := filepath.Abs(filepath.Join("testdata", "legion", file))
		if err != nil {
			t.Fatal(err)
		}
		if out, code := c.cohort("check", path); code != want.code || !strings.Contains(out, want.text) {
			t.Errorf("cohort check %s exited with %d:\n%s\nwant %d and %q", file, code, out, want.code, want.text)
		}
	}
}

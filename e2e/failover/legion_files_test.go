//go:build integration

package failover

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
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

// legionHost runs the uWSGI files of testdata/legion unchanged. Its own network namespace, with multicast over loopback,
// makes their fixed ports available.
type legionHost struct {
	*harness.Cluster
	lan *vnet.Host
}

func newLegionHost(t *testing.T) *legionHost {
	t.Parallel()
	h := &legionHost{Cluster: harness.NewCluster(t, 0, "", nil), lan: vnet.NewHost(t)}
	h.lan.IP("link set lo up multicast on\nroute add 224.0.0.0/4 dev lo")
	var err error
	if h.Dir, err = os.MkdirTemp("", "legion"); err != nil { // t.TempDir is too long for the path of a socket
		t.Fatal(err)
	}
	t.Cleanup(func() {
		h.KillProcesses()
		os.RemoveAll(h.Dir)
	})

	if err := os.CopyFS(h.Dir, os.DirFS("testdata/legion")); err != nil {
		t.Fatal(err)
	}
	return h
}

// spawn starts a program in the namespace and the directory of h.
func (h *legionHost) spawn(p *harness.Node, program string, args ...string) {
	h.T.Helper()
	p.Cluster, p.Log, p.Done, p.Cmd = h.Cluster, &harness.LogBuffer{}, make(chan struct{}), exec.Command(program, args...)
	p.Cmd.Env = append(os.Environ(), h.EnvTag, "COHORT_DATA=")
	p.Cmd.Dir, p.Cmd.Stdout, p.Cmd.Stderr, p.Cmd.WaitDelay = h.Dir, p.Log, p.Log, time.Second
	if err := h.lan.Inside(p.Cmd.Start); err != nil {
		h.T.Fatal(err)
	}
	go func() {
		defer close(p.Done)
		_ = p.Cmd.Wait() // callers check ProcessState
	}()
}

// run starts a node with the default name and data directory.
func (h *legionHost) run(file string, args ...string) *harness.Node {
	h.T.Helper()
	sockets := func() []string {
		found, _ := filepath.Glob(filepath.Join(h.Dir, "cohort-data", "*", api.SocketName)) // the pattern is valid
		return found
	}

	before, p := sockets(), &harness.Node{Name: file}
	h.spawn(p, harness.Binary, append([]string{"run", file}, args...)...)
	h.Nodes = append(h.Nodes, p)
	harness.WaitUntil(h.T, file+" is ready", func() bool { return !p.Running() || strings.Contains(p.Log.String(), "node ready") })

	added := slices.DeleteFunc(sockets(), func(s string) bool { return slices.Contains(before, s) })
	if len(added) != 1 {
		h.T.Fatalf("%s created the admin sockets %q, want one", file, added)
	}
	p.Data = filepath.Dir(added[0])
	p.Name = filepath.Base(p.Data)
	return p
}

func (h *legionHost) read(file string) string {
	text, _ := os.ReadFile(filepath.Join(h.Dir, file)) // a missing file counts as empty
	return string(text)
}

func (h *legionHost) dial(_ context.Context, network, addr string) (conn net.Conn, err error) {
	err = h.lan.Inside(func() (err error) { conn, err = net.Dial(network, addr); return err })
	return conn, err
}

func (h *legionHost) get(port string) (status int, body string) {
	h.T.Helper()
	client := http.Client{Transport: &http.Transport{DialContext: h.dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://127.0.0.1:" + port + "/")
	if err != nil {
		h.T.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		h.T.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// openPorts returns those of the ports that accept connections.
func (h *legionHost) openPorts(ports ...string) (open []string) {
	for _, port := range ports {
		if conn, err := h.dial(h.T.Context(), "tcp", "127.0.0.1:"+port); err == nil {
			conn.Close()
			open = append(open, port)
		}
	}
	return open
}

// awaitAgreement waits until every running node shows the same lord, and returns that node.
func (h *legionHost) awaitAgreement() (lord *harness.Node) {
	h.T.Helper()
	harness.WaitUntil(h.T, "all nodes show the same lord", func() bool {
		time.Sleep(100 * time.Millisecond)
		lord = h.Lord()
		return lord != nil && !slices.ContainsFunc(h.Nodes, func(p *harness.Node) bool {
			s, err := p.Status()
			return p.Running() && (err != nil || len(s.Legions) == 0 || s.Legions[0].Lord != lord.Name ||
				s.Legions[0].Votes != len(s.Legions[0].Members) || !allVoteFor(s, lord))
		})
	})
	return lord
}

func allVoteFor(s api.Status, lord *harness.Node) bool {
	return !slices.ContainsFunc(s.Legions[0].Members, func(m api.LegionMember) bool { return m.Vote != lord.Name })
}

// The legion example of the uWSGI 1.9.9 release notes starts twice in one directory.
func TestReleaseNotesLegionFileRunsUnchanged(t *testing.T) {
	testenv.RequireProgram(t, "memcached")
	testenv.RequireProgram(t, "gunicorn")
	h := newLegionHost(t)
	harness.WriteFile(t, filepath.Join(h.Dir, "second.ini"), strings.NewReplacer(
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

	ports := map[*harness.Node][]string{first: {"10001", "10002"}, second: {"10003", "10004"}}
	awaitDaemons := func() *harness.Node {
		t.Helper()
		lord := h.awaitAgreement()
		awaitMemcachedsOn(h.Cluster, lord)
		harness.WaitUntil(t, "only the memcacheds of "+lord.Name+" listen", func() bool {
			return slices.Equal(h.openPorts("10001", "10002", "10003", "10004"), ports[lord])
		})
		return lord
	}

	lord := awaitDaemons()
	lord.Kill()
	next := awaitDaemons()
	next.Stop()
	if left := memcacheds(h.Cluster); len(left) > 0 {
		t.Errorf("processes after both nodes have exited: %v", left)
	}
}

func TestWeakerNodeLeavesUWSGILordAlone(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"01-legion-address.ini", "01-two-lords-with-cluster.ini"} {
		t.Run(file, func(t *testing.T) {
			program := testenv.RequireProgram(t, "uwsgi-core")
			h := newLegionHost(t)
			h.spawn(&harness.Node{}, program, "--die-on-term", "--ini", "01-peer-for-uwsgi.ini")
			p := h.run(file)
			time.Sleep(15 * time.Second)

			harness.WaitUntil(t, "uWSGI is lord and the node is healthy", func() bool {
				s, err := p.Status()
				return err == nil && s.Legions[0].LordIsExternal && len(s.Health.Problems) == 0
			})
			if got := h.read("out"); got != "strong\n" {
				t.Errorf("the lord hooks wrote %q, want only that of uWSGI", got)
			}

			out, code := h.Cohort("status")
			t.Log(out)
			if code != 0 || !strings.Contains(out, "is lord (external)") || !strings.Contains(out, "can give two lords") {
				t.Errorf("cohort status exited with %d, want 0, an external lord and the warning", code)
			}
		})
	}
}

func TestMulticastLegionHasOneLord(t *testing.T) {
	h := newLegionHost(t)
	ports := map[*harness.Node]string{}
	for _, port := range []string{"8001", "8002"} {
		p := h.run("01-legion-multicast.ini", "--node", "n"+port, "--http-socket", "127.0.0.1:"+port,
			"--route-if", "lord:crew break:204 No Content", "--legion-cron", "crew 0 0 1 1 -1 true",
			"--legion-node-joined", "crew cmd:echo $COHORT_MEMBER_NAME >> joined")
		ports[p] = port
	}

	lord := h.awaitAgreement()
	epoch := h.Epoch(lord)
	for p, port := range ports {
		if out, code := h.Cohort("upgrade", "--data", p.Data); code != 0 {
			t.Fatalf("cohort upgrade exited with %d: %s", code, out)
		}
		if status, _ := h.get(port); (status == http.StatusNoContent) != (p == lord) {
			t.Errorf("%s answered %d; the lord is %s", p.Name, status, lord.Name)
		}

		s, err := p.Status()
		if err != nil {
			t.Fatal(err)
		}
		if out, code := h.Cohort("cron", "run", s.Crons[0].Name, "--data", p.Data); (code == 0) != (p == lord) || p != lord && !strings.Contains(out, lord.Name) {
			t.Errorf("cohort cron run on %s exited with %d: %s; the lord is %s", p.Name, code, out, lord.Name)
		}
		if !strings.Contains(p.Log.String(), "can give two lords") {
			t.Errorf("the log of %s has no warning about partitions", p.Name)
		}
	}

	time.Sleep(7 * time.Second) // two rounds of announcements
	if got := slices.Sorted(strings.FieldsSeq(h.read("joined"))); !slices.Equal(got, []string{"n8001", "n8002"}) {
		t.Errorf("legion-node-joined ran for %q, want once for each node", got)
	}
	if now := h.awaitAgreement(); now != lord || h.Epoch(now) != epoch {
		t.Errorf("after the reloads %s is lord in epoch %d, want %s in epoch %d", now.Name, h.Epoch(now), lord.Name, epoch)
	}
}

func TestCheckExplainsLegionAddresses(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 0, "", nil)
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
		if out, code := c.Cohort("check", path); code != want.code || !strings.Contains(out, want.text) {
			t.Errorf("cohort check %s exited with %d:\n%s\nwant %d and %q", file, code, out, want.code, want.text)
		}
	}
}

//go:build integration

package failover

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
	"github.com/cohortd/cohort/internal/testenv"
)

const (
	// bridgeIP is the first address of every machine, as in containers on different hosts. No peer reaches it.
	bridgeIP  = "172.18.0.3"
	nodeNames = "10.77.0.1 n1.test\n10.77.0.2 n2.test\n10.77.0.3 n3.test\n"
)

// newLateNamesCluster prepares nodes with two addresses each and no DNS server. setHosts replaces their /etc/hosts.
func newLateNamesCluster(t *testing.T, n int) (c *harness.Cluster, setHosts func(string)) {
	network := vnet.New(t, n)
	c = harness.NewCluster(t, n, "[cohort]\n", nil)
	hosts := filepath.Join(c.Dir, "hosts")
	harness.WriteFile(t, hosts, "")

	for i, p := range c.Nodes {
		machine := &vnet.Host{Port: *network.Ports[i], T: t}
		machine.IP("address add %s/32 dev lo", bridgeIP)
		p.Namespace = machine
		p.HTTP = ""
		p.Gossip = p.Name + ".test:7400"
		p.Args = []string{"--cluster", ":7400"}
		p.Wrapper = []string{testenv.RequireProgram(t, "unshare"), "-m", "sh", "-ec", `mount --bind "$0" /etc/hosts; exec "$@"`, hosts}
	}
	return c, func(text string) { harness.WriteFile(t, hosts, text) }
}

// awaitNodeStatus waits for a status that satisfies ok. The node must not exit.
func awaitNodeStatus(p *harness.Node, what string, ok func(api.Status) bool) {
	t := p.Cluster.T
	t.Helper()
	harness.WaitFor(t, p.Log, what, func() bool {
		if !p.Running() {
			t.Fatalf("%s exited while waiting for: %s", p.Name, what)
		}
		s, err := p.Status()
		return err == nil && ok(s)
	})
}

func awaitGuess(p *harness.Node) {
	p.Cluster.T.Helper()
	awaitNodeStatus(p, "a guessed address", func(s api.Status) bool {
		return s.Address == bridgeIP+":7400" && strings.Contains(s.BootstrapStatus, "cluster-advertise")
	})
}

func awaitMemberAtOwnAddress(p *harness.Node) {
	p.Cluster.T.Helper()
	want := "10.77.0." + p.Name[1:] + ":7400"
	awaitNodeStatus(p, "a member at "+want, func(s api.Status) bool { return s.Cluster != "" && s.Address == want })
}

func TestLateNamesFormCluster(t *testing.T) {
	t.Parallel()
	c, setHosts := newLateNamesCluster(t, 3)
	c.StartAll()
	for _, p := range c.Nodes {
		awaitGuess(p)
	}
	c.Nodes[0].WaitAdminOutput("status", `(?s)waiting for cluster-join to resolve.*cluster-advertise`)

	setHosts("10.77.0.1 n1.test\n") // one name is enough
	for _, p := range c.Nodes {
		awaitMemberAtOwnAddress(p)
	}
	c.WaitHealthy()
}

func TestLateNamesPassHealthChecksOfImages(t *testing.T) {
	t.Parallel()
	c, _ := newLateNamesCluster(t, 3)
	p := c.Nodes[0]
	p.Start()
	awaitGuess(p)

	for _, file := range []string{"Dockerfile", "packaging/Dockerfile"} {
		script := regexp.MustCompile(`(?m)^HEALTHCHECK .* CMD (.*)`).FindStringSubmatch(docpage.Read(t, file))[1]
		var args []string
		if json.Unmarshal([]byte(script), &args) == nil {
			script = strings.Join(args, " ")
		}

		check := p.AppCommand("env", "COHORT_DATA="+p.Data, "timeout", "3", "sh", "-c", script).Launch()
		if code := check.Code(); code != 0 {
			t.Errorf("the health check of %s exited with %d: %s%s", file, code, &check.Out, &check.ErrOut)
		}
	}
}

func TestLateNamesDelayBootstrapOfSoleNode(t *testing.T) {
	t.Parallel()
	c, setHosts := newLateNamesCluster(t, 1)
	p := c.Nodes[0]
	p.Start()
	awaitGuess(p)

	time.Sleep(3 * time.Second)
	if s, err := p.Status(); err != nil || s.Cluster != "" {
		t.Fatalf("cluster = %q, %v; want none", s.Cluster, err)
	}

	setHosts(nodeNames)
	awaitMemberAtOwnAddress(p)
}

func TestLateNamesThatSelectNoAddressStopNode(t *testing.T) {
	t.Parallel()
	c, setHosts := newLateNamesCluster(t, 1)
	p := c.Nodes[0]
	p.Start()
	awaitGuess(p)

	setHosts(nodeNames + bridgeIP + " n1.test\n")
	harness.WaitUntil(t, "the node exits", func() bool { return !p.Running() })

	const want = "cluster = :7400: this machine has several addresses: " + bridgeIP + ", 10.77.0.1; add cluster-advertise"
	log := p.Log.String()
	if p.Cmd.ProcessState.Success() || !strings.Contains(log, want) || strings.Contains(log, "bootstrapping") {
		t.Errorf("%v; want the error %q and no bootstrap", p.Cmd.ProcessState, want)
	}
}

func TestLateNamesLeaveRestartedMemberAtLastAddress(t *testing.T) {
	t.Parallel()
	c, setHosts := newLateNamesCluster(t, 3)
	setHosts(nodeNames)
	c.StartHealthy()
	p := c.Nodes[0]

	// The node saves its address in the background. If it does not, the restart fails.
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		saved, _ := os.ReadFile(filepath.Join(p.Data, "addresses"))
		if strings.Contains(string(saved), `"reached"`) {
			break
		}
	}
	p.Stop()

	for _, other := range c.Nodes {
		other.Gossip = "new-" + other.Gossip // the saved answers for the old names would select the address
	}
	p.Start()
	awaitMemberAtOwnAddress(p)
	c.WaitHealthy()
}

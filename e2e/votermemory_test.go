//go:build integration

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

const smallVoterMemory = 256 << 20

const smallVoterConfig = `[cohort]
legion = jobs 10 bf-cbc:voter-memory-secret
legion-attach-daemon = jobs exec sleep 3600
`

// smallVoters is the layout of the guide to gateway nodes: three voters that run a singleton and have no listener, and any
// number of gateways. Each voter has a memory cgroup of smallVoterMemory. The field nodes lists only the voters.
type smallVoters struct {
	*testCluster
	cgroups  []cgroup.Group
	gateways []*nodeProcess
	daemon   clusterProcess
}

// newSmallVoters prepares the voters without starting them. ini is appended to their configuration.
func newSmallVoters(t *testing.T, ini string) *smallVoters {
	t.Helper()
	return newVotersWithMemory(t, ini, smallVoterMemory)
}

// newVotersWithMemory is like newSmallVoters, with another memory limit in bytes.
func newVotersWithMemory(t *testing.T, ini string, memory int64) *smallVoters {
	t.Helper()
	v := &smallVoters{}
	for range 3 {
		v.cgroups = append(v.cgroups, cgroup.New(t, memory))
	}

	v.testCluster = newTestCluster(t, 3, smallVoterConfig+ini, nil)
	for i, p := range v.nodes {
		p.http = ""
		p.data = filepath.Join(v.dir, p.name) // files in /dev/shm would count as memory that cannot be reclaimed
		p.wrapper = append(v.cgroups[i].Wrapper(), "env", "-u", "GOGC")
	}
	return v
}

// startVoters starts the voters, and waits until the daemon runs.
func (v *smallVoters) startVoters() {
	v.t.Helper()
	v.startAll()
	v.awaitReady()
	waitUntil(v.t, "the daemon runs", func() bool {
		daemons := v.daemons()
		if len(daemons) != 1 || daemons[0].command != "sleep 3600" {
			return false
		}
		v.daemon = daemons[0]
		return true
	})
}

// newGatewayNode prepares a gateway node without starting it or adding it to the cluster's nodes. ini is appended to its
// configuration. The path /ping reports its readiness.
func (c *testCluster) newGatewayNode(name, ini string) *nodeProcess {
	c.t.Helper()
	p := &nodeProcess{name: name, cluster: c}
	p.data = filepath.Join(c.dir, p.name)
	p.gossip = testenv.FreeAddr(c.t)
	p.http = testenv.FreeAddr(c.t)
	p.config = filepath.Join(c.dir, p.name+".ini")
	writeFile(c.t, p.config, "[cohort]\ncluster-role = client\ndisable-logging = true\nroute = ^/ping$ health:\n"+ini)
	return p
}

// newGateway prepares the next gateway without starting it. ini is appended to its configuration.
func (v *smallVoters) newGateway(ini string) *nodeProcess {
	v.t.Helper()
	p := v.newGatewayNode(fmt.Sprintf("g%d", len(v.gateways)+1), ini)
	v.gateways = append(v.gateways, p)
	return p
}

// expectUndisturbed checks that no voter has been killed, and that the daemon has never been restarted.
func (v *smallVoters) expectUndisturbed() {
	v.t.Helper()
	for i, p := range v.nodes {
		v.cgroups[i].ExpectNoOOMKill(v.t)
		if !p.running() {
			v.t.Fatalf("%s has exited", p.name)
		}
	}
	if got := v.daemons(); !slices.Equal(got, []clusterProcess{v.daemon}) {
		v.t.Errorf("the daemons are %v, want %v", got, v.daemon)
	}
}

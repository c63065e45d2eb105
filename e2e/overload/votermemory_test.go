//go:build integration

package overload

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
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
	*harness.Cluster
	cgroups  []cgroup.Group
	gateways []*harness.Node
	daemon   harness.Process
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

	v.Cluster = harness.NewCluster(t, 3, smallVoterConfig+ini, nil)
	for i, p := range v.Nodes {
		p.HTTP = ""
		p.Data = filepath.Join(v.Dir, p.Name) // files in /dev/shm would count as memory that cannot be reclaimed
		p.Wrapper = append(v.cgroups[i].Wrapper(), "env", "-u", "GOGC")
	}
	return v
}

// startVoters starts the voters, and waits until the daemon runs.
func (v *smallVoters) startVoters() {
	v.T.Helper()
	v.StartAll()
	v.WaitReady()
	harness.WaitUntil(v.T, "the daemon runs", func() bool {
		daemons := v.Daemons()
		if len(daemons) != 1 || daemons[0].Command != "sleep 3600" {
			return false
		}
		v.daemon = daemons[0]
		return true
	})
}

// newGateway prepares the next gateway without starting it. ini is appended to its configuration.
func (v *smallVoters) newGateway(ini string) *harness.Node {
	v.T.Helper()
	p := v.NewGatewayNode(fmt.Sprintf("g%d", len(v.gateways)+1), ini)
	v.gateways = append(v.gateways, p)
	return p
}

// expectUndisturbed checks that no voter has been killed, and that the daemon has never been restarted.
func (v *smallVoters) expectUndisturbed() {
	v.T.Helper()
	for i, p := range v.Nodes {
		v.cgroups[i].ExpectNoOOMKill(v.T)
		if !p.Running() {
			v.T.Fatalf("%s has exited", p.Name)
		}
	}
	if got := v.Daemons(); !slices.Equal(got, []harness.Process{v.daemon}) {
		v.T.Errorf("the daemons are %v, want %v", got, v.daemon)
	}
}

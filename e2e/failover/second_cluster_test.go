//go:build integration

package failover

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

// TestRestoredSpareTakesNoDaemonAddressOrLock restores a backup on a spare machine, and starts it with the
// configuration of the cluster that is still running.
func TestRestoredSpareTakesNoDaemonAddressOrLock(t *testing.T) {
	const ini = `[cohort]
legion = l 10
legion-attach-daemon = l sleep 1000
legion-vip = l 10.78.0.100/24 eth0
`
	address := floatingIPs[0]
	l := newLAN(t)
	c := harness.NewCluster(t, 3, ini, nil)
	for i, p := range c.Nodes {
		p.Namespace = l.servers[i]
		p.Gossip = l.servers[i].Addr.String() + ":7400"
		p.HTTP = ""
	}

	c.StartHealthy()
	harness.WaitUntil(t, "production runs the daemon and holds the address", func() bool {
		return len(c.Daemons()) == 1 && len(l.holders(address)) == 1
	})

	productionLord := c.WaitLord()
	epoch := c.Epoch(productionLord)
	daemons := c.Daemons()
	holders := l.holders(address)

	// The spare is not in c.nodes, so it gets the cluster-join of production.
	spareHost := l.client
	spare := &harness.Node{
		Name:      "spare",
		Data:      filepath.Join(harness.MemoryDir(t), "spare"),
		Gossip:    spareHost.Addr.String() + ":7400",
		Namespace: spareHost,
		Cluster:   c,
		Args:      []string{"--cluster-expect", "1"}, // so that only yielding keeps it from granting
	}

	c.ExpectCommand(0, "bytes from node", "backup", "backup.tar", "--data", productionLord.Data)
	c.ExpectCommand(0, "restored from the backup", "restore", "backup.tar", "--data", spare.Data)
	spare.Start()
	defer func() {
		if t.Failed() {
			t.Logf("log of the spare:\n%s", spare.Log.Tail(12000))
		}
	}()

	harness.WaitUntil(t, "the spare leads its own cluster", func() bool {
		s, err := spare.Status()
		return err == nil && len(s.RaftGroups) > 0 && s.RaftGroups[0].Leader == spare.Name
	})

	// A restored node grants nothing until the old leases have expired, so the observation must last longer.
	observation := 3 * lord.Defaults().ExpiryWait()
	lock := spare.LockScript("job --data "+spare.Data+" --timeout "+observation.String(), "true")
	violations := map[string]bool{}
	for end := time.Now().Add(observation); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if got := c.Daemons(); !slices.Equal(got, daemons) {
			violations[fmt.Sprintf("the daemons are %v, want only %v", got, daemons)] = true
		}
		if holdsAddress(spareHost, address) {
			violations["the spare holds the floating address"] = true
		}
		if got := l.holders(address); !slices.Equal(got, holders) {
			violations[fmt.Sprintf("the production servers %v hold the floating address, want %v", got, holders)] = true
		}
	}

	for violation := range violations {
		t.Error(violation)
	}
	lock.Expect(75, "timed out")

	s, err := spare.Status()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool { return p.Kind == "foreign-cluster" }) {
		t.Errorf("the spare reports %+v, want foreign-cluster", s.Health.Problems)
	}

	if c.Lord() != productionLord || c.Epoch(productionLord) != epoch {
		t.Errorf("%s is no longer lord in epoch %d", productionLord.Name, epoch)
	}
	for _, p := range c.Nodes {
		c.ExpectCommand(0, "healthy", "status", "--data", p.Data)
	}
	c.ExpectCommand(0, "", "lock", "job", "--data", productionLord.Data, "--timeout", "30s", "--", "true")
	spare.Stop()
}

func TestYieldingLordRefusesReloadThatEndsItsEpoch(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = l 100\nlegion-attach-daemon = l sleep 1000\n"
	c := harness.NewCluster(t, 2, ini, func(int) []string { return []string{"--cluster-expect", "1"} }) // so that no node awaits a majority
	both := c.Nodes
	for _, p := range both { // each runs alone once
		c.Nodes = []*harness.Node{p}
		p.Start()
		c.WaitLord()
		p.Stop()
	}

	c.Nodes = both
	both[0].Start()
	first := c.WaitLord()
	both[1].Start()
	harness.WaitUntil(t, "the lord yields", func() bool { return strings.Contains(first.Log.String(), "kind=foreign-cluster") })
	epoch := c.Epoch(first)

	harness.WriteFile(t, c.File, strings.Replace(ini, "1000", "2000", 1))
	c.ExpectCommand(1, "would have no lord", "reload", "--data", first.Data)
	first.ReloadWith(ini+"attach-daemon = sleep 3000\n", "exec")
	if c.Lord() != first || c.Epoch(first) != epoch {
		t.Errorf("%s is no longer lord in epoch %d", first.Name, epoch)
	}
}

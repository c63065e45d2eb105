//go:build integration

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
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
	c := newTestCluster(t, 3, ini, nil)
	for i, p := range c.nodes {
		p.port = l.servers[i]
		p.gossip = l.servers[i].addr.String() + ":7400"
		p.http = ""
	}

	c.startAll()
	c.awaitReady()
	c.waitUntilHealthy()
	waitUntil(t, "production runs the daemon and holds the address", func() bool {
		return len(c.daemons()) == 1 && len(l.holders(address)) == 1
	})

	productionLord := c.waitLord()
	epoch := c.epoch(productionLord)
	daemons := c.daemons()
	holders := l.holders(address)

	// The spare is not in c.nodes, so it gets the cluster-join and cluster-expect of production.
	spareHost := l.client
	spare := &nodeProcess{
		name:    "spare",
		data:    filepath.Join(memoryDir(t), "spare"),
		gossip:  spareHost.addr.String() + ":7400",
		port:    spareHost,
		cluster: c,
	}

	c.expectCommand(0, "bytes from node", "backup", "backup.tar", "--data", productionLord.data)
	c.expectCommand(0, "restored from the backup", "restore", "backup.tar", "--data", spare.data)
	spare.start()
	defer func() {
		if t.Failed() {
			t.Logf("log of the spare:\n%s", spare.log.tail(12000))
		}
	}()

	waitUntil(t, "the spare leads its own cluster", func() bool {
		s, err := spare.status()
		return err == nil && len(s.RaftGroups) > 0 && s.RaftGroups[0].Leader == spare.name
	})

	// A restored node grants nothing until the old leases have expired, so the observation must last longer.
	observation := 3 * lord.Defaults().ExpiryWait()
	lock := spare.lockScript("job --data "+spare.data+" --timeout "+observation.String(), "true")
	violations := map[string]bool{}
	for end := time.Now().Add(observation); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if got := c.daemons(); !slices.Equal(got, daemons) {
			violations[fmt.Sprintf("the daemons are %v, want only %v", got, daemons)] = true
		}
		if spareHost.holds(address) {
			violations["the spare holds the floating address"] = true
		}
		if got := l.holders(address); !slices.Equal(got, holders) {
			violations[fmt.Sprintf("the production servers %v hold the floating address, want %v", got, holders)] = true
		}
	}

	for violation := range violations {
		t.Error(violation)
	}
	lock.expect(75, "timed out")

	s, err := spare.status()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool { return p.Kind == "foreign-cluster" }) {
		t.Errorf("the spare reports %+v, want foreign-cluster", s.Health.Problems)
	}

	if c.lord() != productionLord || c.epoch(productionLord) != epoch {
		t.Errorf("%s is no longer lord in epoch %d", productionLord.name, epoch)
	}
	for _, p := range c.nodes {
		c.expectCommand(0, "healthy", "status", "--data", p.data)
	}
	c.expectCommand(0, "", "lock", "job", "--data", productionLord.data, "--timeout", "30s", "--", "true")
	spare.stop()
}

func TestYieldingLordRefusesReloadThatEndsItsEpoch(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = l 100\nlegion-attach-daemon = l sleep 1000\n"
	c := newTestCluster(t, 2, ini, nil)
	both := c.nodes
	for _, p := range both { // each runs alone once
		c.nodes = []*nodeProcess{p}
		p.start()
		c.waitLord()
		p.stop()
	}

	c.nodes = both
	both[0].start()
	first := c.waitLord()
	both[1].start()
	waitUntil(t, "the lord yields", func() bool { return strings.Contains(first.log.String(), "kind=foreign-cluster") })
	epoch := c.epoch(first)

	writeFile(t, c.file, strings.Replace(ini, "1000", "2000", 1))
	c.expectCommand(1, "would have no lord", "reload", "--data", first.data)
	first.reloadWith(ini+"attach-daemon = sleep 3000\n", "exec")
	if c.lord() != first || c.epoch(first) != epoch {
		t.Errorf("%s is no longer lord in epoch %d", first.name, epoch)
	}
}

// Simulation harness: forming, joining and leaving a cluster.

package node

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// wantCluster checks that the machines are the voters of one cluster, report the given lord, and share a counter.
func (c *simCluster) wantCluster(lord *simMachine, all ...*simMachine) {
	c.t.Helper()
	c.eventually(10*time.Second, "all nodes are in one cluster and report the same lord", func() bool {
		for _, b := range all {
			n := b.running()
			id := n.control.ClusterID()
			if id == "" || id != all[0].running().control.ClusterID() || n.cluster.Self().Meta.ClusterID != id || b.blue().View().Lord != lord.id {
				return false
			}
		}
		return c.voters(all...) == len(all)
	})

	before := c.count(all[0], "together")
	for range 5 {
		for _, b := range all {
			c.mustInc(b, "together")
		}
	}

	for _, b := range all {
		if got, want := c.count(b, "together"), before+int64(5*len(all)); got != want {
			c.t.Errorf("%s counts %d, want %d", b.name, got, want)
		}
	}
}

// wantWaiting checks that m has no cluster, and that its explanation contains text.
func (m *simMachine) wantWaiting(text string) {
	m.w.t.Helper()
	if got := m.problemOfKind("no-cluster"); !strings.Contains(got.Cause+got.Remedy, text) {
		m.w.t.Errorf("%s: no-cluster = %+v, want %q\n%s", m.name, got, text, m.w.state())
	}
}

// addCluster starts size machines that list only each other and have a legion with the given name.
func (c *simCluster) addCluster(size int, legionName string) (members []*simMachine) {
	c.expect = size
	c.legion.Name = legionName
	for range size {
		members = append(members, c.add(len(c.all())+1, withDisk))
	}
	for _, b := range members {
		joins(addressesOf(members)...)(b)
		b.start()
	}
	return members
}

func addressesOf(machines []*simMachine) (ips []string) {
	for _, b := range machines {
		ips = append(ips, b.ip)
	}
	return ips
}

// tryLeave runs `cohort leave` on the machine. If that succeeds, it waits for the node to exit.
func (m *simMachine) tryLeave() error {
	m.w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := m.running().members.Leave(ctx); err != nil {
		return err
	}
	<-m.done
	m.markDead()
	if !errors.Is(m.err, ErrLeft) {
		m.w.t.Errorf("%s: Run = %v, want ErrLeft", m.name, m.err)
	}
	return nil
}

func testRejoinedVoter(t *testing.T, away time.Duration) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		w.mustInc(all[1], "n")
		w.makeLeader("control", all[1])
		w.makeLeader("cache", all[1])
		all[0].kill()
		<-all[0].done
		time.Sleep(away)
		all[0].start()
		time.Sleep(time.Second)
		w.net.Isolate(all[2].name)
		cut := time.Now()
		w.mustInc(all[1], "n")

		if took := time.Since(cut); took > defaultControlTimeout {
			w.t.Errorf("an increment took %v, want at most %v", took, defaultControlTimeout)
		}
		w.eventually(failoverBound()-time.Since(cut), "another node is lord", all[1].isLord)
	})
}

// joins sets cluster-join to the given hosts, or to nothing.
func joins(hosts ...string) machineOption {
	return func(b *simMachine) {
		b.cfg.Cluster.Join = []string{}
		for _, host := range hosts {
			b.cfg.Cluster.Join = append(b.cfg.Cluster.Join, host+":7400")
		}
	}
}

// resolveTo makes every name resolve to the given addresses.
func (c *simCluster) resolveTo(ips ...string) {
	c.net.SetDNS(func(context.Context, string) (addrs []netip.Addr, _ error) {
		for _, ip := range ips {
			addrs = append(addrs, netip.MustParseAddr(ip))
		}
		return addrs, nil
	})
}

//go:build integration

package operations

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/acmetest"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// addBareVoters makes the nodes of clients the clients of three new voters, which have no listener. It starts no node.
func addBareVoters(clients *harness.Cluster, ini string) *harness.Cluster {
	voters := harness.NewCluster(clients.T, 3, ini, nil)
	var join []string
	for i, p := range voters.Nodes {
		_, port, _ := net.SplitHostPort(p.Gossip)
		p.Gossip = fmt.Sprintf("127.0.0.%d:%s", 11+i, port) // the lord's host then differs from a client's
		p.HTTP = ""
		join = append(join, p.Gossip)
	}

	for i, p := range clients.Nodes {
		p.Name = fmt.Sprint("g", i+1)
		p.Args = append(p.Args, "--cluster-role", "client", "--cluster-join", strings.Join(join, ","))
	}
	return voters
}

func TestClientsOrderCertificateThatOutlivesThem(t *testing.T) {
	t.Parallel()
	c := acmetest.NewCluster(t, acmetest.Name, time.Hour)
	voters := addBareVoters(c.Cluster, "[cohort]\n")

	var other *harness.Node
	chosen := make(chan struct{})
	c.RouteTo(func(secure bool) string {
		<-chosen
		return c.Address(other, secure)
	})

	voters.StartAll()
	c.StartAll()
	ordering, other := c.AwaitOrder()
	close(chosen)
	first := c.AwaitCertificate(acmetest.Name, nil)
	if !strings.Contains(other.Log.String(), "challenge answered") {
		t.Errorf("%s did not answer the challenge of %s", other.Name, ordering.Name)
	}

	// The voters keep the certificate while no client runs.
	for _, p := range c.Nodes {
		p.Stop()
		c.Remove(p.Data)
	}
	c.StartAll()
	c.ExpectCertificate("after the replacement of all clients", first)
	c.ExpectOrders(1)
}

func TestClientsRenewCertificate(t *testing.T) {
	t.Parallel()
	c := acmetest.NewCluster(t, acmetest.Name, 30*time.Second)
	addBareVoters(c.Cluster, "[cohort]\n").StartAll()
	c.StartAll()
	first := c.AwaitCertificate(acmetest.Name, nil)
	c.AwaitCertificate(acmetest.Name, first)
}

func TestClientsUseLocksAndCachesThatVotersDoNotDefine(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 3, "[cohort]\ncache2 = name=hits,items=100,blocksize=8\nroute-run = cacheinc:key=all,name=hits\nroute-run = return:200\n", nil)
	voters := addBareVoters(c, "[cohort]\n")
	for _, p := range c.Nodes {
		p.Args = append(p.Args, "--app-socket", filepath.Join(c.Dir, p.Name+".sock"))
	}
	voters.StartAll()
	c.StartAll()
	c.WaitReady()

	for _, p := range c.Nodes {
		harness.WaitUntil(t, p.Name+" reads the cache", func() bool {
			_, err := p.Cache(api.CacheRequest{Verb: "get", Key: "all"})
			return err == nil
		})
		if got := httpcheck.GetStatus(p.HTTP); got != http.StatusOK {
			t.Fatalf("GET on %s = %d, want 200", p.Name, got)
		}
	}
	for _, p := range c.Nodes {
		if got, err := p.Cache(api.CacheRequest{Verb: "get", Key: "all"}); err != nil || got.Number == nil || *got.Number != 3 {
			t.Errorf("the counter on %s = %+v, %v; want 3", p.Name, got, err)
		}
	}

	holder := c.Nodes[0].LockScript("job", "echo $$; exec sleep 600")
	harness.WaitUntil(t, "the first command runs", func() bool { return holder.Out.String() != "" })
	waiter := c.Nodes[1].LockScript("job", "test ! -e /proc/"+strings.TrimSpace(holder.Out.String()))
	harness.WaitUntil(t, "a voter lists the waiter", func() bool {
		out, _ := c.Cohort("locks", "--json", "--data", voters.Nodes[0].Data)
		return strings.Contains(out, `"g1"`) && strings.Contains(out, `"g2"`)
	})

	c.Nodes[0].Kill()
	if code := waiter.Code(); code != 0 {
		t.Errorf("the second command exited with %d, want it to run after the first has exited: %s", code, waiter.ErrOut.String())
	}
}

func TestClientsForwardToLordAmongVoters(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort(t)
	c := harness.NewCluster(t, 3, fmt.Sprintf("[cohort]\nlegion = web 0\nroute-if = lord:web return:500\nroute-run = proxy:${lord[web]}:%d\n", port), nil)
	forwards := map[*harness.Node]string{}
	for _, p := range c.Nodes {
		forwards[p] = testenv.FreeAddr(t)
		p.Args = []string{"--legion-forward", fmt.Sprintf("web %s %d", forwards[p], port)}
	}

	// Each voter's daemon listens only on that voter's address, and responds with its own status.
	voters := addBareVoters(c, "[cohort]\nlegion = web 100\nlegion-preempt = no\n")
	empty := filepath.Join(c.Dir, "daemon.ini")
	harness.WriteFile(t, empty, "[cohort]\n")
	statuses := map[*harness.Node]int{}
	for i, p := range voters.Nodes {
		statuses[p] = 201 + i
		host, _, _ := net.SplitHostPort(p.Gossip)
		p.Args = []string{"--legion-attach-daemon", fmt.Sprintf("web %s run %s --data %s-daemon --http-socket %s:%d --route-run return:%d",
			harness.Binary, empty, p.Data, host, port, statuses[p])}
	}
	voters.StartAll()
	c.StartAll()

	for range 2 {
		lord := voters.WaitLord()
		for _, p := range c.Nodes {
			for _, addr := range []string{p.HTTP, forwards[p]} {
				harness.WaitUntil(t, fmt.Sprintf("%s of %s reaches %s", addr, p.Name, lord.Name), func() bool { return httpcheck.GetStatus(addr) == statuses[lord] })
			}
		}
		lord.Kill()
	}
}

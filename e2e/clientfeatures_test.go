//go:build integration

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// addBareVoters makes the nodes of clients the clients of three new voters, which have no listener. It starts no node.
func addBareVoters(clients *testCluster, ini string) *testCluster {
	voters := newTestCluster(clients.t, 3, ini, nil)
	var join []string
	for i, p := range voters.nodes {
		_, port, _ := net.SplitHostPort(p.gossip)
		p.gossip = fmt.Sprintf("127.0.0.%d:%s", 11+i, port) // the lord's host then differs from a client's
		p.http = ""
		join = append(join, p.gossip)
	}

	for i, p := range clients.nodes {
		p.name = fmt.Sprint("g", i+1)
		p.args = append(p.args, "--cluster-role", "client", "--cluster-join", strings.Join(join, ","))
	}
	return voters
}

func TestClientsOrderCertificateThatOutlivesThem(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, time.Hour)
	voters := addBareVoters(c.testCluster, "[cohort]\n")

	var other *nodeProcess
	chosen := make(chan struct{})
	c.routeTo(func(secure bool) string {
		<-chosen
		return c.address(other, secure)
	})

	voters.startAll()
	c.startAll()
	ordering, other := c.awaitOrder()
	close(chosen)
	first := c.awaitCertificate(acmeName, nil)
	if !strings.Contains(other.log.String(), "challenge answered") {
		t.Errorf("%s did not answer the challenge of %s", other.name, ordering.name)
	}

	// The voters keep the certificate while no client runs.
	for _, p := range c.nodes {
		p.stop()
		c.remove(p.data)
	}
	c.startAll()
	c.expectCertificate("after the replacement of all clients", first)
	c.expectOrders(1)
}

func TestClientsRenewCertificate(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, 30*time.Second)
	addBareVoters(c.testCluster, "[cohort]\n").startAll()
	c.startAll()
	first := c.awaitCertificate(acmeName, nil)
	c.awaitCertificate(acmeName, first)
}

func TestClientsUseLocksAndCachesThatVotersDoNotDefine(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3, "[cohort]\ncache2 = name=hits,items=100,blocksize=8\nroute-run = cacheinc:key=all,name=hits\nroute-run = return:200\n", nil)
	voters := addBareVoters(c, "[cohort]\n")
	for _, p := range c.nodes {
		p.args = append(p.args, "--app-socket", filepath.Join(c.dir, p.name+".sock"))
	}
	voters.startAll()
	c.startAll()
	c.awaitReady()

	for _, p := range c.nodes {
		waitUntil(t, p.name+" reads the cache", func() bool {
			_, err := p.cache(api.CacheRequest{Verb: "get", Key: "all"})
			return err == nil
		})
		if got := getStatus(p.http); got != http.StatusOK {
			t.Fatalf("GET on %s = %d, want 200", p.name, got)
		}
	}
	for _, p := range c.nodes {
		if got, err := p.cache(api.CacheRequest{Verb: "get", Key: "all"}); err != nil || got.Number == nil || *got.Number != 3 {
			t.Errorf("the counter on %s = %+v, %v; want 3", p.name, got, err)
		}
	}

	holder := c.nodes[0].lockScript("job", "echo $$; exec sleep 600")
	waitUntil(t, "the first command runs", func() bool { return holder.stdout.String() != "" })
	waiter := c.nodes[1].lockScript("job", "test ! -e /proc/"+strings.TrimSpace(holder.stdout.String()))
	waitUntil(t, "a voter lists the waiter", func() bool {
		out, _ := c.cohort("locks", "--json", "--data", voters.nodes[0].data)
		return strings.Contains(out, `"g1"`) && strings.Contains(out, `"g2"`)
	})

	c.nodes[0].kill()
	if code := waiter.code(); code != 0 {
		t.Errorf("the second command exited with %d, want it to run after the first has exited: %s", code, waiter.stderr.String())
	}
}

func TestClientsForwardToLordAmongVoters(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort(t)
	c := newTestCluster(t, 3, fmt.Sprintf("[cohort]\nlegion = web 0\nroute-if = lord:web return:500\nroute-run = proxy:${lord[web]}:%d\n", port), nil)
	forwards := map[*nodeProcess]string{}
	for _, p := range c.nodes {
		forwards[p] = testenv.FreeAddr(t)
		p.args = []string{"--legion-forward", fmt.Sprintf("web %s %d", forwards[p], port)}
	}

	// Each voter's daemon listens only on that voter's address, and responds with its own status.
	voters := addBareVoters(c, "[cohort]\nlegion = web 100\nlegion-preempt = no\n")
	empty := filepath.Join(c.dir, "daemon.ini")
	writeFile(t, empty, "[cohort]\n")
	statuses := map[*nodeProcess]int{}
	for i, p := range voters.nodes {
		statuses[p] = 201 + i
		host, _, _ := net.SplitHostPort(p.gossip)
		p.args = []string{"--legion-attach-daemon", fmt.Sprintf("web %s run %s --data %s-daemon --http-socket %s:%d --route-run return:%d",
			binary, empty, p.data, host, port, statuses[p])}
	}
	voters.startAll()
	c.startAll()

	for range 2 {
		lord := voters.waitLord()
		for _, p := range c.nodes {
			for _, addr := range []string{p.http, forwards[p]} {
				waitUntil(t, fmt.Sprintf("%s of %s reaches %s", addr, p.name, lord.name), func() bool { return getStatus(addr) == statuses[lord] })
			}
		}
		lord.kill()
	}
}

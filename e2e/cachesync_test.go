//go:build integration

package e2e

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestCacheSyncImportsFromUWSGIOnce checks that a cluster imports the cache of a running uWSGI exactly once and keeps
// counters numeric.
func TestCacheSyncImportsFromUWSGIOnce(t *testing.T) {
	t.Parallel()
	program := testenv.RequireProgram(t, "uwsgi")
	socket, web, dead := testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)
	log := &logBuffer{}
	peer := exec.Command(program, "--socket", socket, "--http-socket", web, "--master", "--die-on-term", "--plugin", "cache,router_cache",
		"--cache2", "name=c,items=100", "--add-cache-item", "c hello=world", "--route", "^/inc cacheinc:key=n,name=c,expires=1000", "--route", "^/inc break:200 OK")
	peer.Stdout, peer.Stderr = log, log
	if err := peer.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { peer.Process.Kill(); peer.Wait() }()

	inc := func() bool {
		res, err := http.Get("http://" + web + "/inc")
		if err == nil {
			res.Body.Close()
		}
		return err == nil && res.StatusCode == http.StatusOK
	}

	waitFor(t, log, "uWSGI responds", inc)
	inc()

	c := newTestCluster(t, 2, "[uwsgi]\ncache-sync = "+socket+"\ncache-sync = "+dead+",other\ncache2 = name=c,items=1000\ncache2 = name=other,items=10\n", nil)
	c.startAll()
	for _, n := range c.nodes {
		waitFor(t, n.log, n.name+" has the imported counter", func() bool {
			a, err := n.cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "n"})
			return err == nil && a.Number != nil && *a.Number == 2
		})

		waitFor(t, n.log, n.name+" has the imported text item", func() bool {
			a, err := n.cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "hello"})
			return err == nil && string(a.Value) == "world"
		})
		waitFor(t, n.log, n.name+" becomes ready despite the unreachable server", func() bool { return strings.Contains(n.log.tail(1<<20), "node ready") })
	}

	output := c.nodes[0].log.tail(1<<20) + c.nodes[1].log.tail(1<<20)
	if took := strings.Count(output, "imported cache"); took != 1 || !strings.Contains(output, "failed to import cache") {
		t.Errorf("%d nodes imported the cache, want one, and a log message about the unreachable server:\n%s", took, output)
	}

	n := c.nodes[0]
	if _, err := n.cache(api.CacheRequest{Verb: "del", Cache: "c", Key: "hello"}); err != nil {
		t.Fatal(err)
	}

	n.stop()
	n.log = nil
	n.start()
	waitFor(t, n.log, "the node restarts", func() bool { return strings.Contains(n.log.tail(1<<20), "node ready") })
	if a, err := n.cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "hello"}); err != nil || a.Found {
		t.Errorf("deleted item after a restart = %+v (%v), want not found", a, err)
	}
}

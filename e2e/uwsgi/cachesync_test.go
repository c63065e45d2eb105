//go:build integration

package uwsgi

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestCacheSyncImportsFromUWSGIOnce checks that a cluster imports the cache of a running uWSGI exactly once and keeps
// counters numeric.
func TestCacheSyncImportsFromUWSGIOnce(t *testing.T) {
	t.Parallel()
	program := testenv.RequireProgram(t, "uwsgi")
	socket, web, dead := testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)
	log := &harness.LogBuffer{}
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

	harness.WaitFor(t, log, "uWSGI responds", inc)
	inc()

	c := harness.NewCluster(t, 2, "[uwsgi]\ncache-sync = "+socket+"\ncache-sync = "+dead+",other\ncache2 = name=c,items=1000\ncache2 = name=other,items=10\n", nil)
	c.StartAll()
	for _, n := range c.Nodes {
		harness.WaitFor(t, n.Log, n.Name+" has the imported counter", func() bool {
			a, err := n.Cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "n"})
			return err == nil && a.Number != nil && *a.Number == 2
		})

		harness.WaitFor(t, n.Log, n.Name+" has the imported text item", func() bool {
			a, err := n.Cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "hello"})
			return err == nil && string(a.Value) == "world"
		})
		harness.WaitFor(t, n.Log, n.Name+" becomes ready despite the unreachable server", func() bool { return strings.Contains(n.Log.Tail(1<<20), "node ready") })
	}

	output := c.Nodes[0].Log.Tail(1<<20) + c.Nodes[1].Log.Tail(1<<20)
	if took := strings.Count(output, "imported cache"); took != 1 || !strings.Contains(output, "failed to import cache") {
		t.Errorf("%d nodes imported the cache, want one, and a log message about the unreachable server:\n%s", took, output)
	}

	n := c.Nodes[0]
	if _, err := n.Cache(api.CacheRequest{Verb: "del", Cache: "c", Key: "hello"}); err != nil {
		t.Fatal(err)
	}

	n.Stop()
	n.Log = nil
	n.Start()
	harness.WaitFor(t, n.Log, "the node restarts", func() bool { return strings.Contains(n.Log.Tail(1<<20), "node ready") })
	if a, err := n.Cache(api.CacheRequest{Verb: "get", Cache: "c", Key: "hello"}); err != nil || a.Found {
		t.Errorf("deleted item after a restart = %+v (%v), want not found", a, err)
	}
}

//go:build integration

package e2e

import (
	"maps"
	"net"
	"net/http"
	"os/exec"
	"strconv"
	"sync"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// Each of three Flask applications uses the memcached socket of a different node. The first requests race to create
// the counter with add, and the rest race to increment it.
func TestFlaskLimiterAdmitsExactlyTheLimitOnThreeNodes(t *testing.T) {
	const python, limit, clients, requestsEach = "/usr/bin/python3", 50, 12, 15
	if exec.Command(python, "-c", "import flask_limiter, pymemcache").Run() != nil {
		testenv.SkipOrFail(t, "python3-flask-limiter and python3-pymemcache are not installed")
	}
	sockets := []string{testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)}
	c := newTestCluster(t, len(sockets), "[uwsgi]\ncache2 = name=limits,items=100\n", func(i int) []string {
		return []string{"--memcached-socket", sockets[i]}
	})
	c.startAll()
	c.awaitReady()
	var apps []string
	for _, socket := range sockets {
		app := testenv.FreeAddr(t)
		cmd := exec.Command(python, "testdata/flask_limiter_app.py", app, socket, strconv.Itoa(limit))
		testservers.Run(t, cmd, func() bool { return acceptsConnections(socket) && acceptsConnections(app) })
		apps = append(apps, app)
	}

	var mu sync.Mutex
	var wg sync.WaitGroup
	statuses := map[int]int{}
	for i := range clients {
		wg.Go(func() {
			for range requestsEach {
				status := getStatus(apps[i%len(apps)])
				mu.Lock()
				statuses[status]++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if want := map[int]int{http.StatusOK: limit, http.StatusTooManyRequests: clients*requestsEach - limit}; !maps.Equal(statuses, want) {
		t.Errorf("responses by status are %v, want %v", statuses, want)
	}
}

func acceptsConnections(addr string) bool {
	c, err := net.Dial("tcp", addr)
	if err == nil {
		c.Close()
	}
	return err == nil
}

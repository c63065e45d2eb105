//go:build integration

package e2e

import (
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// The gateway unit and the containers run such a node.
func TestNodeWithoutCapabilitiesResetsNoRequestWhenItStops(t *testing.T) {
	const stops, clients = 15, 8
	c := newTestCluster(t, 1, "[cohort]\nroute-run = return:200\n", nil)
	runAsServiceUser(c, "-all")
	p := c.nodes[0]
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

	for range stops {
		c.startAll()
		c.awaitReady()

		var served atomic.Int64
		var posting sync.WaitGroup
		for range clients {
			posting.Go(func() {
				for {
					resp, err := client.Post("http://"+p.http, "text/plain", strings.NewReader("x"))
					if errors.Is(err, syscall.ECONNREFUSED) {
						return
					}
					if err != nil {
						t.Errorf("a request got no response: %v", err)
						return
					}
					resp.Body.Close()
					served.Add(1)
				}
			})
		}

		waitUntil(t, "the clients are served", func() bool { return served.Load() > 200 })
		p.stop()
		posting.Wait()
	}
}

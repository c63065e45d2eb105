//go:build integration

package operations

import (
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// The gateway unit and the containers run such a node.
func TestNodeWithoutCapabilitiesResetsNoRequestWhenItStops(t *testing.T) {
	const stops, clients = 15, 8
	c := harness.NewCluster(t, 1, "[cohort]\nroute-run = return:200\n", nil)
	harness.RunAsServiceUser(c, "-all")
	p := c.Nodes[0]
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

	for range stops {
		c.StartAll()
		c.WaitReady()

		var served atomic.Int64
		var posting sync.WaitGroup
		for range clients {
			posting.Go(func() {
				for {
					resp, err := client.Post("http://"+p.HTTP, "text/plain", strings.NewReader("x"))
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

		harness.WaitUntil(t, "the clients are served", func() bool { return served.Load() > 200 })
		p.Stop()
		posting.Wait()
	}
}

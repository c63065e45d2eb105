package e2e

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/testenv/memnet"
	"github.com/cohortd/cohort/node"
)

// clusterKeys derives the cluster keys once, because key derivation is deliberately slow. Call it first outside any
// synctest bubble.
var clusterKeys = sync.OnceValues(func() (*cluster.Keys, error) {
	return cluster.DeriveKeys(nil, "a secret of the tests, long enough", "", "cohort")
})

// startLimiterExample runs examples/limiter.ini on n nodes connected by an in-memory network, and returns the HTTP
// handler of each node.
func startLimiterExample(t *testing.T, n int) []http.Handler {
	t.Helper()
	k, err := clusterKeys()
	if err != nil {
		t.Fatal(err)
	}

	net := memnet.New(t)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	t.Cleanup(func() {
		stop()
		running.Wait()
	})

	var handlers []http.Handler
	var started []chan struct{}
	for i := range n {
		ip := fmt.Sprintf("10.0.0.%d", i+1)
		cfg, err := config.Load("../examples/limiter.ini", []string{
			"--node", fmt.Sprintf("n%d", i+1), "--cluster", ":7400", "--cluster-expect", fmt.Sprint(n),
			"--cluster-join", "10.0.0.1:7400", "--cluster-secret", "a secret of the tests, long enough",
		}, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}

		cfg.Gateway.Listen = nil // real sockets do not work in a synctest bubble
		member, err := node.New(cfg, node.Deps{
			Network: net.Host(cfg.Node, ip), Clock: memnet.NewClock(1, time.Duration(i)*time.Hour), Keys: k,
			ID: cluster.NewIdentity("", 1), Memory: true,
		})
		if err != nil {
			t.Fatal(err)
		}

		up := make(chan struct{})
		running.Go(func() {
			if err := member.Run(ctx, func() { close(up) }); err != nil {
				t.Errorf("%s: Run = %v, want no error", cfg.Node, err)
			}
		})
		started = append(started, up)
		handlers = append(handlers, member.Handler())
	}

	for _, up := range started { // a handler must not be called before its node is ready
		<-up
	}
	return handlers
}

// TestLimiterExampleIsClusterWide sends requests round-robin to 1, 3 and 5 nodes in virtual time. As on a single uWSGI,
// 11 requests are allowed, and the next one is allowed when the 30 s window expires, even though blocked requests keep
// arriving.
func TestLimiterExampleIsClusterWide(t *testing.T) {
	if _, err := clusterKeys(); err != nil {
		t.Fatal(err)
	}
	for _, n := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := startLimiterExample(t, n)
				requests := 0
				request := func(addr string) int {
					resp := httptest.NewRecorder()
					r := httptest.NewRequest(http.MethodGet, "/", nil)
					r.RemoteAddr = addr + ":4711"
					nodes[requests%n].ServeHTTP(resp, r)
					requests++
					return resp.Code
				}

				for ready := time.Now().Add(20 * time.Second); request("192.0.2.9") != http.StatusOK; time.Sleep(100 * time.Millisecond) {
					if time.Now().After(ready) {
						t.Fatal("no request was allowed within 20s")
					}
				}

				time.Sleep(5 * time.Second) // let all nodes join
				start := time.Now()
				for i := range 20 {
					want := http.StatusOK
					if i >= 11 {
						want = http.StatusServiceUnavailable
					}
					if got := request("192.0.2.1"); got != want {
						t.Errorf("request %d from one address: status %d, want %d", i+1, got, want)
					}
				}

				if got := request("192.0.2.2"); got != http.StatusOK {
					t.Errorf("first request from another address: status %d, want 200", got)
				}
				for request("192.0.2.1") != http.StatusOK {
					if time.Since(start) > 33*time.Second {
						t.Fatal("requests are still blocked 33s after the first")
					}
					time.Sleep(100 * time.Millisecond)
				}

				if passed := time.Since(start); passed < 29*time.Second {
					t.Errorf("a request was allowed %v after the first, inside the 30s window", passed)
				}
			})
		})
	}
}

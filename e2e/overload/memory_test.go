//go:build integration

package overload

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

const localPageCacheConfig = `cache2 = name=pages,items=2000,blocksize=262144,scope=node,maxbytes=500M
route = ^/page/ cache:key=${REQUEST_URI},name=pages,content_type=text/plain
route = ^/page/ cachestore:key=${REQUEST_URI},name=pages
route = ^/page/ proxy:%s`

func TestNodeWithHalfOfItsMemoryInLocalCacheServesVisitors(t *testing.T) {
	const pages = 750
	page := strings.Repeat("p", 200_000)
	var misses atomic.Int64
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		misses.Add(1)
		w.Header().Set("Cache-Control", "public") // the clients send a cookie
		io.WriteString(w, page)
	}))
	t.Cleanup(upstream.Close)

	g := startLoadTestNode(t, loadTestSetup{memory: 256 << 20, options: fmt.Sprintf(localPageCacheConfig, upstream.Listener.Addr())})
	conn := g.connect(1, overHTTP1, clientDialer)[0]
	g.measure(func(*loadTestGateway) {
		for i := range 2 * pages {
			if err := conn.get(fmt.Sprint("/page/", i%pages), page); err != nil {
				t.Fatalf("request %d: %v", i, err)
			}
		}
	})

	g.expectNoOverload()
	if n := misses.Load(); n != pages {
		t.Errorf("the upstream received %d requests, want %d", n, pages)
	}
}

func TestEmbeddedNodeServesAfterHostLoadsHalfOfMemory(t *testing.T) {
	program := filepath.Join(t.TempDir(), "largehost")
	if err := testenv.Build(program, "./testdata/largehost"); err != nil {
		t.Fatal(err)
	}
	c := startFloodCluster(t, program, "")

	for start := time.Now(); time.Since(start) < 3*time.Second; time.Sleep(10 * time.Millisecond) { // spans several measurements
		if got := httpStatus("http://" + c.listeners[0]["http-socket"] + "/load"); got != http.StatusOK {
			t.Fatalf("status %d after %s", got, time.Since(start))
		}
	}
	c.cgroups[0].ExpectNoOOMKill(t)
}

const abandonedRequestsConfig = `http-timeout = 300
limit = name=slots,concurrency=20
route = ^/(hang|limited) limit:slots
route = ^/hang proxy:%s`

// Each address uses all its slots. Together, the requests would need more than the memory of the node.
func TestAbandonedRequestsAreEndedAndKeepTheirSlots(t *testing.T) {
	const addresses, slots = 125, 20
	for name, protocol := range map[string]string{"HTTP1": overHTTP1, "HTTP2": overHTTP2} {
		t.Run(name, func(t *testing.T) {
			var arrived [addresses]chan struct{}
			var admitted [addresses]atomic.Int64
			upstream := http.NewServeMux()
			for i := range arrived {
				arrived[i] = make(chan struct{}, slots)
				upstream.HandleFunc(fmt.Sprint("/hang/", i), func(_ http.ResponseWriter, r *http.Request) {
					if n := admitted[i].Add(1); n > slots {
						t.Errorf("address %d: %d admissions, with %d slots", i, n, slots)
						return
					}

					arrived[i] <- struct{}{}
					<-r.Context().Done()
				})
			}
			server := httptest.NewServer(upstream)
			t.Cleanup(server.Close)

			g := startLoadTestNode(t, loadTestSetup{memory: 256 << 20, options: fmt.Sprintf(abandonedRequestsConfig, server.Listener.Addr())})
			defer server.CloseClientConnections() // the shutdown would wait for the remaining requests

			fillSlots := func(g *loadTestGateway) {
				g.rampUp("addresses", addresses, func(i int) error { return abandonUntilLimited(g, protocol, i, arrived[i]) })
			}
			g.measure(fillSlots)

			start := time.Now()
			for ; getLimited(g, 0) != nil; time.Sleep(100 * time.Millisecond) {
				if time.Since(start) > 30*time.Second {
					t.Fatal("no request under another key was served for 30 s")
				}
			}

			t.Logf("another key was served after %s", time.Since(start))

			fillSlots(g) // a slot that was freed would now admit one request too many

			totals := httpcheck.ScrapeTotals(t, g.metrics)
			t.Logf("the node refused %v requests and connections", totals["cohort_overload_refused_total"])
			if totals["cohort_overload_closed_total"] == 0 {
				t.Error("the node has ended no request")
			}
		})
	}
}

// getLimited sends a request that needs a slot of the client's address.
func getLimited(g *loadTestGateway, client int) error {
	conn, err := dialLoadTestConn(g.t, clientDialer(client), g.addr, overHTTP1, harness.WaitTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	return conn.get("/limited", "0")
}

// abandonUntilLimited sends requests with large headers until one gets 429. It disconnects from each when it arrives at the
// upstream. It fails if none arrives for 30 s.
func abandonUntilLimited(g *loadTestGateway, protocol string, address int, arrived <-chan struct{}) error {
	req, err := http.NewRequest(http.MethodGet, fmt.Sprint("https://example.com/hang/", address), nil)
	if err != nil {
		return err
	}
	req.Header.Set("Cookie", strings.Repeat("c", 60_000))

	for last := time.Now(); time.Since(last) < 30*time.Second && !g.t.Failed(); {
		conn, err := dialLoadTestConn(g.t, clientDialer(firstAttacker+address), g.addr, protocol, harness.WaitTimeout)
		if err != nil {
			time.Sleep(time.Second)
			continue
		}

		limited := make(chan bool, 1)
		go func() {
			resp, err := conn.RoundTrip(req)
			if err == nil {
				resp.Body.Close()
			}
			limited <- err == nil && resp.StatusCode == http.StatusTooManyRequests
		}()

		done := false
		select {
		case <-arrived:
			last = time.Now()
		case done = <-limited:
		}

		conn.Close()
		if done {
			return nil
		}
	}

	g.t.Fail() // stops the other addresses
	return fmt.Errorf("address %d got no status 429", address)
}

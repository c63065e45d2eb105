//go:build integration

package limits

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// startProxyRecipe starts the nodes and the proxy of a section.
func startProxyRecipe(t *testing.T, section string) *recipeCluster {
	nodes := "Forward authentication"
	if strings.HasPrefix(section, "Behind") {
		nodes = "Behind nginx"
	}
	c := startRecipe(t, nodes)

	switch section {
	case "Behind HAProxy":
		file := filepath.Join(t.TempDir(), "haproxy.cfg")
		harness.WriteFile(t, file, strings.Replace(c.block(section, "haproxy"), "bind :80", "bind "+c.front, 1))
		c.runProxy(exec.Command(testenv.RequireProgram(t, "haproxy"), "-db", "-f", file))
	case "Caddy forward_auth":
		c.startCaddy(section)
	default:
		c.startNginx(section)
	}
	return c
}

func TestProxyRecipesServeOthersDuringCostlyRequests(t *testing.T) {
	commas := func(name string, fields, each int) string {
		return strings.Repeat(name+": "+strings.Repeat(",", each)+"\r\n", fields)
	}
	lines := func(n int) string { return strings.Repeat("a:b\r\n", n) }

	// By default, nginx accepts four buffers of 8 KiB, HAProxy 101 fields in 15 KiB, and Caddy 1 MiB.
	nginx := []string{commas("A", 4, 8000), commas("Trailer", 4, 8000), lines(480) + commas("A", 29, 1000), lines(990), lines(6000)}
	for section, headers := range map[string][]string{
		"Behind nginx":       nginx,
		"nginx auth_request": nginx,
		"Behind HAProxy":     {commas("A", 90, 150), commas("Trailer", 1, 14000)},
		"Caddy forward_auth": {commas("A", 1, 45000), lines(480) + commas("A", 1, 60000), lines(6000), commas("A", 1, 1000000)},
	} {
		t.Run(section, func(t *testing.T) {
			c := startProxyRecipe(t, section)
			for i, header := range headers {
				text := "GET /orders HTTP/1.1\r\nHost: " + c.front + "\r\n" + header + "\r\n"
				var flood sync.WaitGroup
				for range 90 {
					flood.Go(func() { httpcheck.RawStatuses(t, c.front, text, 1) })
				}

				other := func(int) *http.Response {
					return postFrom(t, fmt.Sprintf("127.0.1.%d", i+1), "http://"+c.front+"/orders")
				}
				httpcheck.ExpectStatuses(t, fmt.Sprint("during flood ", i), httpcheck.StatusCounts{200: 48}, other)
				flood.Wait()
				httpcheck.ExpectStatuses(t, fmt.Sprint("after flood ", i), httpcheck.StatusCounts{200: 16}, other)
			}
		})
	}
}

// A request to a stopped node waits for the proxy's timeout. With round-robin balancing, every client would soon wait.
func TestGatewayRecipesAvoidStoppedNode(t *testing.T) {
	for _, section := range []string{"Behind nginx", "Behind HAProxy"} {
		t.Run(section, func(t *testing.T) {
			c := startProxyRecipe(t, section)
			leader := c.Leader("cache")
			leader.Signal(syscall.SIGSTOP)
			defer leader.Kill()

			var clients sync.WaitGroup
			defer clients.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			var admitted atomic.Int64
			for range 8 {
				clients.Go(func() {
					req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.front+"/orders", nil) // the URL is valid
					for {
						resp, err := http.DefaultClient.Do(req)
						if err != nil {
							return
						}

						resp.Body.Close()
						if resp.StatusCode != http.StatusOK {
							return
						}
						admitted.Add(1)
					}
				})
			}
			harness.WaitUntil(t, "the other nodes have admitted 80 requests", func() bool { return admitted.Load() >= 80 })
		})
	}
}

// nginx counts a closed connection like a timeout, so a listener that closes them replaces a paused node.
func TestNginxRecipesSkipFailedNode(t *testing.T) {
	for _, section := range []string{"Behind nginx", "nginx auth_request"} {
		t.Run(section, func(t *testing.T) {
			var attempts atomic.Int64
			failed := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				attempts.Add(1)
				panic(http.ErrAbortHandler)
			}))
			defer failed.Close()
			healthy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			defer healthy.Close()

			c := &recipeCluster{Cluster: harness.NewCluster(t, 0, "", nil), front: testenv.FreeAddr(t)}
			pairs := []string{"listen 80", "listen " + c.front, "http://127.0.0.1:8000", healthy.URL}
			for i, node := range []*httptest.Server{failed, healthy, healthy} {
				for _, port := range []int{8080, 9000} {
					pairs = append(pairs, fmt.Sprintf("10.0.0.%d:%d", i+1, port), node.Listener.Addr().String())
				}
			}

			c.localizer = strings.NewReplacer(pairs...)
			c.startNginx(section)

			start := time.Now()
			for range 30 {
				if got := httpcheck.RawStatuses(t, c.front, "GET / HTTP/1.1\r\nHost: n\r\n\r\n", 1); !slices.Equal(got, []int{200}) {
					t.Fatalf("statuses %v, want 200", got)
				}
			}

			const failTimeout = 10 * time.Second
			if limit := 1 + int64(time.Since(start)/failTimeout); attempts.Load() > limit {
				t.Errorf("the failed node received %d requests, want at most %d", attempts.Load(), limit)
			}
		})
	}
}

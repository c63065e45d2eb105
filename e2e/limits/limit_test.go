//go:build integration

package limits

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestLimiterExampleMatchesUWSGI sends requests round-robin to three nodes and to one real uWSGI with the same
// configuration. Both must allow and block the same requests, and the window must expire even though only blocked
// requests arrive.
func TestLimiterExampleMatchesUWSGI(t *testing.T) {
	const window = 10 * time.Second // the example uses 30 s, which the long test keeps
	expires := "expires=10"
	if harness.IsLong(t) {
		expires = "expires=30"
	}

	ini := docpage.Example(t, "limiter.ini", "expires=30", expires)
	patient := strings.NewReplacer("as_num=1,", "as_num=1,deadline=30s,", expires, expires+",deadline=30s").Replace(ini)
	c := harness.NewCluster(t, 3, patient, nil)
	c.StartAll()
	c.WaitReady()
	peer := startUWSGI(t, ini)

	start := time.Now()
	for i := range 20 {
		p := c.Nodes[i%3]
		want := httpcheck.GetStatus(peer)
		if got := httpcheck.GetStatus(p.HTTP); isAllowed(got) != isAllowed(want) || isAllowed(got) != (i < 11) {
			t.Errorf("request %d: %s returned %d and uWSGI %d; want both to allow only the first 11", i+1, p.Name, got, want)
		}
	}

	if took := time.Since(start); took > window && !harness.IsLong(t) {
		t.Fatalf("20 requests took %s, longer than the window; this machine is too slow for the test", took)
	}
	i := 0
	harness.WaitUntil(t, "a request is allowed after the window", func() bool {
		i++
		return isAllowed(httpcheck.GetStatus(c.Nodes[i%3].HTTP))
	})
	if waited := time.Since(start); !harness.IsLong(t) && waited < window-time.Second {
		t.Errorf("a request was allowed %s after the first, inside the window of %s", waited, window)
	}
}

func isAllowed(status int) bool { return status == http.StatusOK }

// startUWSGI runs a real uWSGI with the routing and cache lines of ini, and returns its address.
func startUWSGI(t *testing.T, ini string) string {
	t.Helper()
	path := testenv.RequireProgram(t, "uwsgi")
	addr := testenv.FreeAddr(t)
	dir := t.TempDir()
	var lines []string

	for line := range strings.SplitSeq(ini, "\n") {
		if key, _, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(key, "route") || strings.HasPrefix(key, "cache2") {
			lines = append(lines, line)
		}
	}

	text := "[uwsgi]\nplugins = router_cache,notfound\nmaster = true\nhttp-socket = " + addr + "\n" + strings.Join(lines, "\n") + "\n"
	harness.WriteFile(t, dir+"/uwsgi.ini", text)
	cmd := exec.Command(path, "--ini", dir+"/uwsgi.ini")
	out := &harness.LogBuffer{}
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("uwsgi's log:\n%s", out.Tail(4000))
		}
	})

	harness.WaitUntil(t, "uwsgi listens", func() bool { return strings.Contains(out.String(), "spawned uWSGI") })
	return addr
}

// atomicLimitConfig increments and reads the counter in one operation, so the limit is exact under any concurrency.
const atomicLimitConfig = `[cohort]
cache2 = name=limiter,items=1000,blocksize=8
route = ^/(\w*) cacheinc:key=limit-$1,expires=60,var=N,deadline=60s
route-if = >:${N};%d break:503
route-run = return:200
`

// TestAtomicLimitIsExact sends requests from 64 clients to three nodes and checks that exactly the limit is allowed.
// Every second run kills the cache leader midway. Requests may then fail, but the limit must never be exceeded.
func TestAtomicLimitIsExact(t *testing.T) {
	const limit, clients = 500, 64
	c := harness.NewCluster(t, 3, fmt.Sprintf(atomicLimitConfig, limit), nil)
	c.StartAll()
	c.WaitReady()

	runs := 4
	if harness.IsLong(t) {
		runs = 20
	}

	for run := range runs {
		killing := run%2 == 1
		leader := cacheLeader(c)
		var passed, blocked, failed atomic.Int64
		var wg sync.WaitGroup

		for i := range clients {
			wg.Go(func() {
				client := http.Client{Timeout: 90 * time.Second, Transport: &http.Transport{}} // a separate connection pool per client
				defer client.CloseIdleConnections()
				for j := range 20 {
					p := c.Nodes[(i+j)%3]
					resp, err := client.Get(fmt.Sprintf("http://%s/run%d", p.HTTP, run))
					if err != nil {
						failed.Add(1) // sent to the killed node; it may or may not have been counted
						continue
					}

					resp.Body.Close()
					switch resp.StatusCode {
					case http.StatusOK:
						passed.Add(1)
					case http.StatusServiceUnavailable:
						blocked.Add(1)
					default:
						t.Errorf("unexpected status %s", resp.Status)
					}
				}
			})
		}

		if killing {
			harness.WaitUntil(t, "the load has started", func() bool { return passed.Load() > limit/10 })
			leader.Kill()
		}

		wg.Wait()
		t.Logf("run %d: leader killed %t, %d passed, %d blocked, %d failed", run, killing, passed.Load(), blocked.Load(), failed.Load())
		switch {
		case passed.Load() > limit:
			t.Errorf("run %d: %d requests passed, the limit is %d", run, passed.Load(), limit)
		case !killing && passed.Load() != limit:
			t.Errorf("run %d: %d requests passed, want exactly %d", run, passed.Load(), limit)
		case killing && passed.Load()+failed.Load() < limit:
			t.Errorf("run %d: %d passed and %d failed, fewer than the limit of %d", run, passed.Load(), failed.Load(), limit)
		}

		a, err := otherNodes(c, leader)[0].Cache(api.CacheRequest{Verb: "get", Key: fmt.Sprintf("limit-run%d", run)})
		if err != nil || a.Number == nil || *a.Number < passed.Load() {
			t.Errorf("run %d: the counter is %v (%v), want at least the %d that passed", run, a.Number, err, passed.Load())
		}
		if killing {
			leader.Start()
			c.WaitReady()
		}
	}
}

func otherNodes(c *harness.Cluster, p *harness.Node) []*harness.Node {
	var out []*harness.Node
	for _, o := range c.Nodes {
		if o != p && o.Running() {
			out = append(out, o)
		}
	}
	return out
}

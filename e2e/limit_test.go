//go:build integration

package e2e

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
	"github.com/cohortd/cohort/internal/testenv"
)

// exampleConfig returns a file from examples/ with the given old, new string pairs replaced. It removes http-socket
// lines, because each test node has its own address.
func exampleConfig(t *testing.T, name string, replace ...string) string {
	t.Helper()
	b := readPage(t, "examples/"+name)
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(b, replace[i]) {
			t.Fatalf("examples/%s does not contain %q, to be replaced by %q", name, replace[i], replace[i+1])
		}
	}

	var lines []string
	for _, line := range strings.Split(strings.NewReplacer(replace...).Replace(b), "\n") {
		if !strings.HasPrefix(strings.TrimSpace(line), "http-socket") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}

// getStatus sends one GET request on a new connection and returns the status code, or 0 if the request failed.
func getStatus(addr string) int {
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + addr + "/")
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// TestLimiterExampleMatchesUWSGI sends requests round-robin to three nodes and to one real uWSGI with the same
// configuration. Both must allow and block the same requests, and the window must expire even though only blocked
// requests arrive.
func TestLimiterExampleMatchesUWSGI(t *testing.T) {
	const window = 10 * time.Second // the example uses 30 s, which the long test keeps
	expires := "expires=10"
	if isLong(t) {
		expires = "expires=30"
	}

	ini := exampleConfig(t, "limiter.ini", "expires=30", expires)
	patient := strings.NewReplacer("as_num=1,", "as_num=1,deadline=30s,", expires, expires+",deadline=30s").Replace(ini)
	c := newTestCluster(t, 3, patient, nil)
	c.startAll()
	c.awaitReady()
	peer := startUWSGI(t, ini)

	start := time.Now()
	for i := range 20 {
		p := c.nodes[i%3]
		want := getStatus(peer)
		if got := getStatus(p.http); isAllowed(got) != isAllowed(want) || isAllowed(got) != (i < 11) {
			t.Errorf("request %d: %s returned %d and uWSGI %d; want both to allow only the first 11", i+1, p.name, got, want)
		}
	}

	if took := time.Since(start); took > window && !isLong(t) {
		t.Fatalf("20 requests took %s, longer than the window; this machine is too slow for the test", took)
	}
	i := 0
	waitUntil(t, "a request is allowed after the window", func() bool {
		i++
		return isAllowed(getStatus(c.nodes[i%3].http))
	})
	if waited := time.Since(start); !isLong(t) && waited < window-time.Second {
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

	for _, line := range strings.Split(ini, "\n") {
		if key, _, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(key, "route") || strings.HasPrefix(key, "cache2") {
			lines = append(lines, line)
		}
	}

	text := "[uwsgi]\nplugins = router_cache,notfound\nmaster = true\nhttp-socket = " + addr + "\n" + strings.Join(lines, "\n") + "\n"
	writeFile(t, dir+"/uwsgi.ini", text)
	cmd := exec.Command(path, "--ini", dir+"/uwsgi.ini")
	out := &logBuffer{}
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("uwsgi's log:\n%s", out.tail(4000))
		}
	})

	waitUntil(t, "uwsgi listens", func() bool { return strings.Contains(out.String(), "spawned uWSGI") })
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
	c := newTestCluster(t, 3, fmt.Sprintf(atomicLimitConfig, limit), nil)
	c.startAll()
	c.awaitReady()

	runs := 4
	if isLong(t) {
		runs = 20
	}

	for run := range runs {
		killing := run%2 == 1
		leader := c.cacheLeader()
		var passed, blocked, failed atomic.Int64
		var wg sync.WaitGroup

		for i := range clients {
			wg.Go(func() {
				client := http.Client{Timeout: 90 * time.Second, Transport: &http.Transport{}} // a separate connection pool per client
				defer client.CloseIdleConnections()
				for j := range 20 {
					p := c.nodes[(i+j)%3]
					resp, err := client.Get(fmt.Sprintf("http://%s/run%d", p.http, run))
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
			waitUntil(t, "the load has started", func() bool { return passed.Load() > limit/10 })
			leader.kill()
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

		a, err := c.others(leader)[0].cache(api.CacheRequest{Verb: "get", Key: fmt.Sprintf("limit-run%d", run)})
		if err != nil || a.Number == nil || *a.Number < passed.Load() {
			t.Errorf("run %d: the counter is %v (%v), want at least the %d that passed", run, a.Number, err, passed.Load())
		}
		if killing {
			leader.start()
			c.awaitReady()
		}
	}
}

func (c *testCluster) others(p *nodeProcess) []*nodeProcess {
	var out []*nodeProcess
	for _, o := range c.nodes {
		if o != p && o.running() {
			out = append(out, o)
		}
	}
	return out
}

//go:build integration

package gateway

import (
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// loginClient sends HTTP requests to one node over keep-alive connections.
type loginClient struct {
	t    *testing.T
	addr string
	http http.Client
	node *harness.Node // set by startLoginNode
}

func newLoginClient(t *testing.T, addr string) *loginClient {
	transport := &http.Transport{MaxIdleConnsPerHost: 1000, DisableCompression: true}
	t.Cleanup(transport.CloseIdleConnections)
	return &loginClient{t: t, addr: addr, http: http.Client{Transport: transport, Timeout: time.Minute}}
}

// get sends a GET request, with Basic authentication if user is set. It returns the status, or 0 on failure, and the
// latency.
func (l *loginClient) get(path, user, password string) (status int, took time.Duration) {
	header := ""
	if user != "" {
		header = "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
	}
	return l.getWithAuthorization(path, header)
}

// getWithAuthorization is like get but takes the value of the Authorization header.
func (l *loginClient) getWithAuthorization(path, header string) (status int, took time.Duration) {
	req, err := http.NewRequest(http.MethodGet, "http://"+l.addr+path, nil)
	if err != nil {
		l.t.Error(err)
		return 0, 0
	}

	if header != "" {
		req.Header.Set("Authorization", header)
	}
	start := time.Now()
	resp, err := l.http.Do(req)
	if err != nil {
		return 0, time.Since(start)
	}

	io.Copy(io.Discard, resp.Body)
	resp.Body.Close()
	return resp.StatusCode, time.Since(start)
}

// p99 sends n sequential requests and returns their 99th percentile latency.
func (l *loginClient) p99(n int, path, user, password string) time.Duration {
	l.t.Helper()
	var all []time.Duration
	for range n {
		status, took := l.get(path, user, password)
		if status != http.StatusOK {
			l.t.Errorf("GET %s: status %d, want 200", path, status)
		}
		all = append(all, took)
	}
	slices.Sort(all)
	return all[n*99/100]
}

// startLoginNode starts one node with the given routing rules and returns a client for it.
func startLoginNode(t *testing.T, rules string) *loginClient {
	c := harness.NewCluster(t, 1, "[cohort]\ndisable-logging = true\n"+rules+"route-run = return:200\n", nil)
	c.StartAll()
	c.WaitReady()
	v := newLoginClient(t, c.Nodes[0].HTTP)
	v.node = c.Nodes[0]
	return v
}

// TestSlowLoginsDoNotBlockOtherRequests checks that hundreds of logins waiting for an unresponsive RADIUS server do not
// delay other requests. In uWSGI, other requests waited as long as the logins.
func TestSlowLoginsDoNotBlockOtherRequests(t *testing.T) {
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	const timeout = 10 * time.Second
	v := startLoginNode(t, fmt.Sprintf("route = ^/login radius:realm=R,server=%s,secret=a secret of some length,timeout=%d,throttle=off\n", silent.LocalAddr(), timeout/time.Second))
	before := v.p99(300, "/free", "", "")
	const n = 300
	var logins sync.WaitGroup
	var pending, unavailable atomic.Int32

	for i := range n {
		logins.Go(func() {
			pending.Add(1)
			defer pending.Add(-1)
			if status, _ := v.get("/login", fmt.Sprint("user", i), "password"); status == http.StatusServiceUnavailable {
				unavailable.Add(1)
			}
		})
	}

	packet := make([]byte, 4096)
	for range n { // wait until every login has reached the server
		if _, _, err := silent.ReadFrom(packet); err != nil {
			t.Fatal(err)
		}
	}

	during := v.p99(300, "/free", "", "")
	waiting := pending.Load()
	t.Logf("p99 %v, and %v while %d logins waited", before, during, waiting)
	if waiting < n/2 {
		t.Errorf("only %d logins were pending, too few for the test", waiting)
	}
	if during > timeout/10 {
		t.Errorf("p99 of other requests = %v while logins are pending", during)
	}

	logins.Wait()
	if unavailable.Load() != n {
		t.Errorf("%d of %d logins returned 503, want all", unavailable.Load(), n)
	}
}

// TestPasswordGuessingDoesNotBlockOtherRequests checks that cached logins and unauthenticated requests stay fast during
// a brute-force attack, because at most one password hash per core is computed at a time.
func TestPasswordGuessingDoesNotBlockOtherRequests(t *testing.T) {
	hash, err := bcrypt.GenerateFromPassword([]byte("wonderland"), 10)
	if err != nil {
		t.Fatal(err)
	}

	start := time.Now()
	_ = bcrypt.CompareHashAndPassword(hash, []byte("wonderland"))
	one := time.Since(start)
	file := filepath.Join(t.TempDir(), "users")
	harness.WriteFile(t, file, "alice:"+string(hash)+"\n")
	v := startLoginNode(t, "route = ^/login basicauth:R,"+file+";throttle=off\n")
	if status, _ := v.get("/login", "alice", "wonderland"); status != http.StatusOK {
		t.Fatalf("valid login: status %d, want 200", status)
	}

	const guessers = 64
	var guessing sync.WaitGroup
	var stop atomic.Bool
	var guesses, accepted atomic.Int64

	for g := range guessers {
		guessing.Go(func() {
			for i := 0; !stop.Load(); i++ {
				status, _ := v.get("/login", "alice", fmt.Sprintf("guess %d %d", g, i))
				guesses.Add(1)
				if status == http.StatusOK {
					accepted.Add(1)
				}
			}
		})
	}

	harness.WaitUntil(t, "the node responds to guesses", func() bool { return guesses.Load() > 10 })
	known, free := v.p99(200, "/login", "alice", "wonderland"), v.p99(200, "/free", "", "")
	stop.Store(true)
	guessing.Wait()
	t.Logf("one hash takes %v; during %d guesses, p99 was %v for cached logins and %v for other requests", one, guesses.Load(), known, free)

	if limit := one * guessers / 4; known > limit || free > limit {
		t.Errorf("p99 = %v for cached logins and %v for other requests; %d queued hashes take %v", known, free, guessers, one*guessers)
	}
	if accepted.Load() > 0 {
		t.Errorf("%d wrong passwords were accepted", accepted.Load())
	}
}

//go:build integration

package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// startSharedDAVCluster starts three nodes that serve the same directory over WebDAV.
func startSharedDAVCluster(t *testing.T) *harness.Cluster {
	c := harness.NewCluster(t, 3, fmt.Sprintf("[cohort]\nwebdav-mount = /dav=%s\nwebdav-sync = none\nhttp-socket-modifier1 = 35\n", t.TempDir()), nil)
	c.StartAll()
	c.WaitReady()
	return c
}

// startRoundRobinProxy starts a proxy that sends each request to the next node and returns its URL. The proxy retries
// on 503, because the WebDAV clients in these tests treat that status as fatal.
func startRoundRobinProxy(c *harness.Cluster) (address string) {
	var turn atomic.Int64
	retry := func(r *http.Request) (resp *http.Response, err error) {
		var body []byte
		if r.Body != nil {
			if body, err = io.ReadAll(r.Body); err != nil {
				return nil, err
			}
		}

		for end := time.Now().Add(harness.WaitTimeout); ; time.Sleep(20 * time.Millisecond) {
			r.URL.Host = c.Nodes[turn.Add(1)%3].HTTP
			if body != nil {
				r.Body = io.NopCloser(bytes.NewReader(body))
			}
			if resp, err = http.DefaultTransport.RoundTrip(r); err != nil || resp.StatusCode != http.StatusServiceUnavailable || time.Now().After(end) {
				return resp, err
			}
			resp.Body.Close()
		}
	}

	proxy := &httputil.ReverseProxy{ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0), Transport: roundTripper(retry), Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme, r.Out.Host = "http", r.In.Host // must match the host in the Destination header
	}}
	server := httptest.NewServer(proxy)
	c.T.Cleanup(server.Close)
	return server.URL
}

type roundTripper func(*http.Request) (*http.Response, error)

func (rt roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return rt(r) }

// TestLitmusPassesAcrossThreeNodes checks that three nodes behind a round-robin proxy behave as one WebDAV server.
func TestLitmusPassesAcrossThreeNodes(t *testing.T) {
	t.Parallel()
	runLitmus(t, startRoundRobinProxy(startSharedDAVCluster(t))+"/dav/")
}

// TestConcurrentCreateAndLockHaveOneWinner sends the same conditional PUT or LOCK from eight clients to all nodes at
// once. Exactly one must succeed.
func TestConcurrentCreateAndLockHaveOneWinner(t *testing.T) {
	t.Parallel()
	c := startSharedDAVCluster(t)
	race := func(won, lost int, method, path, body string, headers ...string) {
		t.Helper()
		var count [2]atomic.Int32
		var clients sync.WaitGroup
		for client := range 8 {
			clients.Go(func() {
				switch status := sendWithFailover(c, client, method, path, body, headers...); status {
				case won:
					count[0].Add(1)
				case lost:
					count[1].Add(1)
				default:
					t.Errorf("%s %s: status %d", method, path, status)
				}
			})
		}

		clients.Wait()
		if n := count[0].Load(); n != 1 {
			t.Errorf("%s %s: %d of 8 clients succeeded, want 1", method, path, n)
		}
	}

	for round := range 200 {
		path := fmt.Sprint("/dav/f", round)
		race(http.StatusCreated, http.StatusPreconditionFailed, "PUT", path, "x", "If-None-Match", "*")
		race(http.StatusOK, http.StatusLocked, "LOCK", path, exclusiveLockBody("<D:owner>me</D:owner>"))
	}
}

// exclusiveLockBody returns the body of a LOCK request for an exclusive write lock.
func exclusiveLockBody(owner string) string {
	return `<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/></D:locktype>` + owner + `</D:lockinfo>`
}

// TestDAVLocksSurviveLeaderKills repeatedly kills the raft leader while clients lock, write and unlock files. No lock
// may be lost or granted twice, and no client may write a file that another has locked.
func TestDAVLocksSurviveLeaderKills(t *testing.T) {
	t.Parallel()
	c := startSharedDAVCluster(t)
	var over atomic.Bool
	var clients sync.WaitGroup
	var holders [2]atomic.Int32 // clients that believe they hold the lock, per file
	var locked atomic.Int32

	for client := range 6 {
		clients.Go(func() {
			path, holder := fmt.Sprint("/dav/f", client%2), &holders[client%2]
			for !over.Load() {
				token := acquireLock(c, client, path)
				if n := holder.Add(1); n > 1 {
					t.Errorf("%s is locked by %d clients at once", path, n)
				}

				locked.Add(1)
				for range 3 {
					if status := sendWithFailover(c, client, "PUT", path, "x", "If", "("+token+")"); status != http.StatusNoContent {
						t.Errorf("PUT %s by the lock holder: status %d", path, status)
					}
					if status := sendWithFailover(c, client+1, "PUT", path, "y"); status != http.StatusLocked {
						t.Errorf("PUT %s without the lock token: status %d", path, status)
					}
				}

				holder.Add(-1)
				sendWithFailover(c, client, "UNLOCK", path, "", "Lock-Token", token) // the status is ignored: a retry after a lost response finds no lock
			}
		})
	}

	progress := func(what string) {
		before := locked.Load()
		harness.WaitUntil(t, what, func() bool { return locked.Load() > before+10 })
	}

	for range 2 {
		progress("clients acquire locks")
		var leader *harness.Node
		harness.WaitUntil(t, "the cache group has a leader", func() bool { leader = c.Leader("cache"); return leader != nil })
		leader.Kill()
		progress("clients acquire locks after the leader is killed")
		leader.Start()
		c.WaitReady()
	}

	over.Store(true)
	clients.Wait()
	t.Logf("%d locks", locked.Load())
}

// acquireLock retries LOCK until it succeeds and returns the lock token. If a node dies before it responds, the lock
// may have been granted; the token is then recovered from another node with PROPFIND.
func acquireLock(c *harness.Cluster, client int, path string) (token string) {
	lost := ""
	for i := 0; ; i++ {
		owner := fmt.Sprintf("<D:owner>client %d, try %d</D:owner>", client, i)
		resp, _, err := tryDAV(c.Nodes[(client+i)%3], "LOCK", path, "", exclusiveLockBody(owner))
		switch {
		case errors.Is(err, syscall.ECONNREFUSED): // the request was never sent
		case err != nil:
			lost = owner
		case resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusCreated:
			return resp.Header.Get("Lock-Token")
		case resp.StatusCode != http.StatusLocked && resp.StatusCode != http.StatusServiceUnavailable:
			c.T.Errorf("LOCK %s: %s", path, resp.Status)
		case lost != "":
			_, output, _ := tryDAV(c.Nodes[(client+i)%3], "PROPFIND", path, "", "", "Depth", "0")
			if _, mine, ok := strings.Cut(output, lost); ok {
				_, token, _ = strings.Cut(mine, "<D:locktoken><D:href>")
				token, _, _ = strings.Cut(token, "<")
				return "<" + token + ">"
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// sendWithFailover tries the nodes in turn until one returns a status other than 503.
func sendWithFailover(c *harness.Cluster, first int, method, path, body string, headers ...string) (status int) {
	for i := first; ; i++ {
		resp, _, err := tryDAV(c.Nodes[i%3], method, path, "", body, headers...)
		if err == nil && resp.StatusCode != http.StatusServiceUnavailable {
			return resp.StatusCode
		}
		time.Sleep(20 * time.Millisecond) // avoid spinning: a node that is down refuses connections immediately
	}
}

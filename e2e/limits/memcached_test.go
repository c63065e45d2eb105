//go:build integration

package limits

import (
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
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
	c := harness.NewCluster(t, len(sockets), "[uwsgi]\ncache2 = name=limits,items=100\n", func(i int) []string {
		return []string{"--memcached-socket", sockets[i]}
	})

	c.StartAll()
	c.WaitReady()
	var apps []string
	for _, socket := range sockets {
		app := testenv.FreeAddr(t)
		cmd := exec.Command(python, "testdata/flask_limiter_app.py", app, socket, strconv.Itoa(limit))
		testservers.Run(t, cmd, func() bool { return harness.AcceptsConnections(socket) && harness.AcceptsConnections(app) })
		apps = append(apps, app)
	}

	var mu sync.Mutex
	var wg sync.WaitGroup
	statuses := map[int]int{}
	for i := range clients {
		wg.Go(func() {
			for range requestsEach {
				status := httpcheck.GetStatus(apps[i%len(apps)])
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

// The counter is read on one node and swapped on the next, so the nodes must agree on its unique.
func TestGomemcacheCountsWithCompareAndSwapOnThreeNodes(t *testing.T) {
	const workers, swapsEach = 6, 10
	sockets := []string{testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)}
	c := harness.NewCluster(t, len(sockets), "[uwsgi]\ncache2 = name=limits,items=100\n", func(i int) []string {
		return []string{"--memcached-socket", sockets[i]}
	})

	c.StartAll()
	c.WaitReady()
	var clients []*memcache.Client
	for _, socket := range sockets {
		harness.WaitUntil(t, "memcached socket", func() bool { return harness.AcceptsConnections(socket) })
		client := memcache.New(socket)
		client.Timeout = time.Minute
		clients = append(clients, client)
	}

	if err := clients[0].Add(&memcache.Item{Key: "n", Value: []byte("0")}); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup

	for i := range workers {
		wg.Go(func() {
			for swaps := 0; swaps < swapsEach; {
				item, err := clients[i%3].Get("n")
				if err == nil {
					n, _ := strconv.Atoi(string(item.Value))
					item.Value = []byte(strconv.Itoa(n + 1))
					err = clients[(i+1)%3].CompareAndSwap(item)
				}
				if err == nil {
					swaps++
				} else if !errors.Is(err, memcache.ErrCASConflict) {
					t.Error(err)
					return
				}
			}
		})
	}

	wg.Wait()
	if item, err := clients[2].Get("n"); err != nil || string(item.Value) != strconv.Itoa(workers*swapsEach) {
		t.Errorf("after %d swaps the item is %+v, error %v", workers*swapsEach, item, err)
	}
}

func TestFlaskLimiterCountsEveryRequestAcrossReloads(t *testing.T) {
	const python, limit = "/usr/bin/python3", 1000000
	if exec.Command(python, "-c", "import flask_limiter, pymemcache").Run() != nil {
		testenv.SkipOrFail(t, "python3-flask-limiter and python3-pymemcache are not installed")
	}
	sockets, app := []string{testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)}, testenv.FreeAddr(t)
	c := harness.NewCluster(t, len(sockets), "[uwsgi]\ncache2 = name=limits,items=100\n", func(i int) []string {
		return []string{"--memcached-socket", sockets[i]}
	})

	c.StartAll()
	c.WaitReady()
	cmd := exec.Command(python, "testdata/flask_limiter_app.py", app, sockets[0], strconv.Itoa(limit))
	testservers.Run(t, cmd, func() bool { return harness.AcceptsConnections(sockets[0]) && harness.AcceptsConnections(app) })

	var requests atomic.Int64
	var done atomic.Bool
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for ; !done.Load(); requests.Add(1) {
				if status := httpcheck.GetStatus(app); status != http.StatusOK {
					t.Errorf("status is %d", status)
				}
			}
		})
	}

	stop := func() { done.Store(true); wg.Wait() }
	defer stop()
	for _, command := range []string{"upgrade", "reload", "upgrade", "upgrade", ""} {
		before := requests.Load()
		harness.WaitUntil(t, "more requests", func() bool { return requests.Load() > before+20 })
		if command == "" {
			break
		}
		if out, code := c.Cohort(command, "--data", c.Nodes[0].Data); code != 0 {
			t.Fatalf("%s exited with %d: %s", command, code, out)
		}
	}

	stop()
	resp, err := http.Get("http://" + app)
	if err != nil {
		t.Fatal(err)
	}

	resp.Body.Close()
	if got, want := resp.Header.Get("X-RateLimit-Remaining"), strconv.FormatInt(limit-requests.Load()-1, 10); got != want {
		t.Errorf("%s requests remain, want %s", got, want)
	}
}

func TestMemcachedConnectionsSurviveFailedUpgradeAndCloseWithTheirListener(t *testing.T) {
	arrived, release := make(chan struct{}), make(chan struct{})
	upstream := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(arrived)
		select {
		case <-release:
		case <-r.Context().Done():
		}
	}))
	defer upstream.Close()

	tcp, unix := testenv.FreeAddr(t), filepath.Join(harness.MemoryDir(t), "memcached")
	ini := "[uwsgi]\ncache2 = name=limits,items=100\nroute = ^/ http:" + upstream.Listener.Addr().String() + "\nmemcached-socket = " + tcp + "\n"
	c := harness.NewCluster(t, 1, ini+"memcached-socket = "+unix+"\n", nil)
	c.StartAll()
	c.WaitReady()

	p := c.Nodes[0]
	harness.WaitUntil(t, "gateway", func() bool { return harness.AcceptsConnections(p.HTTP) })
	dial := func(network, addr string) net.Conn {
		conn, err := net.Dial(network, addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(time.Minute))
		return conn
	}

	exchange := func(conn net.Conn, send, want string) {
		t.Helper()
		io.WriteString(conn, send)
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); string(got) != want {
			t.Fatalf("%q got %q, error %v, want %q", send, got, err, want)
		}
	}

	kept, removed := dial("tcp", tcp), dial("unix", unix)
	exchange(kept, "get a\r\nset a 0 0 2\r\n4", "END\r\n")
	exchange(removed, "get a\r\nincr a", "END\r\n")

	// A request in flight delays the execve, until the validated binary is no longer executable.
	next := filepath.Join(c.Dir, "next")
	if out, err := exec.Command("cp", harness.Binary, next).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { httpcheck.GetStatus(p.HTTP) })
	<-arrived
	wg.Go(func() { c.Cohort("upgrade", "--data", p.Data, "--binary", next) })

	harness.WaitUntil(t, "upgrade", func() bool { return strings.Contains(p.Log.String(), "upgrading to new binary") })
	if err := os.Chmod(next, 0o600); err != nil {
		t.Fatal(err)
	}

	close(release)
	harness.WaitUntil(t, "rollback", func() bool { return strings.Contains(p.Log.String(), "failed to execute new binary") })
	wg.Wait()
	exchange(kept, "0\r\n", "STORED\r\n")
	exchange(removed, " 1\r\n", "41\r\n")
	exchange(dial("unix", unix), "incr a 1\r\n", "42\r\n")

	harness.WriteFile(t, c.File, ini)
	if out, code := c.Cohort("reload", "--data", p.Data); code != 0 {
		t.Fatalf("reload exited with %d: %s", code, out)
	}

	exchange(kept, "incr a 1\r\n", "43\r\n")
	if _, err := removed.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection of the removed listener returned %v, want EOF", err)
	}
	if _, err := os.Stat(unix); err == nil {
		t.Error("the socket file of the removed listener still exists")
	}

	binaryClient := dial("tcp", tcp)
	binaryClient.Write([]byte{0x80})
	io.ReadAll(binaryClient)
	if out, _ := c.Cohort("status", "--data", p.Data); !strings.Contains(out, "memcached-socket "+tcp) {
		t.Errorf("status has no notice about the binary protocol:\n%s", out)
	}
}

//go:build integration

package gateway

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// TestGETsLeaveVanishedUpstream drops all packets of an upstream that has a pooled connection. The client gives up long
// before http-timeout, so only the connect timeout can cause the retry.
func TestGETsLeaveVanishedUpstream(t *testing.T) {
	t.Parallel()
	g := startPooledGateway(t, 2, time.Hour)

	g.network.SetFault(vnet.DropAll, []int{0}, []int{1})
	g.network.SetFault(vnet.DropAll, []int{1}, []int{0})

	for range 4 {
		if status, body := g.get(0); status != http.StatusOK || !strings.HasPrefix(body, "upstream 2 ") {
			t.Errorf("GET = %d %q, want 200 from upstream 2", status, body)
		}
	}
}

// TestSlowUpstreamGetsFullTimeout checks that the connect timeout does not limit the response time on a reused connection.
func TestSlowUpstreamGetsFullTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 8 * time.Second
	g := startPooledGateway(t, 1, timeout)
	_, want := g.get(0)

	if status, body := g.get(3 * time.Second); status != http.StatusOK || body != want {
		t.Errorf("slow GET = %d %q, want 200 on the same connection, %q", status, body, want)
	}

	before := g.received.Load()
	start := time.Now()
	status, _ := g.get(time.Hour)
	if waited := time.Since(start); status != http.StatusGatewayTimeout || waited < timeout {
		t.Errorf("unanswered GET = %d after %s, want 504 after at least %s", status, waited, timeout)
	}
	if got := g.received.Load() - before; got != 1 {
		t.Errorf("the upstream received the unanswered GET %d times, want once", got)
	}
}

// pooledGateway is a node in the first namespace of a network, with an upstream in each of the other namespaces.
type pooledGateway struct {
	t        *testing.T
	network  *vnet.Network
	addr     string
	received atomic.Int64 // requests, by all upstreams
}

// startPooledGateway starts a node with a connect timeout of 1 s. It returns once the node has reused a connection to each upstream.
func startPooledGateway(t *testing.T, upstreams int, timeout time.Duration) *pooledGateway {
	g := &pooledGateway{t: t, network: vnet.New(t, 1+upstreams)}
	ini := fmt.Sprintf("[cohort]\nhttp-connect-timeout = 1\nhttp-timeout = %.0f\n", timeout.Seconds())
	for i := range upstreams {
		ini += "http-to = " + g.startUpstream(i+1) + "\n"
	}

	node := harness.NewCluster(t, 1, ini, nil).Nodes[0]
	node.Namespace = g.network.Ports[0]
	g.addr = node.HTTP
	node.Start()
	harness.WaitUntil(t, "the node listens", func() bool {
		conn, err := g.dial(t.Context(), "tcp", g.addr)
		return err == nil && conn.Close() == nil
	})

	uses := map[string]int{}
	reused := 0
	harness.WaitUntil(t, "a connection to each upstream is reused", func() bool {
		status, body := g.get(0)
		uses[body]++
		if status == http.StatusOK && uses[body] == 2 {
			reused++
		}
		return reused == upstreams
	})
	return g
}

// startUpstream starts a server in namespace i and returns its address. Its responses identify the server and the connection.
func (g *pooledGateway) startUpstream(i int) string {
	port := g.network.Ports[i]
	var listener net.Listener
	err := port.Inside(func() (err error) {
		listener, err = net.Listen("tcp4", port.Addr.String()+":8000")
		return err
	})
	if err != nil {
		g.t.Fatal(err)
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		g.received.Add(1)
		delay, _ := time.ParseDuration(r.FormValue("delay")) // get has formatted it
		select {
		case <-time.After(delay):
			fmt.Fprintf(w, "upstream %d to %s", i, r.RemoteAddr)
		case <-r.Context().Done():
		}
	})}

	go server.Serve(listener)
	g.t.Cleanup(func() { server.Close() })
	return listener.Addr().String()
}

// dial connects from the node's namespace.
func (g *pooledGateway) dial(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = g.network.Ports[0].Inside(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// get sends a GET through the node, to which the upstream responds after delay.
func (g *pooledGateway) get(delay time.Duration) (status int, body string) {
	g.t.Helper()
	client := http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DialContext: g.dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://" + g.addr + "/?delay=" + delay.String())
	if err != nil {
		g.t.Fatal(err)
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

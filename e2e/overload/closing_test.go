//go:build integration

package overload

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

const closingNodeMemory = 256 << 20

// closingSources lists the numbers of source addresses from which the clients connect.
var closingSources = map[string]int{"own addresses": 5000, "one proxy": 1}

// upgradeToEchoSocket opens a WebSocket to the loadTestApp on conn.
func upgradeToEchoSocket(conn net.Conn) (*websocket.Conn, error) {
	return upgradeToSocket(conn, "/socket")
}

func upgradeToSocket(conn net.Conn, path string) (*websocket.Conn, error) {
	config, err := websocket.NewConfig("wss://example.com"+path, "https://example.com")
	if err != nil {
		return nil, err
	}
	return websocket.NewClient(config, conn)
}

// holdQuietWebSockets opens 300 WebSockets from the first addresses of a flood, and calls during. It then checks that the node
// has closed connections, but none of these.
func (g *loadTestGateway) holdQuietWebSockets(sources int, during func()) {
	g.t.Helper()
	sockets := make([]*websocket.Conn, 300)
	g.rampUp("handshakes", len(sockets), func(i int) error {
		conn, err := g.dialUntilCleanup(firstAttacker + i%sources)
		if err != nil {
			return err
		}
		sockets[i], err = upgradeToEchoSocket(conn)
		return err
	})

	during()

	g.atOnce("established WebSockets", len(sockets), func(i int) error {
		if _, err := io.WriteString(sockets[i], "x"); err != nil {
			return err
		}
		return compareBody(io.NopCloser(io.LimitReader(sockets[i], 1)), "x")
	})

	g.cgroup.ExpectNoOOMKill(g.t)
	totals := httpcheck.ScrapeTotals(g.t, g.metrics)
	closed, refused := totals["cohort_overload_closed_total"], totals["cohort_overload_refused_total"]
	g.t.Logf("the node closed %v connections; the peak resident memory is %d MiB", closed, peakResidentMiB(g.t, g.pid))
	if closed == 0 || refused > 0 {
		g.t.Errorf("the node closed %v connections and refused %v requests, want some and none", closed, refused)
	}
}

// dialUntilCleanup opens a connection for HTTP/1 that stays open until the test ends. It uses TLS unless plainAddr is set.
func (g *loadTestGateway) dialUntilCleanup(client int) (conn net.Conn, err error) {
	if g.plainAddr != "" {
		conn, err = clientDialer(client).Dial("tcp", g.plainAddr)
	} else {
		conn, err = tls.DialWithDialer(clientDialer(client), "tcp", g.addr, floodTLSConfig(overHTTP1))
	}
	if err != nil {
		return nil, err
	}
	g.t.Cleanup(func() { conn.Close() })
	return conn, conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
}

// floodUntilClosed runs f until the node has closed the given number of connections and during has returned. It uses
// plainAddr if that is set.
func (g *loadTestGateway) floodUntilClosed(f flood, sources int, closed float64, during func()) {
	ctx, cancel := context.WithCancel(g.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { f.run(ctx, cmp.Or(g.plainAddr, g.addr), sources) })

	harness.WaitUntil(g.t, "the node closes connections", func() bool {
		time.Sleep(200 * time.Millisecond) // a scrape is costly
		return httpcheck.ScrapeTotals(g.t, g.metrics)["cohort_overload_closed_total"] >= closed
	})
	during()
}

func TestIdleConnectionsAreClosedBeforeWebSockets(t *testing.T) {
	for name, sources := range closingSources {
		t.Run(name, func(t *testing.T) {
			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory})
			g.holdQuietWebSockets(sources, func() {
				g.rampUp("requests", 5000, func(i int) error {
					conn, err := g.dialUntilCleanup(firstAttacker + i%sources)
					if err != nil {
						return err
					}
					if line := responseLine(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"); line != "HTTP/1.1 200 OK" {
						return fmt.Errorf("the response starts with %q", line)
					}
					return nil
				})
			})
		})
	}
}

func TestReconnectingWebSocketsDoNotDisplaceEstablishedOnes(t *testing.T) {
	for name, sources := range closingSources {
		t.Run(name, func(t *testing.T) {
			var open atomic.Int64
			surplus := flood{protocol: overHTTP1, clients: 2200, send: func(conn net.Conn) {
				if socket, err := upgradeToEchoSocket(conn); err == nil {
					open.Add(1)
					defer open.Add(-1)
					socket.Read(make([]byte, 1))
				}
			}}

			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory})
			g.holdQuietWebSockets(sources, func() {
				g.floodUntilClosed(surplus, sources, 3000, func() { t.Logf("%d further WebSockets are open", open.Load()) })
			})
		})
	}
}

// The 2,500 clients exceed the capacity by 600. The node closes somewhat more, so that the next round is not due at once.
func TestBurstOfWebSocketsDoesNotDisplaceEstablishedOnes(t *testing.T) {
	const maxClosed = 1300
	for name, path := range map[string]string{"prompt upstream": "/socket", "upstream that does not read": "/push"} {
		t.Run(name, func(t *testing.T) {
			plainAddr := testenv.FreeAddr(t)
			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory, options: "http = " + plainAddr})
			g.plainAddr = plainAddr

			start := time.Now()
			g.holdQuietWebSockets(5000, func() {
				var clients sync.WaitGroup
				for i := range 2200 {
					time.Sleep(time.Until(start.Add(time.Second + time.Duration(3*i)*time.Millisecond)))
					clients.Go(func() {
						if conn, err := g.dialUntilCleanup(firstAttacker + 300 + i); err == nil {
							upgradeToSocket(conn, path) // the node may close any of these
						}
					})
				}
				clients.Wait()
				time.Sleep(time.Until(start.Add(11 * time.Second)))
			})

			if closed := httpcheck.ScrapeTotals(t, g.metrics)["cohort_overload_closed_total"]; closed > maxClosed {
				t.Errorf("the node closed %v connections, want at most %d", closed, maxClosed)
			}
		})
	}
}

// postSlowly sends requests that take 300 ms, one after another for 12 s. It opens a connection for every request unless
// reuse is set.
func (g *loadTestGateway) postSlowly(client int, protocol string, reuse bool) (requests, failures int64) {
	transport := &http.Transport{DialContext: clientDialer(client).DialContext, TLSClientConfig: floodTLSConfig(protocol)}
	transport.ForceAttemptHTTP2 = protocol == overHTTP2
	transport.DisableKeepAlives = !reuse
	defer transport.CloseIdleConnections()

	visitor := http.Client{Transport: transport, Timeout: harness.WaitTimeout}
	for start := time.Now(); time.Since(start) < floodDuration; requests++ {
		resp, err := visitor.Post("https://"+g.addr+"/slow", "text/plain", strings.NewReader("order"))
		if err == nil {
			err = compareBody(resp.Body, "5")
		}
		if err != nil {
			failures++
		}
	}
	return requests, failures
}

// surplusWebSockets exceed the capacity together with those of holdQuietWebSockets. They reconnect within 2 s.
var surplusWebSockets = flood{protocol: overHTTP1, clients: 1800, send: func(conn net.Conn) {
	if socket, err := upgradeToEchoSocket(conn); err == nil {
		socket.Read(make([]byte, 1))
	}
	time.Sleep(rand.N(2 * time.Second))
}}

func TestShortRequestsAreServedBesideReconnectingWebSockets(t *testing.T) {
	const visitors = 60
	for name, sources := range closingSources {
		t.Run(name, func(t *testing.T) {
			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory})

			var sent, lost atomic.Int64
			visit := func(i int) error {
				time.Sleep(time.Duration(i) * 5 * time.Millisecond)
				client := i
				if sources == 1 {
					client = firstAttacker // the proxy
				}

				protocol := []string{overHTTP1, overHTTP1, overHTTP2}[i%3]
				requests, failures := g.postSlowly(client, protocol, i%3 > 0)
				sent.Add(requests)
				lost.Add(failures)
				return nil
			}
			g.holdQuietWebSockets(sources, func() {
				g.floodUntilClosed(surplusWebSockets, sources, 500, func() { g.atOnce("visitors", visitors, visit) })
			})

			t.Logf("%d of %d requests were lost", lost.Load(), sent.Load())
			if lost.Load() > sent.Load()/50 {
				t.Error("more than 2 % of the requests were lost")
			}
		})
	}
}

// postUntil sends 100 requests per second on conn until ctx is done, and expects every response. Each takes 300 ms.
func (g *loadTestGateway) postUntil(ctx context.Context, conn loadTestConn) {
	var requests sync.WaitGroup
	var lost atomic.Int64
	sent := 0
	for start := time.Now(); ctx.Err() == nil; sent++ {
		time.Sleep(time.Until(start.Add(time.Duration(sent) * 10 * time.Millisecond))) // a ticker would skip requests under load
		requests.Go(func() {
			if conn.post("/slow", strings.NewReader("order"), 5) != nil {
				lost.Add(1)
			}
		})
	}
	requests.Wait()

	g.t.Logf("%d of %d requests were lost", lost.Load(), sent)
	if lost.Load() > 0 {
		g.t.Error("requests were lost")
	}
}

// The proxy's connection holds more memory than any other, because it carries 30 requests at a time. The WebSockets use no TLS,
// so that their handshakes do not saturate the CPU and delay those requests.
func TestMultiplexedShortRequestsAreServedBesideReconnectingWebSockets(t *testing.T) {
	surplus := surplusWebSockets
	surplus.protocol = ""

	for name, sources := range closingSources {
		t.Run(name, func(t *testing.T) {
			plainAddr := testenv.FreeAddr(t)
			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory, options: "http = " + plainAddr})
			g.plainAddr = plainAddr
			proxy := g.connect(1, overHTTP2, func(int) *net.Dialer { return clientDialer(firstAttacker) })[0]

			ctx, cancel := context.WithCancel(t.Context())
			var posting sync.WaitGroup
			defer posting.Wait()
			defer cancel()
			posting.Go(func() { g.postUntil(ctx, proxy) })

			g.holdQuietWebSockets(sources, func() { g.floodUntilClosed(surplus, sources, 1000, func() {}) })
		})
	}
}

// Each request of the flood ends before it stops counting as short.
func TestFloodOfShortRequestsDoesNotDisplaceWebSockets(t *testing.T) {
	const sources = 2000
	f := flood{protocol: overHTTP1, clients: 2500, send: func(conn net.Conn) {
		conn.SetDeadline(time.Now().Add(1900 * time.Millisecond))
		sendAndHold("GET /unresponsive HTTP/1.1\r\nHost: a\r\nA: " + strings.Repeat("a", 8000) + "\r\n\r\n")(conn)
	}}

	g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory})
	g.holdQuietWebSockets(sources, func() { g.floodUntilClosed(f, sources, 3000, func() {}) })
}

// trickleAfter returns a function that sends text, and then one byte per second until the connection is closed.
func trickleAfter(text string) func(net.Conn) {
	return func(conn net.Conn) {
		for _, err := io.WriteString(conn, text); err == nil; {
			time.Sleep(time.Second)
			_, err = io.WriteString(conn, "a")
		}
	}
}

func TestNewVisitorsAreServedDuringSlowloris(t *testing.T) {
	const sources, visitors = 2000, 60
	header := "POST /upload HTTP/1.1\r\nHost: a\r\nA: " + strings.Repeat("a", 8000)

	for _, f := range []flood{
		{name: "trickled headers", protocol: overHTTP1, clients: 3000, send: trickleAfter(header)},
		{name: "trickled uploads", protocol: overHTTP1, clients: 2000, send: trickleAfter(header + "\r\nContent-Length: 1000\r\n\r\n")},
		{name: "immediate reconnects", protocol: overHTTP1, clients: 3000, send: sendAndHold(header)},
	} {
		t.Run(f.name, func(t *testing.T) {
			g := startLoadTestNode(t, loadTestSetup{memory: closingNodeMemory})

			var served atomic.Int64
			visit := func(i int) error {
				time.Sleep(time.Duration(i) * 100 * time.Millisecond)
				protocol := []string{overHTTP1, overHTTP2}[i%2]
				if _, err := dialLoadTestConn(t, clientDialer(i), g.addr, protocol, harness.WaitTimeout); err == nil {
					served.Add(1)
				}
				return nil
			}
			g.holdQuietWebSockets(sources, func() {
				g.floodUntilClosed(f, sources, 2000, func() { g.atOnce("visitors", visitors, visit) })
			})

			t.Logf("%d of %d visitors were served", served.Load(), visitors)
			if served.Load() < visitors*9/10 {
				t.Error("more than a tenth of the visitors were not served")
			}
		})
	}
}

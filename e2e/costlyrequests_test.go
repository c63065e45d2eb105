//go:build integration

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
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

	"github.com/cohortd/cohort/internal/testenv"
)

// rawStatuses sends text from 127.0.0.2, and returns the statuses of at most count responses.
func rawStatuses(t *testing.T, addr, text string, count int) (statuses []int) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn, err := dialer.Dial("tcp", addr)
	if err != nil {
		t.Error(err)
		return nil
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	go io.WriteString(conn, text) // ends when either side closes the connection

	responses := bufio.NewReader(conn)
	for range count {
		resp, err := http.ReadResponse(responses, nil)
		if err != nil {
			break
		}
		io.Copy(io.Discard, resp.Body)
		statuses = append(statuses, resp.StatusCode)
	}
	return statuses
}

func TestCostlyRequestGetsResponse(t *testing.T) {
	const token = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFG"
	apiAddr := testenv.FreeAddr(t)
	c := newTestCluster(t, 1, "[cohort]\napi = "+apiAddr+"\napi-token = read:"+token+"\n"+
		"route-run = file:filename=%dpage\n", nil)
	writeFile(t, c.dir+"/page", "page")
	c.startAll()
	c.awaitReady()

	get := func(query, fields string) string {
		return "GET /livez?" + query + " HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer " + token + "\r\n" + fields + "\r\n"
	}
	earlier := get("", "") + get("", "Content-Length: 1208\r\n") + strings.Repeat("a\n", 600) + "Trailer:"

	for name, tt := range map[string]struct {
		text         string
		api, gateway int
	}{
		"commas in a field":     {get("", "A: "+strings.Repeat(",", 45000)+"\r\n"), 200, 200},
		"ampersands in a field": {get("", "A: "+strings.Repeat("&", 45000)+"\r\n"), 200, 200},
		"commas in the query":   {get(strings.Repeat(",", 45000), ""), 200, 200},
		"2,000 parameters":      {get(strings.Repeat("a=1&", 2000), ""), 200, 200},
		"45,000 parameters":     {get(strings.Repeat("&", 45000), ""), 414, 200},
		"trailer names":         {get("", "Trailer: "+strings.Repeat(",", 45000)+"\r\n"), 431, 431},
		"folded trailer names":  {get("", "tRAILER: a\r\n"+strings.Repeat(" ,a\r\n", 101)), 431, 431},
		"connection options":    {get("", strings.Repeat("Connection: a,b\r\n", 101)), 431, 431},
		"500 lines":             {get("", strings.Repeat("a:\r\n", 497)), 200, 200},
		"501 lines":             {get("", strings.Repeat("a:\r\n", 498)), 431, 431},
	} {
		for addr, want := range map[string]int{apiAddr: tt.api, c.nodes[0].http: tt.gateway} {
			got := slices.Concat(rawStatuses(t, addr, tt.text, 1), rawStatuses(t, addr, earlier+tt.text, 3))
			if !slices.Equal(got, []int{want, 200, 200, want}) {
				t.Errorf("%s (API: %t): statuses %v, want %d alone and after two pipelined requests", name, addr == apiAddr, got, want)
			}
		}
	}
}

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
		writeFile(t, file, strings.Replace(c.block(section, "haproxy"), "bind :80", "bind "+c.front, 1))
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
					flood.Go(func() { rawStatuses(t, c.front, text, 1) })
				}

				other := func(int) *http.Response {
					return postFrom(t, fmt.Sprintf("127.0.1.%d", i+1), "http://"+c.front+"/orders")
				}
				expectStatuses(t, fmt.Sprint("during flood ", i), statusCounts{200: 48}, other)
				flood.Wait()
				expectStatuses(t, fmt.Sprint("after flood ", i), statusCounts{200: 16}, other)
			}
		})
	}
}

// A request to a stopped node waits for the proxy's timeout. With round-robin balancing, every client would soon wait.
func TestGatewayRecipesAvoidStoppedNode(t *testing.T) {
	for _, section := range []string{"Behind nginx", "Behind HAProxy"} {
		t.Run(section, func(t *testing.T) {
			c := startProxyRecipe(t, section)
			leader := c.leader("cache")
			leader.signal(syscall.SIGSTOP)
			defer leader.kill()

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
			waitUntil(t, "the other nodes have admitted 80 requests", func() bool { return admitted.Load() >= 80 })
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

			c := &recipeCluster{testCluster: newTestCluster(t, 0, "", nil), front: testenv.FreeAddr(t)}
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
				if got := rawStatuses(t, c.front, "GET / HTTP/1.1\r\nHost: n\r\n\r\n", 1); !slices.Equal(got, []int{200}) {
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

// Bytes that arrive together with an upgrade request are scanned as a pipelined header.
func TestHeaderLimitsDoNotApplyToTunnelData(t *testing.T) {
	data := strings.Repeat("a\n", 5000)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		conn, buffer, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()

		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(conn, io.LimitReader(buffer, int64(len(data))))
	}))
	defer app.Close()

	c := newTestCluster(t, 1, "[cohort]\nhttp-to = http:"+app.Listener.Addr().String()+"\n", nil)
	c.startAll()
	c.awaitReady()

	conn, err := net.Dial("tcp", c.nodes[0].http)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: n\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"+data)
	response, err := io.ReadAll(conn)
	if _, echo, _ := strings.Cut(string(response), "\r\n\r\n"); echo != data {
		t.Errorf("the tunnel returned %d bytes (%.60q, %v), want the %d that were sent", len(echo), echo, err, len(data))
	}
}

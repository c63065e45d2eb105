//go:build integration

package overload

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

const floodedNodeMemory = 512 << 20

const floodConfig = `[cohort]
disable-logging = true
legion = web %d bf-cbc:flood-test-secret
legion-attach-daemon = web exec sleep 3600
cache2 = name=items,items=10000
route = ^/fixed return:200
static-map = /static.png=%s/static.png
http-to = %s
`

// floodCluster has three nodes, each in its own memory cgroup and on one core. The first is the lord, and has its core to itself.
type floodCluster struct {
	*harness.Cluster
	cgroups   []cgroup.Group
	listeners []map[string]string // the addresses of each node, by option
	daemon    harness.Process
}

// startFloodCluster starts the cluster and its daemon. program replaces cohort, unless it is empty. The nodes have the
// listeners of the gateway, http-metrics and the one named by service. Each further one would take descriptors from the gateway.
func startFloodCluster(t *testing.T, program, service string) *floodCluster {
	t.Helper()
	taskset := testenv.RequireProgram(t, "taskset")
	g := newLoadTestGateway(t, loadTestSetup{memory: floodedNodeMemory}) // its certificate has an RSA key
	c := &floodCluster{cgroups: []cgroup.Group{g.cgroup, cgroup.New(t, floodedNodeMemory), cgroup.New(t, floodedNodeMemory)}}

	appPort := startForwardedApp(t, g.app)
	c.Cluster = harness.NewCluster(t, 3, "", nil)
	cores := allowedCores(t)
	for i, p := range c.Nodes {
		addrs := map[string]string{"http-socket": testenv.FreeAddr(t), "https": testenv.FreeAddr(t), "http-metrics": testenv.FreeAddr(t)}
		if service != "" && addrs[service] == "" {
			addrs[service] = testenv.FreeAddr(t)
		}
		c.listeners = append(c.listeners, addrs)

		ini := fmt.Sprintf(floodConfig, 100-i, g.dir, g.app.addr)
		for option, addr := range addrs {
			switch option {
			case "https", "api":
				addr += "," + g.cert + "," + g.key
			case "legion-forward":
				addr = "web " + addr + " " + appPort
			}
			ini += option + " = " + addr + "\n"
		}
		if service == "api" {
			ini += "api-token = read:" + strings.Repeat("t", 32) + "\n"
		}
		p.Config = filepath.Join(c.Dir, p.Name+".ini")
		harness.WriteFile(t, p.Config, ini)

		p.HTTP = ""
		p.Binary = program
		core := cores[min(i, len(cores)-1)]
		p.Wrapper = append(c.cgroups[i].Wrapper(), taskset, "-c", fmt.Sprint(core), "env", "-u", "GOGC", "TMPDIR="+g.dir)
	}

	c.StartAll()
	c.WaitReady()
	for _, addrs := range c.listeners {
		harness.WaitUntil(t, "the node is ready", func() bool { return httpStatus("http://"+addrs["http-metrics"]+"/readyz") == http.StatusOK })
	}
	c.awaitDaemonOn(c.Nodes[0])
	return c
}

// startForwardedApp serves app for legion-forward, and returns the port. Each client of a flood gets its own connection to
// this server, so these connections have small send buffers.
func startForwardedApp(t *testing.T, app http.Handler) (port string) {
	server := httptest.NewUnstartedServer(app)
	server.Config.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		conn.(*net.TCPConn).SetWriteBuffer(floodSendBuffer)
		return ctx
	}
	server.Start()

	t.Cleanup(func() {
		server.CloseClientConnections() // a handler may be blocked in a write to a node that has exited
		server.Close()
	})

	_, port, _ = net.SplitHostPort(server.Listener.Addr().String())
	return port
}

// allowedCores returns the numbers of the CPUs on which the test may run.
func allowedCores(t *testing.T) (cores []int) {
	t.Helper()
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		t.Fatal(err)
	}

	for core := 0; len(cores) < set.Count(); core++ {
		if set.IsSet(core) {
			cores = append(cores, core)
		}
	}
	return cores
}

// awaitDaemonOn makes p the lord, and records its daemon.
func (c *floodCluster) awaitDaemonOn(p *harness.Node) {
	c.T.Helper()
	harness.WaitUntil(c.T, p.Name+" runs the daemon", func() bool {
		if lord := c.Lord(); lord != nil && lord != p {
			c.Cohort("step-down", "web", "--to", p.Name, "--data", p.Data) // fails until p is a candidate
		}

		daemons := c.Daemons()
		if len(daemons) != 1 || daemons[0].Node != p.Name || daemons[0].Command != "sleep 3600" {
			return false
		}
		c.daemon = daemons[0]
		return true
	})
}

// withstand floods the nodes with the given indexes, and checks that all nodes and the daemon survive. If during is not nil,
// it runs until the flood ends.
func (c *floodCluster) withstand(f flood, sources int, targets []int, during func(ctx context.Context)) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), cmp.Or(f.duration, floodDuration))
	defer cancel()

	var floods sync.WaitGroup
	for _, i := range targets {
		floods.Go(func() {
			if n := f.run(ctx, c.listeners[i][f.listener], sources); n < int64(min(f.clients, 100)) {
				c.T.Errorf("the flood made only %d connections to %s", n, c.Nodes[i].Name)
			}
		})
	}
	if during != nil {
		during(ctx)
	}
	floods.Wait()

	for i, p := range c.Nodes {
		c.cgroups[i].ExpectNoOOMKill(c.T)
		if !p.Running() {
			c.T.Fatalf("%s has exited", p.Name)
		}
	}
	if got := c.Daemons(); !slices.Equal(got, []harness.Process{c.daemon}) {
		c.T.Errorf("the daemons are %v, want %v", got, c.daemon)
	}

	first := targets[0]
	metrics := c.listeners[first]["http-metrics"]
	harness.WaitUntil(c.T, "the scrapes of a flood have ended", func() bool { return httpStatus("http://"+metrics+"/metrics") == http.StatusOK })
	overloads := httpcheck.ScrapeTotals(c.T, metrics)
	maps.DeleteFunc(overloads, func(name string, n float64) bool { return n == 0 || !strings.Contains(name, "overload") })
	c.T.Logf("the peak resident memory is %d MiB; %v", peakResidentMiB(c.T, c.Nodes[first].Cmd.Process.Pid), overloads)
}

// visitorTimeout limits one request of a visitor, including its connection.
const visitorTimeout = 5 * time.Second

// visit returns a function that requests a proxied image from the lord every 100 ms, and expects 90 % of the responses.
// If reconnect is set, every second request uses a new connection. The others share one that is opened now.
func (c *floodCluster) visit(reconnect bool) func(ctx context.Context) {
	addr := c.listeners[0]["https"]
	open, err := dialLoadTestConn(c.T, clientDialer(0), addr, overHTTP2, harness.WaitTimeout)
	if err != nil {
		c.T.Fatal(err)
	}

	request := func(i int) (err error) {
		start := time.Now()
		conn := open
		if reconnect && i%2 == 1 {
			if conn, err = dialLoadTestConn(c.T, clientDialer(0), addr, overHTTP1, visitorTimeout); err != nil {
				return err
			}
			defer conn.Close()
		}

		body, err := conn.send("/image.png", nil, 0)
		if err != nil {
			return err
		}
		defer body.Close()
		if _, err := io.CopyN(io.Discard, body, imageSize); err != nil {
			return err
		}

		if elapsed := time.Since(start); elapsed > visitorTimeout {
			return fmt.Errorf("the response took %s", elapsed)
		}
		return nil
	}

	return func(ctx context.Context) {
		results := make(chan error)
		sent := 0
		for ; ctx.Err() == nil; sent++ {
			go func(i int) { results <- request(i) }(sent)
			time.Sleep(100 * time.Millisecond)
		}

		var failures []error
		for range sent {
			if err := <-results; err != nil {
				failures = append(failures, err)
			}
		}

		c.T.Logf("the visitor got %d of %d responses", sent-len(failures), sent)
		if len(failures)*10 > sent {
			c.T.Errorf("the visitor lost more than a tenth of its requests, for example: %v", failures[0])
		}
	}
}

func TestFloodFromOneAddressSparesLordAndVisitor(t *testing.T) {
	for _, f := range slices.Concat(gatewayFloods(), serviceFloods()) {
		t.Run(f.listener+" "+f.name, func(t *testing.T) {
			c := startFloodCluster(t, "", f.listener)
			c.withstand(f, 1, []int{0}, c.visit(!f.fillsListenQueue))
		})
	}
}

func TestFloodFromManyAddressesSparesLord(t *testing.T) {
	for _, f := range gatewayFloods() {
		t.Run(f.name, func(t *testing.T) { startFloodCluster(t, "", "").withstand(f, 2000, []int{0}, nil) })
	}
}

func TestFloodOnOtherVotersSparesLord(t *testing.T) {
	for _, f := range []flood{pipelinedRequests(), replayedHandshakes("https")} {
		t.Run(f.name+" on the control leader", func(t *testing.T) {
			c := startFloodCluster(t, "", "")
			harness.WaitUntil(t, "the control leader has moved away from the lord", func() bool {
				leader := c.Leader("control")
				return leader != nil && leader != c.Nodes[0]
			})
			c.withstand(f, 1, []int{slices.Index(c.Nodes, c.Leader("control"))}, nil)
		})

		t.Run(f.name+" on all nodes", func(t *testing.T) { startFloodCluster(t, "", "").withstand(f, 1, []int{0, 1, 2}, nil) })
	}
}

// The handler of testdata/leak retains 1 MiB per request, which no budget counts.
func TestUnknownLeakIsBoundedByRefusals(t *testing.T) {
	program := filepath.Join(t.TempDir(), "leak")
	if err := testenv.Build(program, "./testdata/leak"); err != nil {
		t.Fatal(err)
	}
	c := startFloodCluster(t, program, "legion-forward")
	lord := c.listeners[0]

	ready := func() bool { return httpStatus("http://"+lord["http-metrics"]+"/readyz") == http.StatusOK }

	forwarded, err := net.Dial("tcp", lord["legion-forward"])
	if err != nil {
		t.Fatal(err)
	}
	defer forwarded.Close()

	leak := flood{listener: "http-socket", clients: 64, duration: 30 * time.Second, send: sendForever("GET /leak HTTP/1.1\r\nHost: a\r\n\r\n")}
	c.withstand(leak, 1, []int{0}, func(context.Context) {
		harness.WaitUntil(t, "the node is not ready", func() bool { return !ready() })
		if got := httpStatus("http://" + lord["http-metrics"] + "/livez"); got != http.StatusOK {
			t.Errorf("/livez has the status %d", got)
		}
		if got := responseLine(forwarded, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"); got != "HTTP/1.1 200 OK" {
			t.Errorf("the response through legion-forward starts with %q", got)
		}

		harness.WaitUntil(t, "the status has the notice memory-full", func() bool {
			s, err := c.Nodes[0].Status()
			return err == nil && slices.ContainsFunc(s.Notices, func(n api.Notice) bool { return n.Kind == "memory-full" })
		})
	})

	harness.WaitUntil(t, "the node serves again", func() bool { return ready() && httpStatus("http://"+lord["http-socket"]+"/") == http.StatusOK })
}

// httpStatus returns the status of the response to a GET request, or 0 after an error.
func httpStatus(url string) int {
	resp, err := http.Get(url)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// responseLine sends a request, and returns the first line of the response, or "" after an error.
func responseLine(conn net.Conn, request string) string {
	conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
	io.WriteString(conn, request)
	line, _ := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(line)
}

func TestNodeWithHalfOfItsMemoryInCachesServesVisitors(t *testing.T) {
	g := startLoadTestNode(t, loadTestSetup{memory: floodedNodeMemory, options: "cache2 = name=large,items=10000,maxbytes=300M"})

	value := bytes.Repeat([]byte("v"), 60_000)
	g.rampUp("cache writes", floodedNodeMemory/2/len(value), func(i int) error {
		_, err := g.node.Cache(api.CacheRequest{Verb: "set", Key: fmt.Sprint(i), Value: value})
		return err
	})

	g.measure(galleryLoad(4, "/image.png"))
	g.expectNoOverload()
}

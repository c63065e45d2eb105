//go:build integration

package e2e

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
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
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
	*testCluster
	cgroups   []cgroup.Group
	listeners []map[string]string // the addresses of each node, by option
	daemon    clusterProcess
}

// startFloodCluster starts the cluster and its daemon. program replaces cohort, unless it is empty. The nodes have the
// listeners of the gateway, http-metrics and the one named by service. Each further one would take descriptors from the gateway.
func startFloodCluster(t *testing.T, program, service string) *floodCluster {
	t.Helper()
	taskset := testenv.RequireProgram(t, "taskset")
	g := newLoadTestGateway(t, loadTestSetup{memory: floodedNodeMemory}) // its certificate has an RSA key
	c := &floodCluster{cgroups: []cgroup.Group{g.cgroup, cgroup.New(t, floodedNodeMemory), cgroup.New(t, floodedNodeMemory)}}

	_, appPort, _ := net.SplitHostPort(g.app.addr)
	c.testCluster = newTestCluster(t, 3, "", nil)
	cores := allowedCores(t)
	for i, p := range c.nodes {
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
		p.config = filepath.Join(c.dir, p.name+".ini")
		writeFile(t, p.config, ini)

		p.http = ""
		p.binary = program
		core := cores[min(i, len(cores)-1)]
		p.wrapper = append(c.cgroups[i].Wrapper(), taskset, "-c", fmt.Sprint(core), "env", "-u", "GOGC", "TMPDIR="+g.dir)
	}

	c.startAll()
	c.awaitReady()
	for _, addrs := range c.listeners {
		waitUntil(t, "the node is ready", func() bool { return httpStatus("http://"+addrs["http-metrics"]+"/readyz") == http.StatusOK })
	}
	c.awaitDaemonOn(c.nodes[0])
	return c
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
func (c *floodCluster) awaitDaemonOn(p *nodeProcess) {
	c.t.Helper()
	waitUntil(c.t, p.name+" runs the daemon", func() bool {
		if lord := c.lord(); lord != nil && lord != p {
			c.cohort("step-down", "web", "--to", p.name, "--data", p.data) // fails until p is a candidate
		}

		daemons := c.daemons()
		if len(daemons) != 1 || daemons[0].node != p.name || daemons[0].command != "sleep 3600" {
			return false
		}
		c.daemon = daemons[0]
		return true
	})
}

// withstand floods the nodes with the given indexes, and checks that all nodes and the daemon survive. If during is not nil,
// it runs until the flood ends.
func (c *floodCluster) withstand(f flood, sources int, targets []int, during func(ctx context.Context)) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), cmp.Or(f.duration, floodDuration))
	defer cancel()

	var floods sync.WaitGroup
	for _, i := range targets {
		floods.Go(func() {
			if n := f.run(ctx, c.listeners[i][f.listener], sources); n < int64(min(f.clients, 100)) {
				c.t.Errorf("the flood made only %d connections to %s", n, c.nodes[i].name)
			}
		})
	}
	if during != nil {
		during(ctx)
	}
	floods.Wait()

	for i, p := range c.nodes {
		c.cgroups[i].ExpectNoOOMKill(c.t)
		if !p.running() {
			c.t.Fatalf("%s has exited", p.name)
		}
	}
	if got := c.daemons(); !slices.Equal(got, []clusterProcess{c.daemon}) {
		c.t.Errorf("the daemons are %v, want %v", got, c.daemon)
	}

	first := targets[0]
	overloads := scrapeTotals(c.t, c.listeners[first]["http-metrics"])
	maps.DeleteFunc(overloads, func(name string, n float64) bool { return n == 0 || !strings.Contains(name, "overload") })
	c.t.Logf("the peak resident memory is %d MiB; %v", peakResidentMiB(c.t, c.nodes[first].cmd.Process.Pid), overloads)
}

// visitorTimeout limits one request of a visitor, including its connection.
const visitorTimeout = 5 * time.Second

// visit returns a function that requests a proxied image from the lord every 100 ms, and expects 90 % of the responses.
// If reconnect is set, every second request uses a new connection. The others share one that is opened now.
func (c *floodCluster) visit(reconnect bool) func(ctx context.Context) {
	addr := c.listeners[0]["https"]
	open, err := dialLoadTestConn(c.t, clientDialer(0), addr, overHTTP2, waitTimeout)
	if err != nil {
		c.t.Fatal(err)
	}

	request := func(i int) (err error) {
		start := time.Now()
		conn := open
		if reconnect && i%2 == 1 {
			if conn, err = dialLoadTestConn(c.t, clientDialer(0), addr, overHTTP1, visitorTimeout); err != nil {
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

		c.t.Logf("the visitor got %d of %d responses", sent-len(failures), sent)
		if len(failures)*10 > sent {
			c.t.Errorf("the visitor lost more than a tenth of its requests, for example: %v", failures[0])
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
			waitUntil(t, "the control leader has moved away from the lord", func() bool {
				leader := c.leader("control")
				return leader != nil && leader != c.nodes[0]
			})
			c.withstand(f, 1, []int{slices.Index(c.nodes, c.leader("control"))}, nil)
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
		waitUntil(t, "the node is not ready", func() bool { return !ready() })
		if got := httpStatus("http://" + lord["http-metrics"] + "/livez"); got != http.StatusOK {
			t.Errorf("/livez has the status %d", got)
		}
		if got := responseLine(forwarded, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"); got != "HTTP/1.1 200 OK" {
			t.Errorf("the response through legion-forward starts with %q", got)
		}

		waitUntil(t, "the status has the notice memory-full", func() bool {
			s, err := c.nodes[0].status()
			return err == nil && slices.ContainsFunc(s.Notices, func(n api.Notice) bool { return n.Kind == "memory-full" })
		})
	})

	waitUntil(t, "the node serves again", func() bool { return ready() && httpStatus("http://"+lord["http-socket"]+"/") == http.StatusOK })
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
	conn.SetDeadline(time.Now().Add(waitTimeout))
	io.WriteString(conn, request)
	line, _ := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(line)
}

func TestNodeWithHalfOfItsMemoryInCachesServesVisitors(t *testing.T) {
	g := startLoadTestNode(t, loadTestSetup{memory: floodedNodeMemory, options: "cache2 = name=large,items=10000,maxbytes=300M"})

	value := bytes.Repeat([]byte("v"), 60_000)
	g.rampUp("cache writes", floodedNodeMemory/2/len(value), func(i int) error {
		_, err := g.node.cache(api.CacheRequest{Verb: "set", Key: fmt.Sprint(i), Value: value})
		return err
	})

	g.measure(galleryLoad(4, "/image.png"))
	g.expectNoOverload()
}

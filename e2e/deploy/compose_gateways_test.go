//go:build compose

package deploy

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// TestComposeScalesGateways runs examples/gateways, and changes the number of gateways while they receive requests.
func TestComposeScalesGateways(t *testing.T) {
	const limit = 5000 // in config/limits.ini
	c := newComposeProject(t)
	c.dir = "../../examples/gateways"
	c.file = c.dir + "/docker-compose.yml"
	load := &gatewayTraffic{admitted: map[string]int{}, others: map[int]int{}}

	// settle waits until the cluster consists of the voters and n gateways, and each gateway has admitted a request.
	settle := func(n int) {
		c.wait(90*time.Second, fmt.Sprint(n, " gateways serve a healthy cluster"), func() bool {
			addrs := c.readyGateways()
			load.setTargets(addrs)
			_, code := c.exec("n1", "cohort", "status")
			return len(addrs) == n && code == 0 && c.allSeeMembers(3+n) && len(c.status("n1").Members) == 3+n && load.allAdmitted()
		})
	}

	c.must("up", "-d", "--build")
	ctx, stop := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer stop()
	sending.Go(func() {
		for clock.Sleep(ctx, 25*time.Millisecond) {
			sending.Go(func() { load.send() })
		}
	})

	settle(2)
	epoch := c.status("n1").Legions[0].Epoch
	for _, n := range []int{8, 3} {
		c.must("up", "-d", "--scale", fmt.Sprint("gateway=", n))
		settle(n)
	}

	stop()
	sending.Wait()
	if load.others[http.StatusTooManyRequests] > 0 {
		t.Fatalf("requests were refused during the scaling, after %d admissions", load.total())
	}
	t.Logf("admitted during the scaling: %v", load.admitted)

	for range 16 {
		sending.Go(func() {
			for range limit / 16 {
				load.send()
			}
		})
	}
	sending.Wait()

	// Idle gateways return their allowances. Further requests must then use up the limit, and no more.
	for range 100 {
		time.Sleep(100 * time.Millisecond)
		load.send()
	}

	if got := load.total(); got != limit {
		t.Errorf("%d requests were admitted, want %d", got, limit)
	}
	t.Logf("other responses by status, with 0 for a gateway that has stopped: %v", load.others)
	maps.DeleteFunc(load.others, func(status, _ int) bool { return status == 0 || status == http.StatusTooManyRequests })
	if len(load.others) > 0 {
		t.Errorf("unexpected responses by status: %v", load.others)
	}

	out, code := c.exec("n1", "cohort", "status")
	t.Log(out)
	if code != 0 || strings.Contains(out, "differ") || strings.Contains(out, "not joined") {
		t.Errorf("cohort status exited with %d, want a healthy cluster without notices about the gateways", code)
	}
	if now := c.status("n1").Legions[0].Epoch; now != epoch {
		t.Errorf("the legion has epoch %d, want %d as before the scaling", now, epoch)
	}
	if out, code := c.exec("n1", "cohort", "reload", "--all"); code != 0 {
		t.Errorf("cohort reload --all exited with %d:\n%s", code, out)
	}
}

// readyGateways returns the published addresses of the gateways that pass a load balancer's check.
func (c *composeProject) readyGateways() (addrs []string) {
	ports := c.docker("ps", "--filter", "label=com.docker.compose.project="+c.project, "--format", "{{.Ports}}")
	for _, m := range regexp.MustCompile(`0\.0\.0\.0:(\d+)->8080`).FindAllStringSubmatch(ports, -1) {
		addr := "127.0.0.1:" + m[1]
		if gatewayStatus(addr, "/ping") == http.StatusOK {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// gatewayStatus returns the status of a request on a new connection, or 0 if it fails.
func gatewayStatus(addr, path string) int {
	client := http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + addr + path)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// gatewayTraffic sends requests round-robin to a changing set of gateways, and counts the responses.
type gatewayTraffic struct {
	mu       sync.Mutex
	targets  []string
	sent     int
	admitted map[string]int // by address
	others   map[int]int    // by status
}

func (g *gatewayTraffic) setTargets(addrs []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.targets = addrs
}

// nextTarget returns "" while there is no gateway.
func (g *gatewayTraffic) nextTarget() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.targets) == 0 {
		return ""
	}
	g.sent++
	return g.targets[g.sent%len(g.targets)]
}

func (g *gatewayTraffic) send() {
	addr := g.nextTarget()
	if addr == "" {
		return
	}
	status := gatewayStatus(addr, "/")

	g.mu.Lock()
	defer g.mu.Unlock()
	if status == http.StatusOK {
		g.admitted[addr]++
	} else {
		g.others[status]++
	}
}

// allAdmitted reports whether each current gateway has admitted a request.
func (g *gatewayTraffic) allAdmitted() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, addr := range g.targets {
		if g.admitted[addr] == 0 {
			return false
		}
	}
	return true
}

func (g *gatewayTraffic) total() (sum int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range g.admitted {
		sum += n
	}
	return sum
}

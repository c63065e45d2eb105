//go:build integration

package limits

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// quotas is the cost per second that each limit of the harness's quota_tasks.py allows.
var quotas = map[string]int64{"calls": 10, "tokens": 1000}

// A quotaWorker is one process of a Celery pool. It uses one limit, and prefers one node.
type quotaWorker struct {
	node, limit string
	pid         int
}

// A quotaCall is one arrival at a quotaService.
type quotaCall struct {
	quotaWorker
	arrived     time.Time
	cost        int64
	reservation string

	// The check was admitted between these two times, in seconds of the monotonic clock. earliest is when it was sent, plus
	// the wait that the node reported. Without that, a check that waits for a period could not be assigned to any interval.
	earliest, answered float64
}

// quotaService is a third party's service, which logs arrivals and costs.
type quotaService struct {
	mu    sync.Mutex
	calls []quotaCall
}

func (s *quotaService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	number := func(name string) float64 {
		n, _ := strconv.ParseFloat(r.FormValue(name), 64) // the workers send only numbers
		return n
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	call := quotaCall{
		quotaWorker: quotaWorker{r.FormValue("node"), r.FormValue("limit"), int(number("pid"))},
		arrived:     time.Now(), cost: 1, reservation: r.FormValue("reservation"),
		earliest: number("sent") + number("waited"), answered: number("answered"),
	}

	if call.reservation != "" {
		call.cost = int64(100 - 5*(len(s.calls)%3)) // at most the estimate, because a higher cost may exceed the limit
	}
	s.calls = append(s.calls, call)
	fmt.Fprint(w, call.cost)
}

// await waits until the calls from the index start on satisfy done, and returns them.
func (s *quotaService) await(t *testing.T, what string, start int, done func([]quotaCall) bool) (calls []quotaCall) {
	t.Helper()
	harness.WaitUntil(t, what, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		calls = slices.Clone(s.calls[start:])
		return done(calls)
	})
	return calls
}

func callsByWorker(calls []quotaCall) map[quotaWorker]int {
	counts := map[quotaWorker]int{}
	for _, call := range calls {
		counts[call.quotaWorker]++
	}
	return counts
}

func callsUnder(limit string, calls []quotaCall) []quotaCall {
	return slices.DeleteFunc(slices.Clone(calls), func(call quotaCall) bool { return call.limit != limit })
}

// busiestSecond returns the highest cost that was certainly admitted within one second.
func busiestSecond(calls []quotaCall) (highest int64) {
	for _, first := range calls {
		var cost int64
		for _, call := range calls {
			if call.earliest >= first.earliest && call.answered < first.earliest+1 {
				cost += call.cost
			}
		}
		highest = max(highest, cost)
	}
	return highest
}

// startCelery starts a pool of workers for quota_tasks.py beside the node.
func startCelery(p *harness.Node, workers int, env ...string) {
	t, log := p.Cluster.T, &harness.LogBuffer{}
	cmd := p.Python(testenv.RequireProgram(t, "celery"), "--app", "quota_tasks", "worker", "--hostname", p.Name,
		"--concurrency", strconv.Itoa(workers), "--without-gossip", "--without-mingle", "--without-heartbeat")
	cmd.Env = append(append(cmd.Env, "NODE="+p.Name), env...)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Wait() // reports the signal
		if strings.Contains(log.String(), "Refused") {
			t.Errorf("a worker on %s was refused instead of waiting", p.Name)
		}
		if t.Failed() {
			t.Logf("log of Celery on %s:\n%s", p.Name, log.Tail(4000))
		}
	})
}

// Thirty Celery workers share two quotas. Half of them wait in a check, and the others reserve and settle.
func TestCeleryWorkersShareQuotas(t *testing.T) {
	const token, workersPerNode, slots = "0123456789abcdef0123456789abcdef", 10, 120
	testenv.RequireProgram(t, "celery")
	ini := "[cohort]\napi-token = use:" + token + "\n"
	for name, n := range quotas {
		ini += fmt.Sprintf("limit = name=%s,key=${HTTP_X_ACCOUNT},rate=%d/s,unavailable=closed\n", name, n)
	}

	var urls []string
	c := harness.NewPythonCluster(t, 3, ini, func(int) []string {
		addr := testenv.FreeAddr(t)
		urls = append(urls, "http://"+addr)
		return []string{"--api", addr}
	})

	c.StartAll()
	broker := testenv.FreeAddr(t)
	host, port, _ := net.SplitHostPort(broker)
	testservers.Run(t, exec.Command(testenv.RequireProgram(t, "redis-server"), "--bind", host, "--port", port, "--save", "", "--dir", c.Dir),
		func() bool { return exec.Command("redis-cli", "-h", host, "-p", port, "ping").Run() == nil })
	service := &quotaService{}
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)

	c.WaitReady()
	for i, p := range c.Nodes {
		ownFirst := strings.Join(slices.Concat(urls[i:], urls[:i]), " ")
		startCelery(p, workersPerNode, "BROKER=redis://"+broker, "SERVICE="+server.URL, "TOKEN="+token, "URLS="+ownFirst)
	}

	startup := service.await(t, "every worker is served", 0, func(calls []quotaCall) bool {
		return len(callsByWorker(calls)) == workersPerNode*len(c.Nodes)
	})
	workers := slices.Collect(maps.Keys(callsByWorker(startup)))

	calm := service.await(t, "both limits have given out their slots", len(startup), func(calls []quotaCall) bool {
		return min(len(callsUnder("calls", calls)), len(callsUnder("tokens", calls))) >= slots
	})

	for _, w := range workers {
		if callsByWorker(calm)[w] == 0 {
			t.Errorf("without faults, worker %+v was not served", w)
		}
	}

	for limit := range quotas {
		calls, byNode := callsUnder(limit, calm)[:slots], map[string]int{}
		for _, call := range calls {
			byNode[call.node]++
		}
		t.Logf("%s: slots by node %v, %.1f per second", limit, byNode, throughput(calls))

		for _, p := range c.Nodes {
			if share := 100 * float64(byNode[p.Name]) / slots; share < 25 || share > 42 {
				t.Errorf("%s: %s got %.1f %% of the slots, want 25 %% to 42 %%", limit, p.Name, share)
			}
		}
	}

	// Each node loses one worker of each limit. The other workers of the leader must move to another node.
	var leader *harness.Node
	harness.WaitUntil(t, "the cache group has a leader", func() bool { leader = c.Leader("cache"); return leader != nil })
	leader.Kill()
	killed := map[[2]string]bool{}

	survivors := slices.DeleteFunc(workers, func(w quotaWorker) bool {
		group := [2]string{w.node, w.limit}
		if killed[group] {
			return false
		}
		if err := syscall.Kill(w.pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		killed[group] = true
		return true
	})

	before := service.await(t, "the calls so far", 0, func([]quotaCall) bool { return true })
	after := service.await(t, "every surviving worker is served four times", len(before), func(calls []quotaCall) bool {
		served := callsByWorker(calls)
		return !slices.ContainsFunc(survivors, func(w quotaWorker) bool { return served[w] < 4 })
	})

	all := slices.Concat(before, after)
	for limit, quota := range quotas {
		highest := busiestSecond(callsUnder(limit, all))
		t.Logf("%s: at most %d in one second; %.1f slots per second after the faults", limit, highest, throughput(callsUnder(limit, after)))
		if highest > quota {
			t.Errorf("%s: a cost of %d was admitted within one second, want at most %d", limit, highest, quota)
		}
	}

	// A worker settles each reservation before its next call. A repeated settlement returns the cost of the first.
	node := api.NewClient(c.Nodes[(slices.Index(c.Nodes, leader)+1)%len(c.Nodes)].Data)
	previous := map[quotaWorker]quotaCall{}
	for _, next := range callsUnder("tokens", all) {
		if call, ok := previous[next.quotaWorker]; ok {
			if s, err := node.Settle(t.Context(), call.reservation, api.SettleRequest{Cost: new(int64(0))}); err != nil || s != (api.Settlement{Cost: call.cost, Repeated: true}) {
				t.Fatalf("repeated settlement of %+v = %+v, %v; want the cost that the service logged", call, s, err)
			}
		}
		previous[next.quotaWorker] = next
	}
}

// throughput returns the arrivals per second. The slots of a limit recur in groups of ten, so it omits the last group.
func throughput(calls []quotaCall) float64 {
	n := (len(calls) - 1) / 10 * 10
	return float64(n) / calls[n].arrived.Sub(calls[0].arrived).Seconds()
}

//go:build integration

package uwsgi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

func runPython(p *harness.Node, args ...string) string {
	p.Cluster.T.Helper()
	out, err := p.Python(args...).CombinedOutput()
	if err != nil {
		p.Cluster.T.Fatalf("python: %v\n%s", err, out)
	}
	return string(out)
}

func TestPythonModuleMatchesUWSGI(t *testing.T) {
	t.Parallel()
	const one, two = "name=one,items=100,blocksize=64", "name=two,items=10,blocksize=8"
	uwsgi := testenv.RequireProgram(t, "uwsgi-core")
	c := harness.NewPythonCluster(t, 1, "[uwsgi]\ncache2 = "+one+"\ncache2 = "+two+"\n", nil)

	// The script runs in a worker, because expiry needs a master.
	control := exec.CommandContext(t.Context(), uwsgi, "--plugins", "python3", "--master", "--lazy-apps", "--die-on-term", "--socket", "control.sock",
		"--cache2", one, "--cache2", two, "--cache-expire-freq", "1", "--import", "calls.py")
	log := &harness.LogBuffer{}
	control.Dir, control.Stdout, control.Stderr, control.Env = c.Dir, log, log, append(os.Environ(), c.EnvTag)
	if err := control.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { control.Process.Signal(syscall.SIGINT); control.Wait() }()

	c.StartAll()
	c.WaitReady()
	results := func(output string) (lines []string) {
		for line := range strings.Lines(output) {
			if strings.HasPrefix(line, "call ") {
				lines = append(lines, line)
			}
		}
		return lines
	}

	got := results(runPython(c.Nodes[0], "calls.py"))
	if len(got) < 100 {
		t.Fatalf("only %d results: %q", len(got), got)
	}

	harness.WaitFor(t, log, "uWSGI completes the calls", func() bool { return len(results(log.String())) >= len(got) })
	for i, want := range results(log.String()) {
		if got[i] != want {
			t.Errorf("cohort: %suWSGI:  %s", got[i], want)
		}
	}
}

func TestPythonModuleHandlesFaults(t *testing.T) {
	t.Parallel()
	runPython(harness.NewPythonCluster(t, 1, "", nil).Nodes[0], "faults.py")
}

// Threads of forked processes write through the socket and the network API while the node reloads. No call fails, and
// each is applied once.
func TestPythonModuleCountsExactlyAcrossReloads(t *testing.T) {
	t.Parallel()
	const token, budget = "0123456789abcdef0123456789abcdef", 1000000
	addr := testenv.FreeAddr(t)
	c := harness.NewPythonCluster(t, 1, "[cohort]\ncache2 = name=c,items=10\ncache2 = name=local,items=10,scope=node\n"+
		"limit = name=big,key=${HTTP_KEY},rate=1000000/h\napi = "+addr+"\napi-token = use:"+token+"\n", nil)
	c.StartAll()

	c.WaitReady()
	n := c.Nodes[0]
	clients := []*exec.Cmd{n.Python("load.py"), n.Python("load.py", "http://"+addr, token)}
	outputs := make([]bytes.Buffer, len(clients))
	exited := make(chan error, len(clients))
	for i, cmd := range clients {
		cmd.Stdout, cmd.Stderr = &outputs[i], &outputs[i]
		go func() { exited <- cmd.Run() }()
	}

	count := func() int64 {
		if r, err := n.Cache(api.CacheRequest{Verb: "get", Key: "n"}); err == nil && r.Found {
			return *r.Number
		}
		return 0
	}

	for reloads := 1; reloads <= 4; reloads++ {
		before := count()
		harness.WaitUntil(t, "the clients make progress", func() bool { return count() > before+100 || len(exited) > 0 })
		hangUpWithExec(n)
		harness.WaitUntil(t, "the reload completes", func() bool {
			s, err := n.Status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == reloads && s.Upgrade.Ready
		})
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "stop"), "")
	for range clients {
		if err := <-exited; err != nil {
			t.Error(err)
		}
	}

	var rounds int64
	for _, output := range outputs {
		for field := range strings.FieldsSeq(output.String()) {
			k, err := strconv.ParseInt(field, 10, 64)
			if err != nil || k == 0 {
				t.Fatalf("a client failed:\n%s", &output)
			}
			rounds += k
		}
	}

	if got := count(); got != rounds {
		t.Errorf("count = %d after %d increments", got, rounds)
	}
	if got := runPython(n, "-c", "import cohort; print(cohort.limit('big', 'k').remaining, end='')"); got != strconv.FormatInt(budget-rounds-1, 10) {
		t.Errorf("remaining = %s after %d debits", got, rounds+1)
	}

	runPython(n, "-c", `
import cohort, sys
for token, kind in (sys.argv[2], "forbidden"), ("wrong", "unauthorized"):
    cohort.configure(url=sys.argv[1], token=token)
    try:
        sys.exit("got %r" % cohort.cache_get("n"))
    except cohort.Error as error:
        assert error.kind == kind, error.kind
`, "http://"+addr, token)
}

func TestPythonModuleReportsLordLimitAndLostQuorum(t *testing.T) {
	t.Parallel()
	c := harness.NewPythonCluster(t, 2, "[cohort]\ncache2 = name=c,items=10\nlegion = l 100\nlimit = name=few,key=${HTTP_KEY},rate=5/h\n", nil)
	c.StartAll()
	c.WaitReady()

	lord, other := c.WaitLord(), c.Nodes[0]
	if other == lord {
		other = c.Nodes[1]
	}

	runPython(lord, "-c", `
import cohort
assert cohort.i_am_the_lord("l") is True
assert cohort.limit("few", "ann", 4)[:6] == (True, 1, 0, False, None, 0)
`)

	runPython(other, "-c", `
import cohort
assert cohort.i_am_the_lord("l") is False
refused = cohort.limit("few", "ann", 2)
assert not refused and 1 < refused.retry_after < 7200, refused
assert cohort.limit("few", "ann") and cohort.limit("few", b"bob")
`)

	other.Kill()
	runPython(lord, "-c", `
import cohort, concurrent.futures, time
calls = cohort.cache_get, cohort.cache_num, cohort.cache_exists, cohort.cache_inc, cohort.cache_del
with concurrent.futures.ThreadPoolExecutor(len(calls)) as pool:
    for result in [pool.submit(call, "k") for call in calls]:
        assert isinstance(result.exception(), cohort.Unavailable), result
deadline = time.monotonic() + 30
while cohort.i_am_the_lord("l"):
    assert time.monotonic() < deadline, "still lord without a quorum"
    time.sleep(0.1)
`)
}

func TestPythonModuleReservesAndWaitsOverTheNetwork(t *testing.T) {
	t.Parallel()
	const token = "0123456789abcdef0123456789abcdef"
	addr := testenv.FreeAddr(t)
	c := harness.NewPythonCluster(t, 1, `[cohort]
limit = name=llm,key=${HTTP_KEY},rate=1000/h
limit = name=slot,key=${HTTP_KEY},concurrency=1
limit = name=user,key=${HTTP_KEY},plan=${TIER},rate=1/h
limit-plan = user name=pro,rate=5/h
limit = name=org,key=${HTTP_KEY},rate=2/h
limit = name=slow,key=${HTTP_KEY},rate=1/4s
api-token = use:`+token+"\napi = "+addr+"\n", nil)

	c.StartAll()
	c.WaitReady()
	runPython(c.Nodes[0], "reserve.py", token, "http://"+testenv.FreeAddr(t), "http://"+addr)
}

func TestPythonModuleUsesAppSocket(t *testing.T) {
	t.Parallel()
	n, socket := harness.StartAppSocketNode(t, "[cohort]\ncache2 = name=c,items=10\nlegion = l 100\nlimit = name=api,key=${HTTP_KEY},rate=100/h\n")
	n.Cluster.WaitLord()
	runPython(n, "appsocket.py", n.Data, socket)
}

func TestPythonModuleTimesOutOnPausedNode(t *testing.T) {
	t.Parallel()
	n, socket := harness.StartAppSocketNode(t, "[cohort]\nlimit = name=api,key=${HTTP_KEY},rate=100/h\n")

	n.PauseAndWait()
	runPython(n, "-c", `
import cohort, faulthandler, sys
faulthandler.dump_traceback_later(60, exit=True)
cohort._TIMEOUT = 3600  # only the configured timeout can stop the call
cohort.configure(app_socket=sys.argv[1], timeout=0.5)
try:
    sys.exit("got %r" % (cohort.limit("api", "k"),))
except cohort.Unavailable as error:
    assert "timed out" in str(error), error
`, socket)

	n.Signal(syscall.SIGCONT)
	n.Cluster.WaitReady()
	runPython(n, "-c", `
import cohort
decision = cohort.limit("api", "k")
assert decision.remaining >= 98, decision  # the node may have counted the first check, but only once
`)
}

func TestPythonModuleLoadsTrustStoreOnce(t *testing.T) {
	t.Parallel()
	const token = "0123456789abcdef0123456789abcdef"
	dir := t.TempDir()
	if err := testservers.Certificates(dir); err != nil {
		t.Fatal(err)
	}

	addr := testenv.FreeAddr(t)
	n, _ := harness.StartAppSocketNode(t, fmt.Sprintf("[cohort]\nlimit = name=api,key=${HTTP_KEY},rate=100/h\n"+
		"api = %s,%s/server.pem,%[2]s/server.key\napi-token = use:%s\n", addr, dir, token))
	runPython(n, "truststore.py", addr, token, dir)
}

func TestLimitHeadersOfClientsEqualThoseOfGateway(t *testing.T) {
	t.Parallel()
	const requests = 3 // the last is refused
	n, _ := harness.StartAppSocketNode(t, `[cohort]
limit = name=both,key=${HTTP_KEY},rate=2/h,rate=100/day,headers=both
limit = name=draft,key=${HTTP_KEY},rate=2/h,headers=draft
limit = name=none,key=${HTTP_KEY},rate=2/h,headers=none
route = ^/both limit:both
route = ^/draft limit:draft
route = ^/none limit:none
route-run = return:200
`)

	// A source sends the requests of one key, and returns the headers of each.
	type source func(limit, key string) []map[string]string
	repeat := func(send func(limit, key string, i int) map[string]string) source {
		return func(limit, key string) (all []map[string]string) {
			for i := range requests {
				all = append(all, send(limit, key, i))
			}
			return all
		}
	}

	python := func(function string) source {
		return func(limit, key string) (all []map[string]string) {
			out := runPython(n, "headers.py", function, limit, key, strconv.Itoa(requests))
			if err := json.Unmarshal([]byte(out), &all); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			return all
		}
	}

	gateway := repeat(func(limit, key string, i int) map[string]string {
		status := http.StatusOK
		if i == requests-1 {
			status = http.StatusTooManyRequests
		}
		return httpcheck.LimitHeaders(httpcheck.OpenResponse(t, "http://"+n.HTTP+"/"+limit, status, "Key", key).Header)
	})

	client := api.NewClient(n.Data)
	clients := map[string]source{
		"Python limit":   python("limit"),
		"Python reserve": python("reserve"),
		"Go CheckLimit": repeat(func(limit, key string, _ int) map[string]string {
			d, err := client.CheckLimit(t.Context(), limit, api.LimitCheckRequest{Key: key})
			if err != nil {
				t.Fatal(err)
			}
			return d.Headers
		}),
		"Go Reserve": repeat(func(limit, key string, _ int) map[string]string {
			var req api.LimitReserveRequest
			req.Key = key
			r, err := client.Reserve(t.Context(), limit, req)
			if err != nil {
				t.Fatal(err)
			}

			// An open reservation would shorten Retry-After, and the gateway has none.
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			return r.Headers
		}),
	}

	for limit, refusalHeaders := range map[string]int{"both": 6, "draft": 3, "none": 1} {
		for name, send := range clients {
			// The reset times count down in whole seconds, so a comparison across a tick is repeated with new keys.
			var got, want []map[string]string
			equal := false
			for attempt := 0; attempt < 50 && !equal; attempt++ {
				got = send(limit, fmt.Sprint(name, attempt))
				want = gateway(limit, fmt.Sprint("gateway ", name, attempt))
				equal = slices.EqualFunc(got, want, maps.Equal)
			}

			if !equal || len(want[requests-1]) != refusalHeaders {
				t.Errorf("%s of limit %s: headers %q, the gateway's %q; want the same, and %d in the refusal", name, limit, got, want, refusalHeaders)
			}
		}
	}
}

// forEachWSGIServer runs test in parallel for each server. option is the configuration line that selects it.
func forEachWSGIServer(t *testing.T, test func(t *testing.T, option string)) {
	t.Helper()
	for _, server := range []string{"gunicorn", "uwsgi"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			testenv.RequireProgram(t, server)
			test(t, "wsgi-server = "+server+"\n")
		})
	}
}

// pythonPage returns the body of the response to GET /, or the error.
func pythonPage(p *harness.Node) string {
	res, err := http.Get("http://" + p.HTTP)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(res.Body)
	return string(body)
}

func TestUWSGICounterApplicationRunsUnchanged(t *testing.T) {
	t.Parallel()
	forEachWSGIServer(t, func(t *testing.T, option string) {
		c := harness.NewPythonCluster(t, 1, "[uwsgi]\ncache2 = name=counts,items=10,blocksize=8\nwsgi-file = counter.py\n[cohort]\n"+option, nil)
		c.StartAll()
		c.WaitReady()
		for _, want := range []string{"True 1\n", "True 2\n"} {
			if got := pythonPage(c.Nodes[0]); got != want {
				t.Errorf("response = %q, want %q", got, want)
			}
		}
	})
}

func TestUWSGICacheIncCountsExactlyOnThreeNodes(t *testing.T) {
	t.Parallel()
	forEachWSGIServer(t, func(t *testing.T, option string) {
		const clientsPerNode, requests = 4, 25
		c := harness.NewPythonCluster(t, 3, "[uwsgi]\ncache2 = name=counts,items=10\nwsgi-file = probing.py\nprocesses = 2\nthreads = 2\n[cohort]\n"+option, nil)
		c.StartAll()
		c.WaitReady()

		var clients sync.WaitGroup
		for i := range len(c.Nodes) * clientsPerNode {
			clients.Go(func() {
				for range requests {
					if got := pythonPage(c.Nodes[i%len(c.Nodes)]); got != "True" {
						t.Errorf("response = %q, want True", got)
						return
					}
				}
			})
		}

		clients.Wait()
		for _, n := range c.Nodes {
			r, err := n.Cache(api.CacheRequest{Verb: "get", Key: "visits"})
			if want := strconv.Itoa(len(c.Nodes) * clientsPerNode * requests); err != nil || string(r.Value) != want {
				t.Errorf("%s: count = %s, %v, want %s", n.Name, r.Value, err, want)
			}
		}
	})
}

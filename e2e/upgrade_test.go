//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
)

// upgradeResult is the output of `cohort upgrade --json`.
type upgradeResult struct {
	From    string
	To      string
	PID     int
	Gap     time.Duration `json:"gap_ns"`
	Legions []string      `json:"kept_legions"`
	Daemons int           `json:"kept_daemons"`
	Lost    []string
	Changed []string
}

// upgrade runs `cohort upgrade` to replace the node's binary with program.
func (p *nodeProcess) upgrade(program string) (u upgradeResult, out string, code int) {
	p.cluster.t.Helper()
	cmd := exec.Command(binary, "upgrade", "--json", "--data", p.data, "--binary", program)
	var text, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &text, &errs
	if _, isExit := cmd.Run().(*exec.ExitError); !isExit && cmd.ProcessState == nil {
		p.cluster.t.Fatal("cannot run cohort upgrade")
	}
	_ = json.Unmarshal([]byte(text.String()), &u) // a refused upgrade prints no JSON
	return u, text.String() + errs.String(), cmd.ProcessState.ExitCode()
}

// buildBinary builds a main package of this repository. Each element of set is a name=value pair for the linker's -X
// flag.
func buildBinary(t *testing.T, pkg string, set ...string) string {
	t.Helper()
	flags := "-s -w"
	for _, s := range set {
		flags += " -X " + s
	}
	return goBuild(t, pkg, "-ldflags", flags)
}

func goBuild(t *testing.T, pkg string, flags ...string) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), filepath.Base(pkg))
	cmd := exec.Command("go", slices.Concat([]string{"build", "-trimpath", "-o", out}, flags, []string{pkg})...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, output)
	}
	return out
}

func buildImposter(t *testing.T, mode string) string {
	t.Helper()
	return buildBinary(t, "./testdata/imposter", "main.mode="+mode, "main.real="+binary)
}

// upgradeIni configures two legion daemons, one plain daemon, and a rule that counts requests by path.
const upgradeIni = `[cohort]
cache2 = name=c,items=1000
legion-preempt-delay = l 0
legion-attach-daemon = l sleep 987651
legion-attach-daemon = l sh -c "sleep 987652"
attach-daemon = sleep 987653
route = ^/(\w+)$ cacheinc:key=$1,deadline=15s
route-run = return:200
`

func startUpgradeCluster(t *testing.T, n int) *testCluster {
	t.Helper()
	return startUpgradeClusterWith(t, n, upgradeIni)
}

func startUpgradeClusterWith(t *testing.T, n int, ini string) *testCluster {
	t.Helper()
	c := newTestCluster(t, n, ini, func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.startAll()
	c.awaitReady()
	waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == c.nodes[0] })
	c.awaitAllDaemons(c.nodes[0])
	return c
}

// awaitAllDaemons waits until the lord's status shows all three daemons running, and returns that status.
func (c *testCluster) awaitAllDaemons(lord *nodeProcess) (s api.Status) {
	c.t.Helper()
	waitUntil(c.t, "three daemons run on "+lord.name, func() (all bool) {
		s, all = lord.runsAllDaemons()
		return all
	})
	return s
}

// awaitAllDaemonsOnAnyLord is like awaitAllDaemons for the current lord, which changes as soon as a node with higher
// valor returns.
func (c *testCluster) awaitAllDaemonsOnAnyLord() (s api.Status) {
	c.t.Helper()
	waitUntil(c.t, "three daemons run on a lord", func() (all bool) {
		if lord := c.lord(); lord != nil {
			s, all = lord.runsAllDaemons()
		}
		return all && s.Legions[0].IsLord
	})
	return s
}

func (p *nodeProcess) runsAllDaemons() (api.Status, bool) {
	s, err := p.status()
	return s, err == nil && len(s.Daemons) == 3 && !slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.State != "running" })
}

// children returns the command lines of the node's child processes by PID. A zombie has the suffix " Z".
func (p *nodeProcess) children() map[int]string {
	out := map[int]string{}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.cmd.Process.Pid)) // the pattern is valid
	for _, list := range lists {
		b, _ := os.ReadFile(list)
		for _, word := range strings.Fields(string(b)) {
			pid, _ := strconv.Atoi(word)
			line, _ := os.ReadFile("/proc/" + word + "/cmdline")
			stat, _ := os.ReadFile("/proc/" + word + "/stat")
			out[pid] = strings.ReplaceAll(string(line), "\x00", " ")
			if strings.Contains(string(stat), ") Z ") {
				out[pid] += " Z"
			}
		}
	}
	return out
}

// checkPreserved returns an error if two statuses differ in anything that an upgrade must preserve: lord, epoch, PID,
// incarnation and daemons.
func checkPreserved(before, after api.Status) error {
	pids := func(s api.Status) (all []string) {
		for _, d := range s.Daemons {
			all = append(all, fmt.Sprintf("%s %d %d %d", d.Name, d.PID, d.Epoch, d.Restarts))
		}
		slices.Sort(all)
		return all
	}

	a, b := before.Legions[0], after.Legions[0]
	if a.Epoch != b.Epoch || a.Lord != b.Lord || before.PID != after.PID || before.Incarnation != after.Incarnation || !slices.Equal(pids(before), pids(after)) {
		return fmt.Errorf("epoch %d of %s, pid %d, incarnation %d, daemons %q; want epoch %d of %s, pid %d, incarnation %d, daemons %q",
			b.Epoch, b.Lord, after.PID, after.Incarnation, pids(after), a.Epoch, a.Lord, before.PID, before.Incarnation, pids(before))
	}
	return nil
}

// excusedByStall reports whether a machine stall since the given time can explain a lost lease, and logs the error if
// so. The caller then continues with the next epoch.
func (c *testCluster) excusedByStall(since time.Duration, cause error) bool {
	stall := longestLeaseStall(since, heartbeat.Now())
	if stall < 500*time.Millisecond {
		return false
	}
	c.t.Logf("ignored after a machine stall of %v: %v", stall, cause)
	return true
}

// httpLoad sends requests in a loop and counts the responses. Any result other than status 200 is a failure.
type httpLoad struct {
	succeeded    atomic.Int64
	failed       atomic.Int64
	longest      atomic.Int64
	firstFailure atomic.Pointer[string] // describes the first failure
	stop         func()
}

func startHTTPLoad(addr, path string, clients int, keepAlive bool) *httpLoad {
	f := &httpLoad{}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	f.stop = func() { cancel(); wg.Wait() }

	for range clients {
		wg.Go(func() {
			client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: !keepAlive}}
			for ctx.Err() == nil {
				start := time.Now()
				status, err := 0, error(nil)
				resp, err := client.Get("http://" + addr + path)
				if err == nil {
					_, err = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					status = resp.StatusCode
				}

				if took := int64(time.Since(start)); took > f.longest.Load() {
					f.longest.Store(took)
				}
				if err == nil && status == http.StatusOK {
					f.succeeded.Add(1)
				} else {
					text := fmt.Sprintf("%d, %v", status, err)
					f.firstFailure.CompareAndSwap(nil, &text)
					f.failed.Add(1)
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return f
}

// TestUpgradeUnderLoadLosesNothing upgrades a lord ten times under HTTP load. No request may fail, no acknowledged
// write may be lost, and the daemons and other nodes must be unaffected.
func TestUpgradeUnderLoadLosesNothing(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.nodes[0]
	next := buildBinary(t, "../cmd/cohort", "main.version=next")
	spans := c.watchEpochOverlap()
	before := c.awaitAllDaemons(lord)
	guardians := lord.children()
	changes := map[*nodeProcess]uint64{}
	for _, p := range c.nodes[1:] {
		changes[p] = p.counter("legion.l.lord_changes")
	}

	at := heartbeat.Now()
	single := startHTTPLoad(lord.http, "/single", 6, false)
	kept := startHTTPLoad(lord.http, "/kept", 3, true)
	var gaps []time.Duration
	lasted := true

	for i := range 10 {
		start := heartbeat.Now()
		u, out, code := lord.upgrade([]string{next, binary}[i%2])
		gaps = append(gaps, u.Gap)
		after, err := lord.status()

		switch {
		case code != 0 || len(u.Lost) > 0 || len(u.Legions) != 1 || u.Daemons != 3 || u.PID != before.PID:
			err = fmt.Errorf("upgrade %d exited with %d: %s", i, code, out)
		case err == nil:
			err = checkPreserved(before, after)
		}
		if err != nil && !c.excusedByStall(start, err) {
			t.Fatalf("after upgrade %d: %v", i, err)
		} else if err != nil {
			waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
			before, lasted = c.awaitAllDaemons(lord), false
		}
		if i == 0 && lasted && (u.To != "next" || after.Version != "next") {
			t.Errorf("version %q (%q), want next", after.Version, u.To)
		}
	}

	time.Sleep(time.Second) // send some more requests; the exact duration is irrelevant
	single.stop()
	kept.stop()
	spans()

	for name, f := range map[string]*httpLoad{"one connection per request": single, "keep-alive connections": kept} {
		if f.failed.Load() > 0 {
			t.Errorf("%s: %d of %d requests failed, the first with %s", name, f.failed.Load(), f.failed.Load()+f.succeeded.Load(), *f.firstFailure.Load())
		}
		took := time.Duration(f.longest.Load())
		t.Logf("%s: %d requests, the longest took %s", name, f.succeeded.Load(), took.Round(time.Millisecond))
		if limit := releaseFailoverBound.during(at, heartbeat.Now()); took > limit { // the default deadline of a routing rule
			t.Errorf("%s: a request took %s, want at most %s", name, took, limit)
		}
	}

	if got, want := c.cacheCounter("single"), single.succeeded.Load(); got != want {
		t.Errorf("counter = %d, want %d, one per successful request", got, want)
	}

	// A client may retry a request when its keep-alive connection is closed, so the counter can be higher.
	if got, want := c.cacheCounter("kept"), kept.succeeded.Load(); got < want {
		t.Errorf("counter = %d, want at least %d, one per successful request", got, want)
	}

	for p, was := range changes {
		if now := p.counter("legion.l.lord_changes"); now != was && lasted {
			t.Errorf("%s saw %d lord changes", p.name, now-was)
		}
	}

	if now := lord.children(); fmt.Sprint(now) != fmt.Sprint(guardians) && lasted {
		t.Errorf("children %v, want %v", now, guardians)
	}
	slices.Sort(gaps)
	t.Logf("upgrade gap: median %s, maximum %s of %d; longest time between lease renewals: %s", gaps[5].Round(time.Millisecond),
		gaps[9].Round(time.Millisecond), len(gaps), longestRenewalGap(lord.log.String()))

	// The upgraded node must still shut down normally: it hands over the lease and leaves no process behind.
	lord.stop()
	c.awaitAllDaemons(c.nodes[1])
	for _, p := range c.nodes[1:] {
		p.stop()
	}

	if left := c.processes(); len(left) > 0 {
		t.Errorf("all nodes stopped and left %v", left)
	}
}

// buildNextProtocol builds a cohort binary with the version "next" that announces cluster protocol 2.
func buildNextProtocol(t *testing.T) string {
	t.Helper()
	return buildNext(t, "../internal/cluster/protocol.go", "const Protocol = 1\n", "const Protocol = 2\n")
}

// buildNext builds a cohort binary with the version "next", in which next replaces the text current of one source file.
func buildNext(t *testing.T, file, current, next string) string {
	t.Helper()
	path, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}

	source, err := os.ReadFile(path)
	if err != nil || !strings.Contains(string(source), current) {
		t.Fatalf("%s does not contain %q: %v", path, current, err)
	}

	dir := t.TempDir()
	changed, overlay := filepath.Join(dir, "changed.go"), filepath.Join(dir, "overlay.json")
	writeFile(t, changed, strings.Replace(string(source), current, next, 1))
	writeFile(t, overlay, fmt.Sprintf(`{"Replace": {%q: %q}}`, path, changed))
	return goBuild(t, "../cmd/cohort", "-overlay", overlay, "-ldflags", "-s -w -X main.version=next")
}

// TestRollingUpgradeToNextProtocolLosesNothing upgrades three nodes one at a time, the lord second, while all of them
// serve requests that debit a limit and increment a counter. The daemons must keep running, and each request must be
// counted exactly once.
func TestRollingUpgradeToNextProtocolLosesNothing(t *testing.T) {
	const quota = 1_000_000
	next := buildNextProtocol(t)
	ini := strings.Replace(upgradeIni, "route = ", fmt.Sprintf("limit = name=all,rate=%d/month,key=k\nroute-run = limit:all\nroute = ", quota), 1)
	c := startUpgradeClusterWith(t, 3, ini)
	spans := c.watchEpochOverlap()
	lord := c.nodes[0]
	before := c.awaitAllDaemons(lord)
	var loads []*httpLoad
	for _, p := range c.nodes {
		loads = append(loads, startHTTPLoad(p.http, "/counted", 2, false))
		defer loads[len(loads)-1].stop()
	}

	awaitRequests := func() {
		for i, f := range loads {
			want := f.succeeded.Load() + 20
			waitUntil(t, c.nodes[i].name+" serves requests", func() bool { return f.succeeded.Load() >= want })
		}
	}

	for _, p := range []*nodeProcess{c.nodes[1], lord, c.nodes[2]} {
		start := heartbeat.Now()
		awaitRequests()
		u, out, code := p.upgrade(next)
		awaitRequests()

		after, err := lord.status()
		if code != 0 || len(u.Lost) > 0 {
			err = fmt.Errorf("upgrade exited with %d: %s", code, out)
		} else if err == nil {
			err = checkPreserved(before, after)
		}
		if err != nil && !c.excusedByStall(start, err) {
			t.Fatalf("after the upgrade of %s: %v", p.name, err)
		} else if err != nil {
			waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
			before = c.awaitAllDaemons(lord)
		}
	}

	var served int64
	for i, f := range loads {
		if f.stop(); f.failed.Load() > 0 {
			t.Errorf("%s: %d requests failed, the first with %s", c.nodes[i].name, f.failed.Load(), *f.firstFailure.Load())
		}
		served += f.succeeded.Load()
	}

	spans()
	if got := c.cacheCounter("counted"); got != served {
		t.Errorf("counter = %d after %d requests", got, served)
	}

	for _, p := range c.nodes {
		waitUntil(t, p.name+" runs the next version in a healthy cluster", func() bool {
			s, err := p.status()
			return err == nil && s.Version == "next" && s.Health.State == api.Healthy
		})

		var usage api.LimitKeyState
		var err error
		waitUntil(t, p.name+" has the reports of all admissions", func() bool {
			usage, err = api.NewClient(p.data).ShowLimitKey(t.Context(), "all", api.LimitKey{Key: "k"})
			return err != nil || usage.Rates[0].HeldBack == 0 && quota-usage.Rates[0].Remaining >= served
		})
		if err != nil || quota-usage.Rates[0].Remaining != served {
			t.Errorf("%s: the limit shows %+v, %v after %d requests", p.name, usage, err, served)
		}
	}
}

// longestRenewalGap returns the longest logged time between two lease renewals across an upgrade.
func longestRenewalGap(log string) (longest time.Duration) {
	for _, m := range regexp.MustCompile(`since_last=(\S+)`).FindAllStringSubmatch(log, -1) {
		if d, err := time.ParseDuration(m[1]); err == nil {
			longest = max(longest, d)
		}
	}
	return longest.Round(time.Millisecond)
}

func (p *nodeProcess) counter(name string) uint64 {
	s, err := p.status()
	i := slices.IndexFunc(s.Counters, func(c api.Counter) bool { return c.Name == name })
	if err != nil || i < 0 {
		p.cluster.t.Fatalf("%s has no counter %s: %v", p.name, name, err)
	}
	return s.Counters[i].Value
}

func (c *testCluster) cacheCounter(key string) (n int64) {
	c.t.Helper()
	waitUntil(c.t, "the counter "+key, func() bool { // requests fail during a handoff
		a, err := c.nodes[0].cache(api.CacheRequest{Verb: "get", Key: key})
		if err != nil || a.Number == nil {
			return false
		}
		n = *a.Number
		return true
	})
	return n
}

// TestRefusedUpgradeChangesNothing tries binaries that are not cohort, that use another handoff format, or that would
// reject the configuration.
func TestRefusedUpgradeChangesNothing(t *testing.T) {
	c := startUpgradeCluster(t, 1)
	p := c.nodes[0]
	before := c.awaitAllDaemons(p)
	try := func(program, want string) {
		t.Helper()
		_, out, code := p.upgrade(program)
		if code != 1 || !strings.Contains(out, want) || !strings.Contains(out, "nothing was changed") {
			t.Errorf("upgrade to %s exited with %d: %s; want 1 and %q", program, code, out, want)
		}

		after, err := p.status()
		if err == nil {
			err = checkPreserved(before, after)
		}
		if err != nil || after.Upgrade != nil {
			t.Errorf("state changed after the refused upgrade to %s: %v, %+v", program, err, after.Upgrade)
		}
	}

	text := filepath.Join(c.dir, "text")
	writeFile(t, text, "no program\n")
	try(filepath.Join(c.dir, "missing"), "no such file")
	try(text, "permission denied")
	try("/bin/true", "is not a cohort binary")
	try("/bin/false", "exit status 1")
	try(buildImposter(t, "not-cohort"), "is not a cohort binary")
	try(buildImposter(t, "format"), "format 99")
	writeFile(t, c.file, upgradeIni+"no-such-option = 1\n")
	try(binary, "no-such-option")
	writeFile(t, c.file, upgradeIni+"cluster-advertise = 127.0.0.2:7400\n")
	try(binary, "requires a restart")
	writeFile(t, c.file, upgradeIni)

	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Errorf("the final upgrade exited with %d: %s", code, out)
	}
}

// TestUpgradeWithCorruptHandoffRestarts checks that a new binary that cannot read the handoff starts a new incarnation,
// and that the old daemons exit before those of another epoch start.
func TestUpgradeWithCorruptHandoffRestarts(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.nodes[0]
	spans := c.watchEpochOverlap()
	for _, mode := range []string{"lost", "truncated", "changed", "version", "unsealed", "another"} {
		waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
		before := c.awaitAllDaemons(lord)
		u, out, code := lord.upgrade(buildImposter(t, mode))
		if code != 1 || len(u.Lost) == 0 || u.PID != before.PID || !strings.Contains(out, "could not resume") {
			t.Errorf("%s: upgrade exited with %d: %s; want 1 and a new incarnation", mode, code, out)
		}
		c.awaitReady()
		if now := c.awaitAllDaemonsOnAnyLord(); now.Legions[0].Epoch <= before.Legions[0].Epoch {
			t.Errorf("%s: epoch %d after %d", mode, now.Legions[0].Epoch, before.Legions[0].Epoch)
		}

		after, err := lord.status()
		for _, d := range after.Daemons {
			if slices.ContainsFunc(before.Daemons, func(o api.Daemon) bool { return o.PID == d.PID && d.PID != 0 }) {
				t.Errorf("%s: the status still shows %s of the previous incarnation, pid %d", mode, d.Name, d.PID)
			}
		}
		if err != nil || after.Incarnation != before.Incarnation+1 || after.Upgrade != nil {
			t.Errorf("%s: incarnation %d, upgrade %+v (%v); want incarnation %d and no upgrade", mode, after.Incarnation, after.Upgrade, err, before.Incarnation+1)
		}

		for _, d := range before.Daemons {
			if syscall.Kill(d.PID, 0) == nil {
				t.Errorf("%s: %s of the previous incarnation is still running", mode, d.Name)
			}
		}

		waitUntil(t, "all zombie children are reaped", func() bool {
			for _, line := range lord.children() {
				if strings.HasSuffix(line, " Z") {
					return false
				}
			}
			return true
		})
	}
	spans()
}

// TestUpgradeToCrashingBinaryFailsOver checks that a crash of the new binary is handled like kill -9: the guardians
// clean up and another node takes over immediately.
func TestUpgradeToCrashingBinaryFailsOver(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.nodes[0]
	spans := c.watchEpochOverlap()
	dies := buildImposter(t, "die")
	start := time.Now()
	done := make(chan int, 1)
	go func() {
		_, _, code := lord.upgrade(dies)
		done <- code
	}()

	<-lord.done
	c.awaitAllDaemons(c.nodes[1])
	t.Logf("daemons ran on the next node %s after the upgrade request", time.Since(start).Round(time.Millisecond))
	lord.start()
	if code := <-done; code != 1 {
		t.Errorf("upgrade exited with %d, want 1", code)
	}
	c.awaitReady()
	waitUntil(t, "the node with the highest valor is lord again", func() bool { return c.lord() == lord })
	spans()
}

// TestUpgradeToHangingBinaryFailsOver upgrades to a binary that neither responds nor closes its descriptors, so only
// lease expiry can trigger the failover.
func TestUpgradeToHangingBinaryFailsOver(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.nodes[0]
	spans := c.watchEpochOverlap()
	if _, err := api.NewClient(lord.data).Upgrade(t.Context(), api.UpgradeRequest{Binary: buildImposter(t, "hang")}); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "n2 is lord", func() bool {
		s, err := c.nodes[1].status()
		return err == nil && s.Legions[0].IsLord
	})
	c.awaitAllDaemons(c.nodes[1])

	lord.kill()
	waitUntil(t, "all processes of the killed node exit", func() bool {
		return !slices.ContainsFunc(c.processes(), func(m clusterProcess) bool { return m.node == lord.name })
	})
	spans()
}

// TestFailedExecKeepsPreviousBinary makes the new binary non-executable after it passed the checks. The previous binary
// must continue with all its state.
func TestFailedExecKeepsPreviousBinary(t *testing.T) {
	c := startUpgradeCluster(t, 1)
	p := c.nodes[0]
	before := c.awaitAllDaemons(p)
	u, out, code := p.upgrade(buildImposter(t, "vanish"))
	if code != 1 || u.Daemons != 3 || len(u.Legions) != 1 || len(u.Lost) != 1 || !strings.Contains(out, "could not be started") {
		t.Errorf("upgrade exited with %d: %s; want 1, with all state kept by the previous binary", code, out)
	}

	after, err := p.status()
	if err == nil {
		err = checkPreserved(before, after)
	}
	if err != nil || !strings.Contains(p.log.String(), "permission denied") {
		t.Errorf("after the failed upgrade: %v; want unchanged state and the reason in the log", err)
	}
	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Errorf("the next upgrade exited with %d: %s", code, out)
	}
}

// TestUpgradeAppliesConfigChanges checks that unchanged daemons and listeners survive an upgrade, and that changed ones
// are stopped gracefully and started again.
func TestUpgradeAppliesConfigChanges(t *testing.T) {
	c := newTestCluster(t, 1, upgradeIni, func(int) []string { return []string{"--legion", "l 30 bf-cbc:abc"} })
	p := c.nodes[0]
	p.http = "" // the command-line option would override the file
	c.startAll()
	c.awaitReady()

	c.waitLord()
	spans := c.watchEpochOverlap()
	pid := func(s api.Status, command string) int {
		for _, d := range s.Daemons {
			if d.Command == command {
				return d.PID
			}
		}
		return 0
	}
	before := c.awaitAllDaemons(p)

	socket := filepath.Join(c.dir, "http.sock")
	writeFile(t, c.file, upgradeIni+"http-socket = "+socket+"\nattach-daemon = sleep 987654\n")
	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Fatalf("upgrade with an added daemon exited with %d: %s", code, out)
	}
	waitUntil(t, "the new daemon runs", func() bool { s, err := p.status(); return err == nil && pid(s, "sleep 987654") != 0 })
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the new socket: %d, want 200", got)
	}

	writeFile(t, c.file, strings.ReplaceAll(upgradeIni, "sleep 987651", "sleep 987659")+"http-socket = "+socket+"\n")
	u, out, code := p.upgrade(binary)
	if code != 0 || len(u.Lost) > 0 || len(u.Changed) != 4 { // the epoch, its two daemons, and the removed daemon
		t.Errorf("upgrade with a changed legion daemon exited with %d: %s", code, out)
	}

	after := c.awaitAllDaemonsOnAnyLord()
	if after.Legions[0].Epoch <= before.Legions[0].Epoch || pid(after, "sleep 987653") != pid(before, "sleep 987653") || pid(after, "sleep 987659") == 0 {
		t.Errorf("epoch %d after %d, daemons %+v", after.Legions[0].Epoch, before.Legions[0].Epoch, after.Daemons)
	}
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the unchanged socket: %d, want 200", got)
	}

	writeFile(t, c.file, upgradeIni)
	if u, out, code := p.upgrade(binary); code != 0 || len(u.Lost) > 0 || len(u.Changed) == 0 {
		t.Errorf("upgrade to the original configuration exited with %d: %s", code, out)
	}
	if _, err := os.Stat(socket); !os.IsNotExist(err) {
		t.Errorf("the file of the removed listener still exists: %v", err)
	}
	c.awaitAllDaemonsOnAnyLord()

	spans()
	p.stop()
	if left := c.processes(); len(left) > 0 {
		t.Errorf("processes left after shutdown: %v", left)
	}
}

func getUnix(path string) int {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", path)
		},
	}}
	resp, err := client.Get("http://node/")
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// TestSIGTERMDuringUpgradeStopsNode checks that the node exits regardless of which binary receives the signal.
func TestSIGTERMDuringUpgradeStopsNode(t *testing.T) {
	c := startUpgradeCluster(t, 1)
	p := c.nodes[0]
	for i := range 5 {
		c.awaitAllDaemons(p)
		done := make(chan struct{})
		go func() {
			defer close(done)
			p.upgrade(binary)
		}()

		waitUntil(t, "an upgrade begins", func() bool {
			return strings.Count(p.log.String(), "upgrading to new binary") > i
		})
		time.Sleep(time.Duration(i) * 30 * time.Millisecond) // each round hits a different phase of the upgrade
		p.signal(syscall.SIGTERM)

		select {
		case <-p.done:
		case <-time.After(30 * time.Second):
			t.Fatalf("round %d: the node did not exit", i)
		}

		// Until the new binary installs its signal handlers, SIGTERM kills it. The guardians then clean up.
		if state := p.cmd.ProcessState; state.ExitCode() != 0 && state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
			t.Errorf("round %d: the node exited with %v", i, state)
		}
		waitUntil(t, "all processes exit", func() bool {
			return !slices.ContainsFunc(c.processes(), func(m clusterProcess) bool { return !strings.Contains(m.command, "upgrade") })
		})

		p.start()
		c.awaitReady()
		waitUntil(t, "the node is lord again", func() bool { return c.lord() == p })
		<-done // the result is ignored: the command may report the restarted node as a failed upgrade
	}
}

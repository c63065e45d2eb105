//go:build integration

package operations

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/e2e/internal/safety"
)

// buildBinary builds a main package of this repository. Each element of set is a name=value pair for the linker's -X
// flag.
func buildBinary(t *testing.T, pkg string, set ...string) string {
	t.Helper()
	flags := "-s -w"
	for _, s := range set {
		flags += " -X " + s
	}
	return harness.GoBuild(t, pkg, "-ldflags", flags)
}

func buildImposter(t *testing.T, mode string) string {
	t.Helper()
	return buildBinary(t, "./testdata/imposter", "main.mode="+mode, "main.real="+harness.Binary)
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

func startUpgradeCluster(t *testing.T, n int) *harness.Cluster {
	t.Helper()
	return startUpgradeClusterWith(t, n, upgradeIni)
}

func startUpgradeClusterWith(t *testing.T, n int, ini string) *harness.Cluster {
	t.Helper()
	c := harness.NewCluster(t, n, ini, func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.StartAll()
	c.WaitReady()
	harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == c.Nodes[0] })
	awaitAllDaemons(c, c.Nodes[0])
	return c
}

// awaitAllDaemons waits until the lord's status shows all three daemons running, and returns that status.
func awaitAllDaemons(c *harness.Cluster, lord *harness.Node) (s api.Status) {
	c.T.Helper()
	harness.WaitUntil(c.T, "three daemons run on "+lord.Name, func() (all bool) {
		s, all = runsAllDaemons(lord)
		return all
	})
	return s
}

// awaitAllDaemonsOnAnyLord is like awaitAllDaemons for the current lord, which changes as soon as a node with higher
// valor returns.
func awaitAllDaemonsOnAnyLord(c *harness.Cluster) (s api.Status) {
	c.T.Helper()
	harness.WaitUntil(c.T, "three daemons run on a lord", func() (all bool) {
		if lord := c.Lord(); lord != nil {
			s, all = runsAllDaemons(lord)
		}
		return all && s.Legions[0].IsLord
	})
	return s
}

func runsAllDaemons(p *harness.Node) (api.Status, bool) {
	s, err := p.Status()
	return s, err == nil && len(s.Daemons) == 3 && !slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.State != "running" })
}

// childProcesses returns the command lines of the node's child processes by PID. A zombie has the suffix " Z".
func childProcesses(p *harness.Node) map[int]string {
	out := map[int]string{}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.Cmd.Process.Pid)) // the pattern is valid
	for _, list := range lists {
		b, _ := os.ReadFile(list)
		for word := range strings.FieldsSeq(string(b)) {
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
func excusedByStall(c *harness.Cluster, since time.Duration, cause error) bool {
	stall := safety.LongestLeaseStall(since, heartbeat.Now())
	if stall < 500*time.Millisecond {
		return false
	}
	c.T.Logf("ignored after a machine stall of %v: %v", stall, cause)
	return true
}

// TestUpgradeUnderLoadLosesNothing upgrades a lord ten times under HTTP load. No request may fail, no acknowledged
// write may be lost, and the daemons and other nodes must be unaffected.
func TestUpgradeUnderLoadLosesNothing(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.Nodes[0]
	next := buildBinary(t, "../../cmd/cohort", "main.version=next")
	spans := c.WatchEpochOverlap()
	before := awaitAllDaemons(c, lord)
	guardians := childProcesses(lord)
	changes := map[*harness.Node]uint64{}
	for _, p := range c.Nodes[1:] {
		changes[p] = readCounter(p, "legion.l.lord_changes")
	}

	at := heartbeat.Now()
	single := httpcheck.StartLoad(lord.HTTP, "/single", 6, false)
	kept := httpcheck.StartLoad(lord.HTTP, "/kept", 3, true)
	var gaps []time.Duration
	lasted := true

	for i := range 10 {
		start := heartbeat.Now()
		u, out, code := lord.Upgrade([]string{next, harness.Binary}[i%2])
		gaps = append(gaps, u.Gap)
		after, err := lord.Status()

		switch {
		case code != 0 || len(u.Lost) > 0 || len(u.Legions) != 1 || u.Daemons != 3 || u.PID != before.PID:
			err = fmt.Errorf("upgrade %d exited with %d: %s", i, code, out)
		case err == nil:
			err = checkPreserved(before, after)
		}
		if err != nil && !excusedByStall(c, start, err) {
			t.Fatalf("after upgrade %d: %v", i, err)
		} else if err != nil {
			harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == lord })
			before, lasted = awaitAllDaemons(c, lord), false
		}
		if i == 0 && lasted && (u.To != "next" || after.Version != "next") {
			t.Errorf("version %q (%q), want next", after.Version, u.To)
		}
	}

	time.Sleep(time.Second) // send some more requests; the exact duration is irrelevant
	single.Stop()
	kept.Stop()
	spans()

	for name, f := range map[string]*httpcheck.Load{"one connection per request": single, "keep-alive connections": kept} {
		if f.Failed.Load() > 0 {
			t.Errorf("%s: %d of %d requests failed, the first with %s", name, f.Failed.Load(), f.Failed.Load()+f.Succeeded.Load(), *f.FirstFailure.Load())
		}
		took := time.Duration(f.Longest.Load())
		t.Logf("%s: %d requests, the longest took %s", name, f.Succeeded.Load(), took.Round(time.Millisecond))
		if limit := safety.ReleaseFailoverBound.During(at, heartbeat.Now()); took > limit { // the default deadline of a routing rule
			t.Errorf("%s: a request took %s, want at most %s", name, took, limit)
		}
	}

	if got, want := cacheCounter(c, "single"), single.Succeeded.Load(); got != want {
		t.Errorf("counter = %d, want %d, one per successful request", got, want)
	}

	// A client may retry a request when its keep-alive connection is closed, so the counter can be higher.
	if got, want := cacheCounter(c, "kept"), kept.Succeeded.Load(); got < want {
		t.Errorf("counter = %d, want at least %d, one per successful request", got, want)
	}

	for p, was := range changes {
		if now := readCounter(p, "legion.l.lord_changes"); now != was && lasted {
			t.Errorf("%s saw %d lord changes", p.Name, now-was)
		}
	}

	if now := childProcesses(lord); fmt.Sprint(now) != fmt.Sprint(guardians) && lasted {
		t.Errorf("children %v, want %v", now, guardians)
	}
	slices.Sort(gaps)
	t.Logf("upgrade gap: median %s, maximum %s of %d; longest time between lease renewals: %s", gaps[5].Round(time.Millisecond),
		gaps[9].Round(time.Millisecond), len(gaps), longestRenewalGap(lord.Log.String()))

	// The upgraded node must still shut down normally: it hands over the lease and leaves no process behind.
	lord.Stop()
	awaitAllDaemons(c, c.Nodes[1])
	for _, p := range c.Nodes[1:] {
		p.Stop()
	}

	if left := c.Processes(); len(left) > 0 {
		t.Errorf("all nodes stopped and left %v", left)
	}
}

// buildNextProtocol builds a cohort binary with the version "next" that announces cluster protocol 2.
func buildNextProtocol(t *testing.T) string {
	t.Helper()
	return buildNext(t, "../../internal/cluster/protocol.go", "const Protocol = 1\n", "const Protocol = 2\n")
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
	harness.WriteFile(t, changed, strings.Replace(string(source), current, next, 1))
	harness.WriteFile(t, overlay, fmt.Sprintf(`{"Replace": {%q: %q}}`, path, changed))
	return harness.GoBuild(t, "../../cmd/cohort", "-overlay", overlay, "-ldflags", "-s -w -X main.version=next")
}

// TestRollingUpgradeToNextProtocolLosesNothing upgrades three nodes one at a time, the lord second, while all of them
// serve requests that debit a limit and increment a counter. The daemons must keep running, and each request must be
// counted exactly once.
func TestRollingUpgradeToNextProtocolLosesNothing(t *testing.T) {
	const quota = 1_000_000
	next := buildNextProtocol(t)
	ini := strings.Replace(upgradeIni, "route = ", fmt.Sprintf("limit = name=all,rate=%d/month,key=k,allowance=on\nroute-run = limit:all\nroute = ", quota), 1)
	c := startUpgradeClusterWith(t, 3, ini)
	spans := c.WatchEpochOverlap()
	lord := c.Nodes[0]
	before := awaitAllDaemons(c, lord)
	var loads []*httpcheck.Load
	for _, p := range c.Nodes {
		loads = append(loads, httpcheck.StartLoad(p.HTTP, "/counted", 2, false))
		defer loads[len(loads)-1].Stop()
	}

	awaitRequests := func() {
		for i, f := range loads {
			want := f.Succeeded.Load() + 20
			harness.WaitUntil(t, c.Nodes[i].Name+" serves requests", func() bool { return f.Succeeded.Load() >= want })
		}
	}

	for _, p := range []*harness.Node{c.Nodes[1], lord, c.Nodes[2]} {
		start := heartbeat.Now()
		awaitRequests()
		u, out, code := p.Upgrade(next)
		awaitRequests()

		after, err := lord.Status()
		if code != 0 || len(u.Lost) > 0 {
			err = fmt.Errorf("upgrade exited with %d: %s", code, out)
		} else if err == nil {
			err = checkPreserved(before, after)
		}
		if err != nil && !excusedByStall(c, start, err) {
			t.Fatalf("after the upgrade of %s: %v", p.Name, err)
		} else if err != nil {
			harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == lord })
			before = awaitAllDaemons(c, lord)
		}
	}

	var served int64
	for i, f := range loads {
		if f.Stop(); f.Failed.Load() > 0 {
			t.Errorf("%s: %d requests failed, the first with %s", c.Nodes[i].Name, f.Failed.Load(), *f.FirstFailure.Load())
		}
		served += f.Succeeded.Load()
	}

	spans()
	if got := cacheCounter(c, "counted"); got != served {
		t.Errorf("counter = %d after %d requests", got, served)
	}

	for _, p := range c.Nodes {
		harness.WaitUntil(t, p.Name+" runs the next version in a healthy cluster", func() bool {
			s, err := p.Status()
			return err == nil && s.Version == "next" && s.Health.State == api.Healthy
		})

		var usage api.LimitKeyState
		var err error
		harness.WaitUntil(t, p.Name+" has the reports of all admissions", func() bool {
			usage, err = api.NewClient(p.Data).ShowLimitKey(t.Context(), "all", api.LimitKey{Key: "k"})
			return err != nil || usage.Rates[0].HeldBack == 0 && quota-usage.Rates[0].Remaining >= served
		})
		if err != nil || quota-usage.Rates[0].Remaining != served {
			t.Errorf("%s: the limit shows %+v, %v after %d requests", p.Name, usage, err, served)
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

func readCounter(p *harness.Node, name string) uint64 {
	s, err := p.Status()
	i := slices.IndexFunc(s.Counters, func(c api.Counter) bool { return c.Name == name })
	if err != nil || i < 0 {
		p.Cluster.T.Fatalf("%s has no counter %s: %v", p.Name, name, err)
	}
	return s.Counters[i].Value
}

func cacheCounter(c *harness.Cluster, key string) (n int64) {
	c.T.Helper()
	harness.WaitUntil(c.T, "the counter "+key, func() bool { // requests fail during a handoff
		a, err := c.Nodes[0].Cache(api.CacheRequest{Verb: "get", Key: key})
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
	p := c.Nodes[0]
	before := awaitAllDaemons(c, p)
	try := func(program, want string) {
		t.Helper()
		_, out, code := p.Upgrade(program)
		if code != 1 || !strings.Contains(out, want) || !strings.Contains(out, "nothing was changed") {
			t.Errorf("upgrade to %s exited with %d: %s; want 1 and %q", program, code, out, want)
		}

		after, err := p.Status()
		if err == nil {
			err = checkPreserved(before, after)
		}
		if err != nil || after.Upgrade != nil {
			t.Errorf("state changed after the refused upgrade to %s: %v, %+v", program, err, after.Upgrade)
		}
	}

	text := filepath.Join(c.Dir, "text")
	harness.WriteFile(t, text, "no program\n")
	try(filepath.Join(c.Dir, "missing"), "no such file")
	try(text, "permission denied")
	try("/bin/true", "is not a cohort binary")
	try("/bin/false", "exit status 1")
	try(buildImposter(t, "not-cohort"), "is not a cohort binary")
	try(buildImposter(t, "format"), "format 99")
	harness.WriteFile(t, c.File, upgradeIni+"no-such-option = 1\n")
	try(harness.Binary, "no-such-option")
	harness.WriteFile(t, c.File, upgradeIni+"cluster-advertise = 127.0.0.2:7400\n")
	try(harness.Binary, "requires a restart")
	harness.WriteFile(t, c.File, upgradeIni)

	if u, out, code := p.Upgrade(harness.Binary); code != 0 || u.Daemons != 3 {
		t.Errorf("the final upgrade exited with %d: %s", code, out)
	}
}

// TestUpgradeWithCorruptHandoffRestarts checks that a new binary that cannot read the handoff starts a new incarnation,
// and that the old daemons exit before those of another epoch start.
func TestUpgradeWithCorruptHandoffRestarts(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.Nodes[0]
	spans := c.WatchEpochOverlap()
	for _, mode := range []string{"lost", "truncated", "changed", "version", "unsealed", "another"} {
		harness.WaitUntil(t, "the node with the highest valor is lord", func() bool { return c.Lord() == lord })
		before := awaitAllDaemons(c, lord)
		u, out, code := lord.Upgrade(buildImposter(t, mode))
		if code != 1 || len(u.Lost) == 0 || u.PID != before.PID || !strings.Contains(out, "could not resume") {
			t.Errorf("%s: upgrade exited with %d: %s; want 1 and a new incarnation", mode, code, out)
		}
		c.WaitReady()
		if now := awaitAllDaemonsOnAnyLord(c); now.Legions[0].Epoch <= before.Legions[0].Epoch {
			t.Errorf("%s: epoch %d after %d", mode, now.Legions[0].Epoch, before.Legions[0].Epoch)
		}

		after, err := lord.Status()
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

		harness.WaitUntil(t, "all zombie children are reaped", func() bool {
			for _, line := range childProcesses(lord) {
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
	lord := c.Nodes[0]
	spans := c.WatchEpochOverlap()
	dies := buildImposter(t, "die")
	start := time.Now()
	done := make(chan int, 1)
	go func() {
		_, _, code := lord.Upgrade(dies)
		done <- code
	}()

	<-lord.Done
	awaitAllDaemons(c, c.Nodes[1])
	t.Logf("daemons ran on the next node %s after the upgrade request", time.Since(start).Round(time.Millisecond))
	lord.Start()
	if code := <-done; code != 1 {
		t.Errorf("upgrade exited with %d, want 1", code)
	}
	c.WaitReady()
	harness.WaitUntil(t, "the node with the highest valor is lord again", func() bool { return c.Lord() == lord })
	spans()
}

// TestUpgradeToHangingBinaryFailsOver upgrades to a binary that neither responds nor closes its descriptors, so only
// lease expiry can trigger the failover.
func TestUpgradeToHangingBinaryFailsOver(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	lord := c.Nodes[0]
	spans := c.WatchEpochOverlap()
	if _, err := api.NewClient(lord.Data).Upgrade(t.Context(), api.UpgradeRequest{Binary: buildImposter(t, "hang")}); err != nil {
		t.Fatal(err)
	}
	harness.WaitUntil(t, "n2 is lord", func() bool {
		s, err := c.Nodes[1].Status()
		return err == nil && s.Legions[0].IsLord
	})
	awaitAllDaemons(c, c.Nodes[1])

	lord.Kill()
	harness.WaitUntil(t, "all processes of the killed node exit", func() bool {
		return !slices.ContainsFunc(c.Processes(), func(m harness.Process) bool { return m.Node == lord.Name })
	})
	spans()
}

// TestFailedExecKeepsPreviousBinary makes the new binary non-executable after it passed the checks. The previous binary
// must continue with all its state.
func TestFailedExecKeepsPreviousBinary(t *testing.T) {
	c := startUpgradeCluster(t, 1)
	p := c.Nodes[0]
	before := awaitAllDaemons(c, p)
	u, out, code := p.Upgrade(buildImposter(t, "vanish"))
	if code != 1 || u.Daemons != 3 || len(u.Legions) != 1 || len(u.Lost) != 1 || !strings.Contains(out, "could not be started") {
		t.Errorf("upgrade exited with %d: %s; want 1, with all state kept by the previous binary", code, out)
	}

	after, err := p.Status()
	if err == nil {
		err = checkPreserved(before, after)
	}
	if err != nil || !strings.Contains(p.Log.String(), "permission denied") {
		t.Errorf("after the failed upgrade: %v; want unchanged state and the reason in the log", err)
	}
	if u, out, code := p.Upgrade(harness.Binary); code != 0 || u.Daemons != 3 {
		t.Errorf("the next upgrade exited with %d: %s", code, out)
	}
}

// TestUpgradeAppliesConfigChanges checks that unchanged daemons and listeners survive an upgrade, and that changed ones
// are stopped gracefully and started again.
func TestUpgradeAppliesConfigChanges(t *testing.T) {
	c := harness.NewCluster(t, 1, upgradeIni, func(int) []string { return []string{"--legion", "l 30 bf-cbc:abc"} })
	p := c.Nodes[0]
	p.HTTP = "" // the command-line option would override the file
	c.StartAll()
	c.WaitReady()

	c.WaitLord()
	spans := c.WatchEpochOverlap()
	pid := func(s api.Status, command string) int {
		for _, d := range s.Daemons {
			if d.Command == command {
				return d.PID
			}
		}
		return 0
	}
	before := awaitAllDaemons(c, p)

	socket := filepath.Join(c.Dir, "http.sock")
	harness.WriteFile(t, c.File, upgradeIni+"http-socket = "+socket+"\nattach-daemon = sleep 987654\n")
	if u, out, code := p.Upgrade(harness.Binary); code != 0 || u.Daemons != 3 {
		t.Fatalf("upgrade with an added daemon exited with %d: %s", code, out)
	}
	harness.WaitUntil(t, "the new daemon runs", func() bool { s, err := p.Status(); return err == nil && pid(s, "sleep 987654") != 0 })
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the new socket: %d, want 200", got)
	}

	harness.WriteFile(t, c.File, strings.ReplaceAll(upgradeIni, "sleep 987651", "sleep 987659")+"http-socket = "+socket+"\n")
	u, out, code := p.Upgrade(harness.Binary)
	if code != 0 || len(u.Lost) > 0 || len(u.Changed) != 4 { // the epoch, its two daemons, and the removed daemon
		t.Errorf("upgrade with a changed legion daemon exited with %d: %s", code, out)
	}

	after := awaitAllDaemonsOnAnyLord(c)
	if after.Legions[0].Epoch <= before.Legions[0].Epoch || pid(after, "sleep 987653") != pid(before, "sleep 987653") || pid(after, "sleep 987659") == 0 {
		t.Errorf("epoch %d after %d, daemons %+v", after.Legions[0].Epoch, before.Legions[0].Epoch, after.Daemons)
	}
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the unchanged socket: %d, want 200", got)
	}

	harness.WriteFile(t, c.File, upgradeIni)
	if u, out, code := p.Upgrade(harness.Binary); code != 0 || len(u.Lost) > 0 || len(u.Changed) == 0 {
		t.Errorf("upgrade to the original configuration exited with %d: %s", code, out)
	}
	if _, err := os.Stat(socket); !os.IsNotExist(err) {
		t.Errorf("the file of the removed listener still exists: %v", err)
	}
	awaitAllDaemonsOnAnyLord(c)

	spans()
	p.Stop()
	if left := c.Processes(); len(left) > 0 {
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
	p := c.Nodes[0]
	for i := range 5 {
		awaitAllDaemons(c, p)
		done := make(chan struct{})
		go func() {
			defer close(done)
			p.Upgrade(harness.Binary)
		}()

		harness.WaitUntil(t, "an upgrade begins", func() bool {
			return strings.Count(p.Log.String(), "upgrading to new binary") > i
		})
		time.Sleep(time.Duration(i) * 30 * time.Millisecond) // each round hits a different phase of the upgrade
		p.Signal(syscall.SIGTERM)

		select {
		case <-p.Done:
		case <-time.After(30 * time.Second):
			t.Fatalf("round %d: the node did not exit", i)
		}

		// Until the new binary installs its signal handlers, SIGTERM kills it. The guardians then clean up.
		if state := p.Cmd.ProcessState; state.ExitCode() != 0 && state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
			t.Errorf("round %d: the node exited with %v", i, state)
		}
		harness.WaitUntil(t, "all processes exit", func() bool {
			return !slices.ContainsFunc(c.Processes(), func(m harness.Process) bool { return !strings.Contains(m.Command, "upgrade") })
		})

		p.Start()
		c.WaitReady()
		harness.WaitUntil(t, "the node is lord again", func() bool { return c.Lord() == p })
		<-done // the result is ignored: the command may report the restarted node as a failed upgrade
	}
}

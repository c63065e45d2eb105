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

// upgraded is what `cohort upgrade --json` prints.
type upgraded struct {
	From    string
	To      string
	PID     int
	Gap     time.Duration `json:"gap_ns"`
	Legions []string      `json:"kept_legions"`
	Daemons int           `json:"kept_daemons"`
	Lost    []string
	Changed []string
}

// upgrade puts a program in the place of the node's.
func (p *proc) upgrade(program string) (u upgraded, out string, code int) {
	p.crew.t.Helper()
	cmd := exec.Command(binary, "upgrade", "--json", "--data", p.data, "--binary", program)
	var text, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &text, &errs
	if _, isExit := cmd.Run().(*exec.ExitError); !isExit && cmd.ProcessState == nil {
		p.crew.t.Fatal("cannot run cohort upgrade")
	}
	_ = json.Unmarshal([]byte(text.String()), &u) // a refusal prints none
	return u, text.String() + errs.String(), cmd.ProcessState.ExitCode()
}

// build makes a program of this repository, with variables set by the linker.
func build(t *testing.T, pkg string, set ...string) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), filepath.Base(pkg))
	flags := "-s -w"
	for _, s := range set {
		flags += " -X " + s
	}
	cmd := exec.Command("go", "build", "-trimpath", "-ldflags", flags, "-o", out, pkg)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, said)
	}
	return out
}

func imposter(t *testing.T, mode string) string {
	t.Helper()
	return build(t, "./testdata/imposter", "main.mode="+mode, "main.real="+binary)
}

// upgradeIni has a legion with two daemons, one daemon of no legion, and a rule that counts.
const upgradeIni = `[cohort]
cache2 = name=c,items=1000
legion-preempt-delay = l 0
legion-attach-daemon = l sleep 987651
legion-attach-daemon = l sh -c "sleep 987652"
attach-daemon = sleep 987653
route = ^/(\w+)$ cacheinc:key=$1,deadline=15s
route-run = return:200
`

func upgradeCrew(t *testing.T, n int) *crew {
	t.Helper()
	c := newCrew(t, n, upgradeIni, func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.startAll()
	c.ready()
	until(t, "the strongest rules", func() bool { return c.lord() == c.nodes[0] })
	c.whole(c.nodes[0])
	return c
}

// whole waits until a lord runs all of its daemons, and the status says so.
func (c *crew) whole(lord *proc) (s api.Status) {
	c.t.Helper()
	until(c.t, "three daemons run on "+lord.name, func() (all bool) {
		s, all = lord.runsAll()
		return all
	})
	return s
}

// anyWhole is whole for whoever rules: a stronger node that comes back takes over at once.
func (c *crew) anyWhole() (s api.Status) {
	c.t.Helper()
	until(c.t, "three daemons run on a lord", func() (all bool) {
		if lord := c.lord(); lord != nil {
			s, all = lord.runsAll()
		}
		return all && s.Legions[0].IsLord
	})
	return s
}

func (p *proc) runsAll() (api.Status, bool) {
	s, err := p.status()
	return s, err == nil && len(s.Daemons) == 3 && !slices.ContainsFunc(s.Daemons, func(d api.Daemon) bool { return d.State != "running" })
}

// children are the processes that the node has started, by pid, with their command lines; Z is behind that of one that is over.
func (p *proc) children() map[int]string {
	out := map[int]string{}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.cmd.Process.Pid)) // the pattern is well formed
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

// same says what of two states of a node differs that an upgrade has to keep.
func same(before, after api.Status) error {
	pids := func(s api.Status) (all []string) {
		for _, d := range s.Daemons {
			all = append(all, fmt.Sprintf("%s %d %d %d", d.Name, d.PID, d.Epoch, d.Restarts))
		}
		slices.Sort(all)
		return all
	}
	a, b := before.Legions[0], after.Legions[0]
	if a.Epoch != b.Epoch || a.Lord != b.Lord || before.PID != after.PID || before.Boot != after.Boot || !slices.Equal(pids(before), pids(after)) {
		return fmt.Errorf("epoch %d of %s, process %d, start %d, daemons %q; want epoch %d of %s, process %d, start %d, daemons %q",
			b.Epoch, b.Lord, after.PID, after.Boot, pids(after), a.Epoch, a.Lord, before.PID, before.Boot, pids(before))
	}
	return nil
}

// excused says whether a lordship may have ended since then because the machine stood still for seconds, and tells of it. Then it
// is the next one that has to last.
func (c *crew) excused(since time.Duration, why error) bool {
	stall := stalledLord(since, heartbeat.Now())
	if stall < 500*time.Millisecond {
		return false
	}
	c.t.Logf("work of 10 ms took %v, and %v", stall, why)
	return true
}

// flood asks again and again; nothing but 200 may come, and every answer is counted.
type flood struct {
	answered atomic.Int64
	failed   atomic.Int64
	longest  atomic.Int64
	first    atomic.Pointer[string] // failure
	stop     func()
}

func startFlood(addr, path string, clients int, keepAlive bool) *flood {
	f := &flood{}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	f.stop = func() { cancel(); wg.Wait() }
	for range clients {
		wg.Go(func() {
			client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: !keepAlive}}
			for ctx.Err() == nil {
				began := time.Now()
				status, err := 0, error(nil)
				resp, err := client.Get("http://" + addr + path)
				if err == nil {
					_, err = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					status = resp.StatusCode
				}
				if took := int64(time.Since(began)); took > f.longest.Load() {
					f.longest.Store(took)
				}
				if err == nil && status == http.StatusOK {
					f.answered.Add(1)
				} else {
					text := fmt.Sprintf("%d, %v", status, err)
					f.first.CompareAndSwap(nil, &text)
					f.failed.Add(1)
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	return f
}

// TestUpgrade: ten programs one after the other on a lord that many clients ask. Nobody is refused, nothing that was
// answered is lost, and neither the daemons nor the other nodes notice.
func TestUpgrade(t *testing.T) {
	c := upgradeCrew(t, 3)
	lord := c.nodes[0]
	next := build(t, "../cmd/cohort", "main.version=next")
	spans := c.watchSpans()
	before := c.whole(lord)
	guardians := lord.children()
	changes := map[*proc]uint64{}
	for _, p := range c.nodes[1:] {
		changes[p] = p.counter("legion.l.lord_changes")
	}
	at := heartbeat.Now()
	single := startFlood(lord.http, "/single", 6, false)
	kept := startFlood(lord.http, "/kept", 3, true)
	var gaps []time.Duration
	lasted := true
	for i := range 10 {
		began := heartbeat.Now()
		u, out, code := lord.upgrade([]string{next, binary}[i%2])
		gaps = append(gaps, u.Gap)
		after, err := lord.status()
		switch {
		case code != 0 || len(u.Lost) > 0 || len(u.Legions) != 1 || u.Daemons != 3 || u.PID != before.PID:
			err = fmt.Errorf("upgrade %d ended with %d: %s", i, code, out)
		case err == nil:
			err = same(before, after)
		}
		if err != nil && !c.excused(began, err) {
			t.Fatalf("after upgrade %d: %v", i, err)
		} else if err != nil {
			until(t, "the strongest rules", func() bool { return c.lord() == lord })
			before, lasted = c.whole(lord), false
		}
		if i == 0 && lasted && (u.To != "next" || after.Version != "next") {
			t.Errorf("version %q (%q), want next", after.Version, u.To)
		}
	}
	time.Sleep(time.Second) // on which nothing depends: some more requests
	single.stop()
	kept.stop()
	spans()
	for name, f := range map[string]*flood{"connection for each request": single, "kept connections": kept} {
		if f.failed.Load() > 0 {
			t.Errorf("%s: %d of %d requests failed, the first with %s", name, f.failed.Load(), f.failed.Load()+f.answered.Load(), *f.first.Load())
		}
		took := time.Duration(f.longest.Load())
		t.Logf("%s: %d requests, the longest took %s", name, f.answered.Load(), took.Round(time.Millisecond))
		if most := afterTicket.during(at, heartbeat.Now()); took > most { // what a rule waits that says nothing
			t.Errorf("%s: a request took %s, want at most %s", name, took, most)
		}
	}
	if got, want := c.number("single"), single.answered.Load(); got != want {
		t.Errorf("the counter holds %d, want the %d that were answered", got, want)
	}
	// A request on a kept connection may be sent again by its client when the connection is closed under it.
	if got, want := c.number("kept"), kept.answered.Load(); got < want {
		t.Errorf("the counter holds %d, and %d were answered", got, want)
	}
	for p, was := range changes {
		if now := p.counter("legion.l.lord_changes"); now != was && lasted {
			t.Errorf("%s saw %d changes of the lord", p.name, now-was)
		}
	}
	if now := lord.children(); fmt.Sprint(now) != fmt.Sprint(guardians) && lasted {
		t.Errorf("children %v, want %v", now, guardians)
	}
	slices.Sort(gaps)
	t.Logf("without a program: median %s, maximum %s of %d; lease without a renewal, at most: %s", gaps[5].Round(time.Millisecond),
		gaps[9].Round(time.Millisecond), len(gaps), longest(lord.log.String()))

	// The last program is a node as any other: it hands over, and leaves nothing.
	lord.stop()
	c.whole(c.nodes[1])
	for _, p := range c.nodes[1:] {
		p.stop()
	}
	if left := c.marked(); len(left) > 0 {
		t.Errorf("all nodes stopped and left %v", left)
	}
}

// longest is the greatest time between two renewals around an upgrade, as the log has it.
func longest(log string) (most time.Duration) {
	for _, m := range regexp.MustCompile(`since_last=(\S+)`).FindAllStringSubmatch(log, -1) {
		if d, err := time.ParseDuration(m[1]); err == nil {
			most = max(most, d)
		}
	}
	return most.Round(time.Millisecond)
}

func (p *proc) counter(name string) uint64 {
	s, err := p.status()
	i := slices.IndexFunc(s.Counters, func(c api.Counter) bool { return c.Name == name })
	if err != nil || i < 0 {
		p.crew.t.Fatalf("%s has no counter %s: %v", p.name, name, err)
	}
	return s.Counters[i].Value
}

func (c *crew) number(key string) (n int64) {
	c.t.Helper()
	until(c.t, "the counter "+key, func() bool { // there is no answer while one program makes way for another
		a, err := c.nodes[0].cache(api.CacheRequest{Verb: "get", Key: key})
		if err != nil || a.Number == nil {
			return false
		}
		n = *a.Number
		return true
	})
	return n
}

// TestUpgradeRefused: what is no cohort, or reads no handoff like ours, or would not start with this ini, changes nothing.
func TestUpgradeRefused(t *testing.T) {
	c := upgradeCrew(t, 1)
	p := c.nodes[0]
	before := c.whole(p)
	try := func(program, want string) {
		t.Helper()
		_, out, code := p.upgrade(program)
		if code != 1 || !strings.Contains(out, want) || !strings.Contains(out, "nothing was changed") {
			t.Errorf("upgrade to %s ended with %d: %s; want 1, and %q", program, code, out, want)
		}
		after, err := p.status()
		if err == nil {
			err = same(before, after)
		}
		if err != nil || after.Upgrade != nil {
			t.Errorf("upgrade to %s was refused, and after it: %v, %+v", program, err, after.Upgrade)
		}
	}
	text := filepath.Join(c.dir, "text")
	write(t, text, "no program\n")
	try(filepath.Join(c.dir, "missing"), "no such file")
	try(text, "permission denied")
	try("/bin/true", "is not a cohort binary")
	try("/bin/false", "exit status 1")
	try(imposter(t, "stranger"), "is not a cohort binary")
	try(imposter(t, "format"), "format 99")
	write(t, c.file, upgradeIni+"no-such-option = 1\n")
	try(binary, "no-such-option")
	write(t, c.file, upgradeIni+"cluster-advertise = 127.0.0.2:7400\n")
	try(binary, "requires a restart")
	write(t, c.file, upgradeIni)
	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Errorf("in the end upgrade ended with %d: %s", code, out)
	}
}

// TestUpgradeCannotTakeOver: the new program cannot read what the old one left. It is a new boot; what the old one ran
// is over before anything of another epoch is.
func TestUpgradeCannotTakeOver(t *testing.T) {
	c := upgradeCrew(t, 3)
	lord := c.nodes[0]
	spans := c.watchSpans()
	for _, mode := range []string{"lost", "cut", "changed", "version", "unsealed", "another"} {
		until(t, "the strongest rules", func() bool { return c.lord() == lord })
		before := c.whole(lord)
		u, out, code := lord.upgrade(imposter(t, mode))
		if code != 1 || len(u.Lost) == 0 || u.PID != before.PID || !strings.Contains(out, "could not resume") {
			t.Errorf("%s: upgrade ended with %d: %s; want 1 and a new start", mode, code, out)
		}
		c.ready()
		if now := c.anyWhole(); now.Legions[0].Epoch <= before.Legions[0].Epoch {
			t.Errorf("%s: epoch %d after %d", mode, now.Legions[0].Epoch, before.Legions[0].Epoch)
		}
		after, err := lord.status()
		for _, d := range after.Daemons {
			if slices.ContainsFunc(before.Daemons, func(o api.Daemon) bool { return o.PID == d.PID && d.PID != 0 }) {
				t.Errorf("%s: the status still shows %s of the earlier boot, process %d", mode, d.Name, d.PID)
			}
		}
		if err != nil || after.Boot != before.Boot+1 || after.Upgrade != nil {
			t.Errorf("%s: start %d, upgrade %+v (%v); want start %d and none", mode, after.Boot, after.Upgrade, err, before.Boot+1)
		}
		for _, d := range before.Daemons {
			if syscall.Kill(d.PID, 0) == nil {
				t.Errorf("%s: %s of the earlier boot lives", mode, d.Name)
			}
		}
		until(t, "no child is left unburied", func() bool {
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

// TestUpgradeToOneThatDies is as kill -9: the guardians clean up, another node takes over at once.
func TestUpgradeToOneThatDies(t *testing.T) {
	c := upgradeCrew(t, 3)
	lord := c.nodes[0]
	spans := c.watchSpans()
	dies := imposter(t, "die")
	began := time.Now()
	done := make(chan int, 1)
	go func() {
		_, _, code := lord.upgrade(dies)
		done <- code
	}()
	<-lord.done
	c.whole(c.nodes[1])
	t.Logf("daemons on the next node %s after it was asked for", time.Since(began).Round(time.Millisecond))
	lord.start()
	if code := <-done; code != 1 {
		t.Errorf("upgrade ended with %d, want 1", code)
	}
	c.ready()
	until(t, "the strongest rules again", func() bool { return c.lord() == lord })
	spans()
}

// TestUpgradeToOneThatHangs: nobody answers and nothing is closed, so only the lease tells.
func TestUpgradeToOneThatHangs(t *testing.T) {
	c := upgradeCrew(t, 3)
	lord := c.nodes[0]
	spans := c.watchSpans()
	if _, err := api.NewClient(lord.data).Upgrade(t.Context(), api.UpgradeRequest{Binary: imposter(t, "hang")}); err != nil {
		t.Fatal(err)
	}
	until(t, "the next rules", func() bool {
		s, err := c.nodes[1].status()
		return err == nil && s.Legions[0].IsLord
	})
	c.whole(c.nodes[1])
	lord.kill()
	until(t, "nothing of the dead node is left", func() bool {
		return !slices.ContainsFunc(c.marked(), func(m marked) bool { return m.node == lord.name })
	})
	spans()
}

// TestUpgradeThatCannotBegin: the program that was asked cannot be run any more when it comes to that. The one that runs
// goes on by itself, with all that it had.
func TestUpgradeThatCannotBegin(t *testing.T) {
	c := upgradeCrew(t, 1)
	p := c.nodes[0]
	before := c.whole(p)
	u, out, code := p.upgrade(imposter(t, "vanish"))
	if code != 1 || u.Daemons != 3 || len(u.Legions) != 1 || len(u.Lost) != 1 || !strings.Contains(out, "could not be started") {
		t.Errorf("upgrade ended with %d: %s; want 1, and all kept by the old program", code, out)
	}
	after, err := p.status()
	if err == nil {
		err = same(before, after)
	}
	if err != nil || !strings.Contains(p.log.String(), "permission denied") {
		t.Errorf("after it: %v; or the log does not say why", err)
	}
	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Errorf("the next upgrade ended with %d: %s", code, out)
	}
}

// TestUpgradeReadsTheIni: what is the same goes on; what changed ends in good order and begins anew.
func TestUpgradeReadsTheIni(t *testing.T) {
	c := newCrew(t, 1, upgradeIni, func(int) []string { return []string{"--legion", "l 30 bf-cbc:abc"} })
	p := c.nodes[0]
	p.http = "" // on the command line it would win over the file
	c.startAll()
	c.ready()
	c.waitLord()
	spans := c.watchSpans()
	pid := func(s api.Status, command string) int {
		for _, d := range s.Daemons {
			if d.Command == command {
				return d.PID
			}
		}
		return 0
	}
	before := c.whole(p)

	socket := filepath.Join(c.dir, "http.sock")
	write(t, c.file, upgradeIni+"http-socket = "+socket+"\nattach-daemon = sleep 987654\n")
	if u, out, code := p.upgrade(binary); code != 0 || u.Daemons != 3 {
		t.Fatalf("with one daemon more upgrade ended with %d: %s", code, out)
	}
	until(t, "the new daemon runs", func() bool { s, err := p.status(); return err == nil && pid(s, "sleep 987654") != 0 })
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the new socket: %d, want 200", got)
	}

	write(t, c.file, strings.ReplaceAll(upgradeIni, "sleep 987651", "sleep 987659")+"http-socket = "+socket+"\n")
	u, out, code := p.upgrade(binary)
	if code != 0 || len(u.Lost) > 0 || len(u.Changed) != 4 { // the epoch, its two daemons, and the one that is gone
		t.Errorf("with another daemon of the legion upgrade ended with %d: %s", code, out)
	}
	after := c.anyWhole()
	if after.Legions[0].Epoch <= before.Legions[0].Epoch || pid(after, "sleep 987653") != pid(before, "sleep 987653") || pid(after, "sleep 987659") == 0 {
		t.Errorf("epoch %d after %d, daemons %+v", after.Legions[0].Epoch, before.Legions[0].Epoch, after.Daemons)
	}
	if got := getUnix(socket); got != 200 {
		t.Errorf("on the socket that stayed: %d, want 200", got)
	}

	write(t, c.file, upgradeIni)
	if u, out, code := p.upgrade(binary); code != 0 || len(u.Lost) > 0 || len(u.Changed) == 0 {
		t.Errorf("back to the first ini upgrade ended with %d: %s", code, out)
	}
	if _, err := os.Stat(socket); !os.IsNotExist(err) {
		t.Errorf("the socket that is not listened on any more is there: %v", err)
	}
	c.anyWhole()
	spans()
	p.stop()
	if left := c.marked(); len(left) > 0 {
		t.Errorf("stopped, and left %v", left)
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

// TestUpgradeAndStop: who is told to stop in the middle of an upgrade stops, whichever program it is by then.
func TestUpgradeAndStop(t *testing.T) {
	c := upgradeCrew(t, 1)
	p := c.nodes[0]
	for i := range 5 {
		c.whole(p)
		done := make(chan struct{})
		go func() {
			defer close(done)
			p.upgrade(binary)
		}()
		until(t, "an upgrade begins", func() bool {
			return strings.Count(p.log.String(), "upgrading to new binary") > i
		})
		time.Sleep(time.Duration(i) * 30 * time.Millisecond) // on which nothing depends: somewhere in it
		p.signal(syscall.SIGTERM)
		select {
		case <-p.done:
		case <-time.After(30 * time.Second):
			t.Fatalf("round %d: it did not stop", i)
		}
		// Before the new program has said what it wants, a signal ends it as it ends any process: then the guardians clean up.
		if state := p.cmd.ProcessState; state.ExitCode() != 0 && state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGTERM {
			t.Errorf("round %d: it ended with %v", i, state)
		}
		until(t, "nothing is left", func() bool {
			return !slices.ContainsFunc(c.marked(), func(m marked) bool { return !strings.Contains(m.command, "upgrade") })
		})
		p.start()
		c.ready()
		until(t, "it rules again", func() bool { return c.lord() == p })
		<-done // it may have taken the restarted node for one that lost everything
	}
}

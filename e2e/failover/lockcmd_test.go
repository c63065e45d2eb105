//go:build integration

package failover

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/legion/lease"
)

func startLockNodes(t *testing.T, n int, options ...string) *harness.Cluster {
	t.Helper()
	t.Parallel()
	c := harness.NewCluster(t, n, "[uwsgi]\n", nil)
	for _, p := range c.Nodes {
		p.HTTP, p.Args = "", []string{"--app-socket", filepath.Join(c.Dir, p.Name+".sock")}
		p.Args = append(p.Args, options...)
	}
	c.StartAll()
	c.WaitReady()
	return c
}

// childNamed returns the child of parent whose command line starts with name, or 0.
func childNamed(parent int, name string) int {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", parent))
	for _, list := range lists {
		b, _ := os.ReadFile(list)
		for word := range strings.FieldsSeq(string(b)) {
			if line, _ := os.ReadFile("/proc/" + word + "/cmdline"); strings.HasPrefix(string(line), name) {
				pid, _ := strconv.Atoi(word)
				return pid
			}
		}
	}
	return 0
}

func signalPID(t *testing.T, pid int, sig syscall.Signal) {
	t.Helper()
	if pid <= 0 {
		t.Fatalf("no process to send %v to", sig)
	}
	if err := syscall.Kill(pid, sig); err != nil {
		t.Fatal(err)
	}
}

const (
	// daemonizeScript leaves a process that ignores SIGTERM and has neither a parent, a session nor a tag in common with
	// the command. The process holds a file lock, so noDaemonScript fails while it is alive.
	daemonizeScript = `(trap '' TERM; exec 9>alive; flock 9; setsid prlimit --rttime=unlimited env -i sleep 1000 >/dev/null 2>&1 &); `
	noDaemonScript  = "flock -n alive true"
)

func TestLockExitCodes(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.Nodes[0]
	for name, text := range map[string]string{"no-interpreter": "#!/nonexistent\n", "garbage": "\x00", "docker": "#!/bin/sh\n"} {
		if err := os.WriteFile(filepath.Join(c.Dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	n.LockScript("busy", harness.IdleScript).WaitOutput("ready")
	for _, test := range []struct {
		line    string
		code    int
		message string
	}{
		{"x -- true", 0, ""},
		{"x -- sh -c 'exit 42'", 42, ""},
		{"x -- sh -c 'kill -KILL $$'", 137, ""},
		{"x -- test -1 -lt 0", 0, ""},
		{"x --data " + n.Data + " -- true", 0, ""},
		{"x -- ./docker run image", 0, "starts its work through docker"},
		{"x -- ./garbage", 126, "exec format error"},
		{"x -- ./no-interpreter", 127, "cannot run ./no-interpreter"},
		{"busy -- ./node.ini", 126, "cannot run ./node.ini: permission denied"}, // detected without waiting
		{"busy -- nonexistent", 127, "cannot run nonexistent"},
		{"busy --nonblock -- touch ran", 75, ""},
		{"busy --timeout 0 -- touch ran", 75, ""},
		{"busy --timeout 300ms -- touch ran", 75, "timed out after 300ms"},
		{"x --socket absent.sock --nonblock --timeout 300ms -- touch ran", 75, "no node is listening on absent.sock"},
		{"x --lease 5s -- true", 0, ""},
		{"x --lease 6s -- touch ran", 2, "lock-max-lease = 5s"},
		{"x --lease 4s -- touch ran", 2, "minimum of 5s"},
		{"x --stop-signal NONE -- touch ran", 2, "unknown signal"},
		{"x true", 2, "usage"},
		{"x --", 2, "usage"},
		{"'a b' -- true", 2, "invalid lock name"},
		{"x --min-hold=25h -- true", 2, "at most 24h"},
		{"x --min-hold=-1s -- true", 2, "negative"},
	} {
		l := n.AppCommand("sh", "-c", "exec cohort lock "+test.line).Launch()
		if l.Expect(test.code, test.message); l.Out.String() != "" {
			t.Errorf("%s printed %q on standard output", test.line, &l.Out)
		}
	}

	if _, err := os.Stat(filepath.Join(c.Dir, "ran")); err == nil {
		t.Error("a command ran without the lock")
	}
}

func TestLockPassesDescriptorsArgumentsAndEnvironment(t *testing.T) {
	c := startLockNodes(t, 1)
	harness.WriteFile(t, filepath.Join(c.Dir, "in"), "a\x00b")
	script := `cat; printf '[%s]' "$@" "$COHORT_API_TOKEN" "$PWD"; echo $COHORT_EPOCH >&2; [ -f /dev/stdin ] && [ -f /dev/stdout ] && [ -f /dev/stderr ]`
	var last int

	for range 2 {
		c.Nodes[0].AppCommand("sh", "-c", `COHORT_API_TOKEN=t COHORT_EPOCH=stale cohort lock x -- sh -c "$0" sh '' '$a  *' --json <in >out 2>err`, script).Launch().Expect(0, "")
		if got, want := c.FileText("out"), "a\x00b[][$a  *][--json][t]["+c.Dir+"]"; got != want {
			t.Errorf("output = %q, want %q", got, want)
		}

		epoch, err := strconv.Atoi(strings.TrimSpace(c.FileText("err")))
		if err != nil || epoch <= last {
			t.Errorf("COHORT_EPOCH = %q after %d", c.FileText("err"), last)
		}
		last = epoch
	}
}

func TestLockForwardsSignals(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.Nodes[0]
	l := n.LockScript("x", `for s in HUP QUIT USR1 USR2 WINCH TERM; do trap "echo $s" $s; done; trap 'echo INT; sleep 0.3; exit 3' INT; `+harness.IdleScript).WaitOutput("ready")
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP} {
		waiter := n.LockScript("x", "echo ran")
		c.WaitWaiters("x", 1)
		signalPID(t, waiter.Process.Pid, sig)
		waiter.Expect(-int(sig), "")
		c.WaitWaiters("x", 0)
	}

	for _, name := range []string{"HUP", "QUIT", "USR1", "USR2", "WINCH", "INT"} {
		signalPID(t, l.Process.Pid, unix.SignalNum("SIG"+name))
		l.WaitOutput(name)
	}
	if l.Expect(3, ""); l.Out.String() != "ready\nHUP\nQUIT\nUSR1\nUSR2\nWINCH\nINT\n" {
		t.Errorf("the command received %q", &l.Out)
	}

	l = n.LockScript("x", harness.IdleScript).WaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.Expect(-int(syscall.SIGTERM), "")

	n.AppCommand("nohup", harness.Binary, "lock", "x", "--", "sh", "-c", "kill -HUP $$").Launch().Expect(0, "")
}

// The grace is longer than the lease, so the lock must be renewed during the stop. The guardian receives SIGTERM too, as
// it does under systemd's default KillMode.
func TestLockKeepsLockDuringStopGrace(t *testing.T) {
	c := startLockNodes(t, 1)
	l := c.Nodes[0].LockScript("x --stop-grace 7s", "trap '' TERM; "+daemonizeScript+harness.IdleScript).WaitOutput("ready")
	next := c.Nodes[0].LockScript("x", noDaemonScript)
	c.WaitWaiters("x", 1)
	start := time.Now()
	signalPID(t, childNamed(l.Process.Pid, "cohort-guardian"), syscall.SIGTERM)
	time.Sleep(100 * time.Millisecond)
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	if l.Expect(137, "SIGKILL"); time.Since(start) < 7*time.Second {
		t.Errorf("the command was killed after %v", time.Since(start))
	}
	next.Expect(0, "")
}

// The release cannot succeed without the node, so the client exits at about the time when the next holder starts.
func TestLockReportsLossWhenCommandStops(t *testing.T) {
	for _, options := range []string{"x", "x --nonblock"} {
		t.Run(options, func(t *testing.T) {
			const message = "lock x was lost, so the command was stopped"
			c := startLockNodes(t, 3)
			l := c.Nodes[2].LockScript(options, "trap 'echo stopping; exit' TERM; "+harness.IdleScript).WaitOutput("ready")
			next := c.Nodes[0].LockScript("x", "echo started")
			c.WaitWaiters("x", 1)

			c.Nodes[2].Kill()
			l.WaitOutput("stopping")
			stopped := time.Now()
			harness.WaitUntil(t, "the loss is reported", func() bool { return strings.Contains(l.ErrOut.String(), message) })
			if delay := time.Since(stopped); delay > lease.ReleaseWait/2 || next.Out.String() != "" {
				t.Errorf("the loss was reported %v after the stop, when the next holder had printed %q", delay, &next.Out)
			}

			next.WaitOutput("started")
			l.Expect(76, message)
			if strings.Count(l.ErrOut.String(), message) != 1 {
				t.Errorf("the loss was reported again: %s", &l.ErrOut)
			}
		})
	}
}

func TestLockSurvivesExitOfStderrReader(t *testing.T) {
	c := startLockNodes(t, 1)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer w.Close()

	l := c.Nodes[0].AppCommand(harness.Binary, "lock", "x", "--max-hold", "1s", "--", "sleep", "60")
	l.Stderr = w
	l.Launch().Expect(124, "")
	c.Nodes[0].LockScript("x --timeout 2s", "true").Expect(0, "") // the lease would last longer
}

func TestLockKillsDescendantsBeforeNextHolder(t *testing.T) {
	for name, test := range map[string]struct {
		end     func(c *harness.Cluster, pid int)
		code    int
		message string
	}{
		"exit": {func(c *harness.Cluster, _ int) { harness.WriteFile(c.T, filepath.Join(c.Dir, "exit"), "") }, 77, "foreground"},
		"guardian killed": {func(c *harness.Cluster, pid int) {
			signalPID(c.T, childNamed(pid, "cohort-guardian"), syscall.SIGKILL)
		}, 76, "the guardian was killed"},
		"guardian paused": {func(c *harness.Cluster, pid int) {
			signalPID(c.T, childNamed(pid, "cohort-guardian"), syscall.SIGSTOP)
		}, 76, "was lost"},
		"client killed": {func(c *harness.Cluster, pid int) { signalPID(c.T, pid, syscall.SIGKILL) }, -9, ""},
		"client paused": {func(c *harness.Cluster, pid int) { signalPID(c.T, pid, syscall.SIGSTOP) }, 76, "not renewed in time"},
		"node killed":   {func(c *harness.Cluster, _ int) { c.Nodes[2].Kill() }, 76, "not renewed in time"},
		"node drained": {func(c *harness.Cluster, _ int) {
			if out, code := c.Cohort("drain", "--data", c.Nodes[2].Data); code != 0 {
				c.T.Fatal(out)
			}
		}, 76, "drained"},
	} {
		t.Run(name, func(t *testing.T) {
			c := startLockNodes(t, 3)
			// Without privileges there is no cgroup that would find the processes.
			l := unprivilegedCommand(c.Nodes[2], nil, "lock", "x", "--stop-grace", "1s", "--", "sh", "-c",
				daemonizeScript+"trap 'exit 0' TERM; echo ready; until [ -e exit ]; do sleep 0.05; done").Launch().WaitOutput("ready")
			if c.Nodes[0].AppCommand("sh", "-c", noDaemonScript).Launch().Code() == 0 {
				t.Fatal("the background process is not running")
			}

			next := c.Nodes[0].LockScript("x", noDaemonScript)
			c.WaitWaiters("x", 1)
			start := time.Now()
			test.end(c, l.Process.Pid)
			if next.Code() != 0 {
				t.Errorf("the next holder ran while a process of the last one was alive: %s", &next.ErrOut)
			}

			t.Logf("the next holder finished after %v", time.Since(start).Round(time.Millisecond))
			_ = l.Process.Signal(syscall.SIGCONT) // fails if it has exited
			l.Expect(test.code, test.message)
			if stderr := l.ErrOut.String(); !strings.HasPrefix(name, "guardian") && strings.Contains(stderr, "exited unexpectedly") {
				t.Errorf("the command reported a crash of its guardian: %s", stderr)
			}

			if name == "node drained" {
				unprivilegedCommand(c.Nodes[2], nil, "lock", "free", "--timeout", "3s", "--", "true").Launch().Expect(75, "the node is drained")
			}
		})
	}
}

// unprivilegedCommand prepares a cohort command that runs under wrapper as a user without capabilities.
func unprivilegedCommand(p *harness.Node, wrapper []string, args ...string) *harness.Command {
	c := p.Cluster
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(c.T, "requires root")
	}
	p.AppCommand("sh", "-c", `cp -n "$0" . 2>/dev/null; chmod 777 . .. *.sock`, harness.Binary).Launch().Expect(0, "")
	setpriv := []string{testenv.RequireProgram(c.T, "setpriv"), "--reuid=64003", "--regid=64003", "--clear-groups", "--no-new-privs", "--bounding-set=-all"}
	return p.AppCommand(slices.Concat(wrapper, setpriv, []string{"./cohort"}, args)...)
}

func TestLockAsPID1(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.Nodes[0]
	container := func(script string) (l *harness.Command, pid int) {
		l = unprivilegedCommand(n, []string{"unshare", "--pid", "--fork", "--mount-proc"}, "lock", "x", "--", "sh", "-c", script).Launch()
		harness.WaitUntil(t, "PID 1", func() bool { pid = childNamed(l.Process.Pid, "./cohort"); return pid != 0 })
		return l, pid
	}

	l, pid := container(`trap 'echo USR1' USR1; ` + harness.IdleScript)
	l.WaitOutput("ready")
	signalPID(t, pid, syscall.SIGUSR1)
	l.WaitOutput("USR1")

	enter := n.AppCommand("nsenter", "--target", strconv.Itoa(pid), "--pid", "sh", "-c", "sleep 1 >/dev/null 2>&1 &").Launch() // like docker exec
	enter.Expect(0, "")
	var orphan int
	harness.WaitUntil(t, "an orphan", func() bool { orphan = childNamed(pid, "sleep"); return orphan != 0 })
	harness.WaitUntil(t, "the orphan is reaped", func() bool { return syscall.Kill(orphan, 0) != nil })

	waiter, waiterPID := container("echo ran")
	c.WaitWaiters("x", 1)
	signalPID(t, waiterPID, syscall.SIGTERM)
	waiter.Expect(143, "")
	signalPID(t, pid, syscall.SIGTERM)
	l.Expect(143, "")

	l, pid = container(daemonizeScript + harness.IdleScript)
	l.WaitOutput("ready")
	signalPID(t, childNamed(pid, "cohort-guardian"), syscall.SIGKILL)
	l.Expect(76, "the guardian was killed")
	n.LockScript("x --nonblock", noDaemonScript).Expect(0, "")

	n.AppCommand("unshare", "--pid", "--fork", harness.Binary, "lock", "x", "--", "true").Launch().Expect(1, "/proc is not mounted for this PID namespace")
}

func TestLockRefusesOtherBootClock(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}
	c := startLockNodes(t, 1)
	run := func(offset string) *harness.Command {
		return c.Nodes[0].AppCommand("unshare", "--time", "--fork", "--boottime="+offset, harness.Binary, "lock", "x", "--", "echo", "ran").Launch()
	}

	run("0").WaitOutput("ran").Expect(0, "")
	for _, offset := range []string{"1", "-1"} {
		l := run(offset)
		if l.Expect(1, "different boot clocks"); l.Out.String() != "" {
			t.Errorf("the command ran with a clock offset of %s s", offset)
		}
	}
}

// The command reads from its controlling terminal, and receives Ctrl-C exactly once.
func TestLockOnTerminal(t *testing.T) {
	c := startLockNodes(t, 1)
	harness.WriteFile(t, filepath.Join(c.Dir, "ask"), `n=0; trap 'n=$((n+1))' INT; read a; read b </dev/tty; echo "got $a $b"
while [ $n = 0 ]; do :; done; sleep 0.5; echo "interrupts: $n"; exit 4`)

	for _, wrapper := range []string{"", "unshare --pid --fork --mount-proc setsid --ctty "} {
		if wrapper != "" && os.Geteuid() != 0 {
			testenv.SkipOrFail(t, "requires root")
		}
		l := c.Nodes[0].AppCommand(testenv.RequireProgram(t, "script"), "-qec", "exec "+wrapper+"cohort lock x -- sh ask", "/dev/null")
		keyboard, err := l.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}

		l.Launch()
		io.WriteString(keyboard, "one\ntwo\n")
		l.WaitOutput("got one two")
		io.WriteString(keyboard, "\x03")
		l.WaitOutput("interrupts: 1").Expect(4, "")
	}
}

func TestLockServesWaitersInOrderOfArrival(t *testing.T) {
	c := startLockNodes(t, 3)
	first := c.Nodes[0].LockScript("x", harness.IdleScript).WaitOutput("ready")
	var waiters []*harness.Command
	for i, node := range []int{2, 2, 0, 1, 0, 2, 1, 1} {
		waiters = append(waiters, c.Nodes[node].LockScript("x", fmt.Sprintf("printf %d >>order", i)))
		c.WaitWaiters("x", i+1)
	}

	signalPID(t, first.Process.Pid, syscall.SIGTERM)
	for _, l := range waiters {
		l.Expect(0, "")
	}
	if got := c.FileText("order"); got != "01234567" {
		t.Errorf("order = %s", got)
	}
}

func TestLockSurvivesReloadAndUpgrade(t *testing.T) {
	c := startLockNodes(t, 3)
	n := c.Nodes[1]
	holder := n.LockScript("x", "echo ready; until [ -e exit ]; do sleep 0.05; done; printf 0 >>order").WaitOutput("ready")
	all := []*harness.Command{holder}
	for i, p := range []*harness.Node{n, c.Nodes[2]} {
		all = append(all, p.LockScript("x", fmt.Sprintf("printf %d >>order", i+1)))
		c.WaitWaiters("x", i+1)
	}

	harness.WriteFile(t, c.File, "[uwsgi]\nlimit = name=added,rate=10/s\n")
	if out, code := c.Cohort("reload", "--data", n.Data); code != 0 {
		t.Fatal(out)
	}
	if _, out, code := n.Upgrade(harness.Binary); code != 0 {
		t.Fatal(out)
	}

	time.Sleep(6 * time.Second) // longer than the lease
	harness.WriteFile(t, filepath.Join(c.Dir, "exit"), "")
	for _, l := range all {
		if code := l.Code(); code != 0 {
			t.Errorf("%q exited with %d: %s", l.Args, code, &l.ErrOut)
		}
	}

	if got := c.FileText("order"); got != "012" {
		t.Errorf("order = %s", got)
	}
}

func TestLockWaitsForStoppedNode(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.Nodes[0]
	n.Stop()
	l := n.LockScript("x", "echo ran")
	harness.WaitUntil(t, "a warning", func() bool { return l.ErrOut.String() != "" })
	n.Start()
	l.WaitOutput("ran").Expect(0, "still waiting")
}

func TestLockWithMinHoldRunsShortJobOnce(t *testing.T) {
	c := startLockNodes(t, 3)
	const hold = 8 * time.Second // longer than the lease
	round := func() (codes []int) {
		var all []*harness.Command
		for _, p := range c.Nodes {
			all = append(all, p.LockScript("job --nonblock --min-hold "+hold.String(), "echo run >>runs"))
		}
		for _, l := range all {
			l.Expect(l.Code(), "")
			codes = append(codes, l.Code())
		}

		slices.Sort(codes)
		return codes
	}

	start := time.Now()
	if codes := round(); !slices.Equal(codes, []int{0, 75, 75}) || time.Since(start) >= hold {
		t.Errorf("exit codes %v after %v, want one 0 before the hold ends", codes, time.Since(start))
	}

	time.Sleep(time.Until(start.Add(6 * time.Second)))
	if codes := round(); !slices.Equal(codes, []int{75, 75, 75}) || c.FileText("runs") != "run\n" {
		t.Errorf("late clients exited with %v; runs: %q", codes, c.FileText("runs"))
	}
	if c.Nodes[0].LockScript("job", "true").Expect(0, ""); time.Since(start) < hold {
		t.Errorf("the lock was free after %v", time.Since(start))
	}
}

func TestThirtyLockClientsLoseNoIncrement(t *testing.T) {
	c := startLockNodes(t, 3)
	const clients, rounds = 30, 5
	harness.WriteFile(t, filepath.Join(c.Dir, "count"), "0\n")
	script := fmt.Sprintf(`for i in $(seq %d); do cohort lock count -- sh -c 'read n <count; sleep 0.01; echo $((n+1)) >count' || exit; done`, rounds)
	start := time.Now()
	var all []*harness.Command
	for i := range clients {
		all = append(all, c.Nodes[i%3].AppCommand("sh", "-c", script).Launch())
	}

	// The timeout applies to each increment, because the total time depends on the load of the machine.
	for _, l := range all {
		for !l.Exited() {
			before := c.FileText("count")
			harness.WaitUntil(t, "the next increment", func() bool { return l.Exited() || c.FileText("count") != before })
		}
		l.Expect(0, "")
	}

	t.Logf("%v per increment", time.Since(start)/(clients*rounds))
	if got := c.FileText("count"); got != fmt.Sprintln(clients*rounds) {
		t.Errorf("count = %q, want %d", got, clients*rounds)
	}
	harness.WaitUntil(t, "the lock is free", func() bool {
		list, err := api.NewClient(c.Nodes[0].Data).Locks(t.Context())
		return err == nil && len(list.Locks) == 1 && list.Locks[0].State == "free" && list.Locks[0].Waiters == 0
	})
}

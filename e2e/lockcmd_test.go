//go:build integration

package e2e

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/legion/lease"
)

func startLockNodes(t *testing.T, n int, options ...string) *testCluster {
	t.Helper()
	t.Parallel()
	c := newTestCluster(t, n, "[uwsgi]\n", nil)
	for _, p := range c.nodes {
		p.http, p.args = "", []string{"--app-socket", filepath.Join(c.dir, p.name+".sock")}
		p.args = append(p.args, options...)
	}
	c.startAll()
	c.awaitReady()
	return c
}

// lockProcess is a process that uses the app socket of one node, usually cohort lock itself.
type lockProcess struct {
	*exec.Cmd
	t              *testing.T
	stdout, stderr logBuffer
	done           chan struct{}
}

// appCommand prepares a command that runs in the cluster's directory, without a terminal, with cohort in its PATH.
func (p *nodeProcess) appCommand(args ...string) *lockProcess {
	c := p.cluster
	l := &lockProcess{Cmd: exec.Command(args[0], args[1:]...), t: c.t, done: make(chan struct{})}
	l.Env = append(os.Environ(), c.envTag, "COHORT_APP_SOCKET="+filepath.Join(c.dir, p.name+".sock"), "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	l.Dir, l.Stdout, l.Stderr, l.WaitDelay = c.dir, &l.stdout, &l.stderr, time.Second
	l.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return l
}

// lockScript starts a shell script under cohort lock. options is the lock's name, followed by flags.
func (p *nodeProcess) lockScript(options, script string) *lockProcess {
	return p.appCommand(slices.Concat([]string{binary, "lock"}, strings.Fields(options), []string{"--", "sh", "-c", script})...).start()
}

func (l *lockProcess) start() *lockProcess {
	l.t.Helper()
	if err := l.Start(); err != nil {
		l.t.Fatal(err)
	}
	go func() {
		defer close(l.done)
		_ = l.Wait() // code checks ProcessState
	}()
	return l
}

func (l *lockProcess) exited() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// code waits for the process and returns its exit code, or the negated number of the signal that killed it.
func (l *lockProcess) code() int {
	l.t.Helper()
	waitUntil(l.t, fmt.Sprint("exit of ", l.Args), l.exited)
	if status := l.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return -int(status.Signal())
	}
	return l.ProcessState.ExitCode()
}

// expect waits for the process. Its standard error must contain message, or be empty if message is.
func (l *lockProcess) expect(code int, message string) {
	l.t.Helper()
	if got, text := l.code(), l.stderr.String(); got != code || !strings.Contains(text, message) || message == "" && text != "" {
		l.t.Errorf("%q: code %d, stderr %q; want %d, %q", l.Args, got, text, code, message)
	}
}

func (l *lockProcess) awaitOutput(text string) *lockProcess {
	l.t.Helper()
	has := func() bool { return strings.Contains(l.stdout.String(), text) }
	waitUntil(l.t, "output "+text, func() bool { return has() || l.exited() })
	if !has() {
		l.t.Fatalf("%q exited with %d before it printed %q: %s%s", l.Args, l.code(), text, &l.stdout, &l.stderr)
	}
	return l
}

func (c *testCluster) awaitWaiters(name string, n int) {
	c.t.Helper()
	waitUntil(c.t, fmt.Sprint(n, " waiters for ", name), func() bool {
		list, _ := api.NewClient(c.nodes[0].data).Locks(c.t.Context())
		return slices.ContainsFunc(list.Locks, func(l api.Lock) bool { return l.Name == name && l.Waiters == n })
	})
}

func (c *testCluster) fileText(name string) string {
	b, _ := os.ReadFile(filepath.Join(c.dir, name)) // the caller checks the text
	return string(b)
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

// idleScript prints "ready", and then runs until it is stopped.
const idleScript = "echo ready; while :; do sleep 0.05; done"

const (
	// daemonizeScript leaves a process that ignores SIGTERM and has neither a parent, a session nor a tag in common with
	// the command. The process holds a file lock, so noDaemonScript fails while it is alive.
	daemonizeScript = `(trap '' TERM; exec 9>alive; flock 9; setsid prlimit --rttime=unlimited env -i sleep 1000 >/dev/null 2>&1 &); `
	noDaemonScript  = "flock -n alive true"
)

func TestLockExitCodes(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.nodes[0]
	for name, text := range map[string]string{"no-interpreter": "#!/nonexistent\n", "garbage": "\x00", "docker": "#!/bin/sh\n"} {
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	n.lockScript("busy", idleScript).awaitOutput("ready")
	for _, test := range []struct {
		line    string
		code    int
		message string
	}{
		{"x -- true", 0, ""},
		{"x -- sh -c 'exit 42'", 42, ""},
		{"x -- sh -c 'kill -KILL $$'", 137, ""},
		{"x -- test -1 -lt 0", 0, ""},
		{"x --data " + n.data + " -- true", 0, ""},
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
		l := n.appCommand("sh", "-c", "exec cohort lock "+test.line).start()
		if l.expect(test.code, test.message); l.stdout.String() != "" {
			t.Errorf("%s printed %q on standard output", test.line, &l.stdout)
		}
	}

	if _, err := os.Stat(filepath.Join(c.dir, "ran")); err == nil {
		t.Error("a command ran without the lock")
	}
}

func TestLockPassesDescriptorsArgumentsAndEnvironment(t *testing.T) {
	c := startLockNodes(t, 1)
	writeFile(t, filepath.Join(c.dir, "in"), "a\x00b")
	script := `cat; printf '[%s]' "$@" "$COHORT_API_TOKEN" "$PWD"; echo $COHORT_EPOCH >&2; [ -f /dev/stdin ] && [ -f /dev/stdout ] && [ -f /dev/stderr ]`
	var last int

	for range 2 {
		c.nodes[0].appCommand("sh", "-c", `COHORT_API_TOKEN=t COHORT_EPOCH=stale cohort lock x -- sh -c "$0" sh '' '$a  *' --json <in >out 2>err`, script).start().expect(0, "")
		if got, want := c.fileText("out"), "a\x00b[][$a  *][--json][t]["+c.dir+"]"; got != want {
			t.Errorf("output = %q, want %q", got, want)
		}

		epoch, err := strconv.Atoi(strings.TrimSpace(c.fileText("err")))
		if err != nil || epoch <= last {
			t.Errorf("COHORT_EPOCH = %q after %d", c.fileText("err"), last)
		}
		last = epoch
	}
}

func TestLockForwardsSignals(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.nodes[0]
	l := n.lockScript("x", `for s in HUP QUIT USR1 USR2 WINCH TERM; do trap "echo $s" $s; done; trap 'echo INT; sleep 0.3; exit 3' INT; `+idleScript).awaitOutput("ready")
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP} {
		waiter := n.lockScript("x", "echo ran")
		c.awaitWaiters("x", 1)
		signalPID(t, waiter.Process.Pid, sig)
		waiter.expect(-int(sig), "")
		c.awaitWaiters("x", 0)
	}

	for _, name := range []string{"HUP", "QUIT", "USR1", "USR2", "WINCH", "INT"} {
		signalPID(t, l.Process.Pid, unix.SignalNum("SIG"+name))
		l.awaitOutput(name)
	}
	if l.expect(3, ""); l.stdout.String() != "ready\nHUP\nQUIT\nUSR1\nUSR2\nWINCH\nINT\n" {
		t.Errorf("the command received %q", &l.stdout)
	}

	l = n.lockScript("x", idleScript).awaitOutput("ready")
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	l.expect(-int(syscall.SIGTERM), "")

	n.appCommand("nohup", binary, "lock", "x", "--", "sh", "-c", "kill -HUP $$").start().expect(0, "")
}

// The grace is longer than the lease, so the lock must be renewed during the stop. The guardian receives SIGTERM too, as
// it does under systemd's default KillMode.
func TestLockKeepsLockDuringStopGrace(t *testing.T) {
	c := startLockNodes(t, 1)
	l := c.nodes[0].lockScript("x --stop-grace 7s", "trap '' TERM; "+daemonizeScript+idleScript).awaitOutput("ready")
	next := c.nodes[0].lockScript("x", noDaemonScript)
	c.awaitWaiters("x", 1)
	start := time.Now()
	signalPID(t, childNamed(l.Process.Pid, "cohort-guardian"), syscall.SIGTERM)
	time.Sleep(100 * time.Millisecond)
	signalPID(t, l.Process.Pid, syscall.SIGTERM)
	if l.expect(137, "SIGKILL"); time.Since(start) < 7*time.Second {
		t.Errorf("the command was killed after %v", time.Since(start))
	}
	next.expect(0, "")
}

// The release cannot succeed without the node, so the client exits at about the time when the next holder starts.
func TestLockReportsLossWhenCommandStops(t *testing.T) {
	for _, options := range []string{"x", "x --nonblock"} {
		t.Run(options, func(t *testing.T) {
			const message = "lock x was lost, so the command was stopped"
			c := startLockNodes(t, 3)
			l := c.nodes[2].lockScript(options, "trap 'echo stopping; exit' TERM; "+idleScript).awaitOutput("ready")
			next := c.nodes[0].lockScript("x", "echo started")
			c.awaitWaiters("x", 1)

			c.nodes[2].kill()
			l.awaitOutput("stopping")
			stopped := time.Now()
			waitUntil(t, "the loss is reported", func() bool { return strings.Contains(l.stderr.String(), message) })
			if delay := time.Since(stopped); delay > lease.ReleaseWait/2 || next.stdout.String() != "" {
				t.Errorf("the loss was reported %v after the stop, when the next holder had printed %q", delay, &next.stdout)
			}

			next.awaitOutput("started")
			l.expect(76, message)
			if strings.Count(l.stderr.String(), message) != 1 {
				t.Errorf("the loss was reported again: %s", &l.stderr)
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

	l := c.nodes[0].appCommand(binary, "lock", "x", "--max-hold", "1s", "--", "sleep", "60")
	l.Stderr = w
	l.start().expect(124, "")
	c.nodes[0].lockScript("x --timeout 2s", "true").expect(0, "") // the lease would last longer
}

func TestLockKillsDescendantsBeforeNextHolder(t *testing.T) {
	for name, test := range map[string]struct {
		end     func(c *testCluster, pid int)
		code    int
		message string
	}{
		"exit": {func(c *testCluster, _ int) { writeFile(c.t, filepath.Join(c.dir, "exit"), "") }, 77, "foreground"},
		"guardian killed": {func(c *testCluster, pid int) {
			signalPID(c.t, childNamed(pid, "cohort-guardian"), syscall.SIGKILL)
		}, 76, "the guardian was killed"},
		"guardian paused": {func(c *testCluster, pid int) {
			signalPID(c.t, childNamed(pid, "cohort-guardian"), syscall.SIGSTOP)
		}, 76, "was lost"},
		"client killed": {func(c *testCluster, pid int) { signalPID(c.t, pid, syscall.SIGKILL) }, -9, ""},
		"client paused": {func(c *testCluster, pid int) { signalPID(c.t, pid, syscall.SIGSTOP) }, 76, "not renewed in time"},
		"node killed":   {func(c *testCluster, _ int) { c.nodes[2].kill() }, 76, "not renewed in time"},
		"node drained": {func(c *testCluster, _ int) {
			if out, code := c.cohort("drain", "--data", c.nodes[2].data); code != 0 {
				c.t.Fatal(out)
			}
		}, 76, "drained"},
	} {
		t.Run(name, func(t *testing.T) {
			c := startLockNodes(t, 3)
			// Without privileges there is no cgroup that would find the processes.
			l := c.nodes[2].unprivileged(nil, "lock", "x", "--stop-grace", "1s", "--", "sh", "-c",
				daemonizeScript+"trap 'exit 0' TERM; echo ready; until [ -e exit ]; do sleep 0.05; done").start().awaitOutput("ready")
			if c.nodes[0].appCommand("sh", "-c", noDaemonScript).start().code() == 0 {
				t.Fatal("the background process is not running")
			}

			next := c.nodes[0].lockScript("x", noDaemonScript)
			c.awaitWaiters("x", 1)
			start := time.Now()
			test.end(c, l.Process.Pid)
			if next.code() != 0 {
				t.Errorf("the next holder ran while a process of the last one was alive: %s", &next.stderr)
			}

			t.Logf("the next holder finished after %v", time.Since(start).Round(time.Millisecond))
			_ = l.Process.Signal(syscall.SIGCONT) // fails if it has exited
			l.expect(test.code, test.message)
			if stderr := l.stderr.String(); !strings.HasPrefix(name, "guardian") && strings.Contains(stderr, "exited unexpectedly") {
				t.Errorf("the command reported a crash of its guardian: %s", stderr)
			}

			if name == "node drained" {
				c.nodes[2].unprivileged(nil, "lock", "free", "--timeout", "3s", "--", "true").start().expect(75, "the node is drained")
			}
		})
	}
}

// unprivileged prepares a cohort command that runs under wrapper as a user without capabilities.
func (p *nodeProcess) unprivileged(wrapper []string, args ...string) *lockProcess {
	c := p.cluster
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(c.t, "requires root")
	}
	p.appCommand("sh", "-c", `cp -n "$0" . 2>/dev/null; chmod 777 . .. *.sock`, binary).start().expect(0, "")
	setpriv := []string{testenv.RequireProgram(c.t, "setpriv"), "--reuid=64003", "--regid=64003", "--clear-groups", "--no-new-privs", "--bounding-set=-all"}
	return p.appCommand(slices.Concat(wrapper, setpriv, []string{"./cohort"}, args)...)
}

func TestLockAsPID1(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.nodes[0]
	container := func(script string) (l *lockProcess, pid int) {
		l = n.unprivileged([]string{"unshare", "--pid", "--fork", "--mount-proc"}, "lock", "x", "--", "sh", "-c", script).start()
		waitUntil(t, "PID 1", func() bool { pid = childNamed(l.Process.Pid, "./cohort"); return pid != 0 })
		return l, pid
	}

	l, pid := container(`trap 'echo USR1' USR1; ` + idleScript)
	l.awaitOutput("ready")
	signalPID(t, pid, syscall.SIGUSR1)
	l.awaitOutput("USR1")

	enter := n.appCommand("nsenter", "--target", strconv.Itoa(pid), "--pid", "sh", "-c", "sleep 1 >/dev/null 2>&1 &").start() // like docker exec
	enter.expect(0, "")
	var orphan int
	waitUntil(t, "an orphan", func() bool { orphan = childNamed(pid, "sleep"); return orphan != 0 })
	waitUntil(t, "the orphan is reaped", func() bool { return syscall.Kill(orphan, 0) != nil })

	waiter, waiterPID := container("echo ran")
	c.awaitWaiters("x", 1)
	signalPID(t, waiterPID, syscall.SIGTERM)
	waiter.expect(143, "")
	signalPID(t, pid, syscall.SIGTERM)
	l.expect(143, "")

	l, pid = container(daemonizeScript + idleScript)
	l.awaitOutput("ready")
	signalPID(t, childNamed(pid, "cohort-guardian"), syscall.SIGKILL)
	l.expect(76, "the guardian was killed")
	n.lockScript("x --nonblock", noDaemonScript).expect(0, "")

	n.appCommand("unshare", "--pid", "--fork", binary, "lock", "x", "--", "true").start().expect(1, "/proc is not mounted for this PID namespace")
}

func TestLockRefusesOtherBootClock(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}
	c := startLockNodes(t, 1)
	run := func(offset string) *lockProcess {
		return c.nodes[0].appCommand("unshare", "--time", "--fork", "--boottime="+offset, binary, "lock", "x", "--", "echo", "ran").start()
	}

	run("0").awaitOutput("ran").expect(0, "")
	for _, offset := range []string{"1", "-1"} {
		l := run(offset)
		if l.expect(1, "different boot clocks"); l.stdout.String() != "" {
			t.Errorf("the command ran with a clock offset of %s s", offset)
		}
	}
}

// The command reads from its controlling terminal, and receives Ctrl-C exactly once.
func TestLockOnTerminal(t *testing.T) {
	c := startLockNodes(t, 1)
	writeFile(t, filepath.Join(c.dir, "ask"), `n=0; trap 'n=$((n+1))' INT; read a; read b </dev/tty; echo "got $a $b"
while [ $n = 0 ]; do :; done; sleep 0.5; echo "interrupts: $n"; exit 4`)

	for _, wrapper := range []string{"", "unshare --pid --fork --mount-proc setsid --ctty "} {
		if wrapper != "" && os.Geteuid() != 0 {
			testenv.SkipOrFail(t, "requires root")
		}
		l := c.nodes[0].appCommand(testenv.RequireProgram(t, "script"), "-qec", "exec "+wrapper+"cohort lock x -- sh ask", "/dev/null")
		keyboard, err := l.StdinPipe()
		if err != nil {
			t.Fatal(err)
		}

		l.start()
		io.WriteString(keyboard, "one\ntwo\n")
		l.awaitOutput("got one two")
		io.WriteString(keyboard, "\x03")
		l.awaitOutput("interrupts: 1").expect(4, "")
	}
}

func TestLockServesWaitersInOrderOfArrival(t *testing.T) {
	c := startLockNodes(t, 3)
	first := c.nodes[0].lockScript("x", idleScript).awaitOutput("ready")
	var waiters []*lockProcess
	for i, node := range []int{2, 2, 0, 1, 0, 2, 1, 1} {
		waiters = append(waiters, c.nodes[node].lockScript("x", fmt.Sprintf("printf %d >>order", i)))
		c.awaitWaiters("x", i+1)
	}

	signalPID(t, first.Process.Pid, syscall.SIGTERM)
	for _, l := range waiters {
		l.expect(0, "")
	}
	if got := c.fileText("order"); got != "01234567" {
		t.Errorf("order = %s", got)
	}
}

func TestLockSurvivesReloadAndUpgrade(t *testing.T) {
	c := startLockNodes(t, 3)
	n := c.nodes[1]
	holder := n.lockScript("x", "echo ready; until [ -e exit ]; do sleep 0.05; done; printf 0 >>order").awaitOutput("ready")
	all := []*lockProcess{holder}
	for i, p := range []*nodeProcess{n, c.nodes[2]} {
		all = append(all, p.lockScript("x", fmt.Sprintf("printf %d >>order", i+1)))
		c.awaitWaiters("x", i+1)
	}

	writeFile(t, c.file, "[uwsgi]\nlimit = name=added,rate=10/s\n")
	if out, code := c.cohort("reload", "--data", n.data); code != 0 {
		t.Fatal(out)
	}
	if _, out, code := n.upgrade(binary); code != 0 {
		t.Fatal(out)
	}

	time.Sleep(6 * time.Second) // longer than the lease
	writeFile(t, filepath.Join(c.dir, "exit"), "")
	for _, l := range all {
		if code := l.code(); code != 0 {
			t.Errorf("%q exited with %d: %s", l.Args, code, &l.stderr)
		}
	}

	if got := c.fileText("order"); got != "012" {
		t.Errorf("order = %s", got)
	}
}

func TestLockWaitsForStoppedNode(t *testing.T) {
	c := startLockNodes(t, 1)
	n := c.nodes[0]
	n.stop()
	l := n.lockScript("x", "echo ran")
	waitUntil(t, "a warning", func() bool { return l.stderr.String() != "" })
	n.start()
	l.awaitOutput("ran").expect(0, "still waiting")
}

func TestLockWithMinHoldRunsShortJobOnce(t *testing.T) {
	c := startLockNodes(t, 3)
	const hold = 8 * time.Second // longer than the lease
	round := func() (codes []int) {
		var all []*lockProcess
		for _, p := range c.nodes {
			all = append(all, p.lockScript("job --nonblock --min-hold "+hold.String(), "echo run >>runs"))
		}
		for _, l := range all {
			l.expect(l.code(), "")
			codes = append(codes, l.code())
		}

		slices.Sort(codes)
		return codes
	}

	start := time.Now()
	if codes := round(); !slices.Equal(codes, []int{0, 75, 75}) || time.Since(start) >= hold {
		t.Errorf("exit codes %v after %v, want one 0 before the hold ends", codes, time.Since(start))
	}

	time.Sleep(time.Until(start.Add(6 * time.Second)))
	if codes := round(); !slices.Equal(codes, []int{75, 75, 75}) || c.fileText("runs") != "run\n" {
		t.Errorf("late clients exited with %v; runs: %q", codes, c.fileText("runs"))
	}
	if c.nodes[0].lockScript("job", "true").expect(0, ""); time.Since(start) < hold {
		t.Errorf("the lock was free after %v", time.Since(start))
	}
}

func TestThirtyLockClientsLoseNoIncrement(t *testing.T) {
	c := startLockNodes(t, 3)
	const clients, rounds = 30, 5
	writeFile(t, filepath.Join(c.dir, "count"), "0\n")
	script := fmt.Sprintf(`for i in $(seq %d); do cohort lock count -- sh -c 'read n <count; sleep 0.01; echo $((n+1)) >count' || exit; done`, rounds)
	start := time.Now()
	var all []*lockProcess
	for i := range clients {
		all = append(all, c.nodes[i%3].appCommand("sh", "-c", script).start())
	}

	// The timeout applies to each increment, because the total time depends on the load of the machine.
	for _, l := range all {
		for !l.exited() {
			before := c.fileText("count")
			waitUntil(t, "the next increment", func() bool { return l.exited() || c.fileText("count") != before })
		}
		l.expect(0, "")
	}

	t.Logf("%v per increment", time.Since(start)/(clients*rounds))
	if got := c.fileText("count"); got != fmt.Sprintln(clients*rounds) {
		t.Errorf("count = %q, want %d", got, clients*rounds)
	}
	waitUntil(t, "the lock is free", func() bool {
		list, err := api.NewClient(c.nodes[0].data).Locks(t.Context())
		return err == nil && len(list.Locks) == 1 && list.Locks[0].State == "free" && list.Locks[0].Waiters == 0
	})
}

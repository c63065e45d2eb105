//go:build integration

package daemons

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// TestMain lets the test binary act as a daemon that writes heartbeats, or as a node that tests can kill.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "beat":
		writeHeartbeats(os.Args[2], -1)
	case len(os.Args) == 3 && os.Args[1] == "flutter":
		writeHeartbeats(os.Args[2], 20)
		os.Exit(0)
	case len(os.Args) == 3 && os.Args[1] == "headless":
		beatWithoutMainThread(os.Args[2])
	case len(os.Args) == 3 && os.Args[1] == "splice":
		waitInSplice(os.Args[2])
	case len(os.Args) == 4 && os.Args[1] == "exec-with-file":
		execWithOpenFile(os.Args[2], os.Args[3])
	case len(os.Args) > 2 && os.Args[1] == "bare":
		execUntagged(os.Args[2:])
	case len(os.Args) == 2 && os.Args[1] == "node":
		nodeMain()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// execUntagged executes a program without the environment tag and the rlimit tag.
func execUntagged(words []string) {
	var l unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_RTTIME, &l)
	if err == nil {
		err = unix.Setrlimit(unix.RLIMIT_RTTIME, &unix.Rlimit{Cur: l.Max, Max: l.Max})
	}
	path, missing := exec.LookPath(words[0])
	panic(errors.Join(err, missing, syscall.Exec(path, words, nil)))
}

// In headless mode, main must run on the main thread, because that is the thread it has to exit.
func init() {
	if len(os.Args) == 3 && os.Args[1] == "headless" {
		runtime.LockOSThread()
	}
}

// beatWithoutMainThread writes heartbeats from another thread and exits the main thread.
func beatWithoutMainThread(path string) {
	go writeHeartbeats(path, -1)
	unix.Syscall(unix.SYS_EXIT, 0, 0, 0) // exits only this thread
}

// writeHeartbeats writes CLOCK_BOOTTIME to a shared mapping every millisecond, so the file shows when the process was
// last alive, however it was killed. It returns after the given number of beats, or never if that is negative.
func writeHeartbeats(path string, beats int) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		panic(err)
	}
	b, err := unix.Mmap(int(f.Fd()), 0, 8, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		panic(err)
	}
	for ; beats != 0; beats-- {
		binary.NativeEndian.PutUint64(b, uint64(clock.System{}.Now().Boot))
		time.Sleep(time.Millisecond)
	}
}

// heartbeatFile is a file in which a test daemon records when it was last alive.
type heartbeatFile struct{ path string }

func newHeartbeatFile(t *testing.T) heartbeatFile {
	p := heartbeatFile{filepath.Join(t.TempDir(), "beat")}
	if err := os.WriteFile(p.path, make([]byte, 8), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

func (f heartbeatFile) command() string { return os.Args[0] + " beat " + f.path }

// shortLivedCommand is like command, but the program exits shortly after its first heartbeat, however slowly it starts.
func (f heartbeatFile) shortLivedCommand() string { return os.Args[0] + " flutter " + f.path }

func (f heartbeatFile) last(t *testing.T) time.Duration {
	b, err := os.ReadFile(f.path)
	if err != nil || len(b) < 8 {
		t.Fatalf("read heartbeat file: %v, %d bytes", err, len(b))
	}
	return time.Duration(binary.NativeEndian.Uint64(b))
}

// fixture tracks the processes of one test. They carry a unique environment variable, so they can be found even after
// they daemonize.
type fixture struct {
	t         *testing.T
	envMarker string
	dir       string
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, envMarker: "COHORT_FIELD=" + newToken(), dir: t.TempDir()}
	t.Cleanup(func() {
		for _, p := range f.liveProcesses() {
			p.Signal(unix.SIGKILL)
		}
	})
	return f
}

// spec returns a Spec without a lease that runs commands as daemons d0, d1 and so on.
func (f *fixture) spec(commands ...string) Spec {
	c := Spec{Node: "n1", Forever: true, StateDir: filepath.Join(f.dir, "state"), Env: append(os.Environ(), f.envMarker), Timing: testTiming}
	for i, command := range commands {
		c.Daemons = append(c.Daemons, Daemon{Name: fmt.Sprintf("d%d", i), Command: command})
	}
	return c
}

func (f *fixture) leasedSpec(commands ...string) Spec {
	c := f.spec(commands...)
	c.Legion, c.Epoch, c.Incarnation, c.Forever, c.Since = "blue", 7, 42, false, clock.System{}.Now()
	return c
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

// liveProcesses returns the test's running programs.
func (f *fixture) liveProcesses() []proc.Process {
	all, err := proc.List()
	if err != nil {
		f.t.Error(err)
	}

	var out []proc.Process
	for _, p := range all {
		if p.IsZombie() {
			continue
		}
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.PID))
		if err == nil && strings.Contains(string(b), f.envMarker) && !isExecHelper(p.PID) {
			out = append(out, p)
		}
	}
	return out
}

func isExecHelper(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return err == nil && strings.HasPrefix(string(b), guardian.ExecHelperName)
}

// countContaining counts the running programs whose command line contains text.
func (f *fixture) countContaining(text string) int {
	n := 0
	for _, p := range f.liveProcesses() {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID))
		if strings.Contains(strings.ReplaceAll(string(b), "\x00", " "), text) {
			n++
		}
	}
	return n
}

// countExact counts the running programs whose command line is exactly command.
func (f *fixture) countExact(command string) int {
	n := 0
	for _, p := range f.liveProcesses() {
		if commandOf(p.PID) == command {
			n++
		}
	}
	return n
}

func commandOf(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty if the process has exited
	return strings.TrimSuffix(strings.ReplaceAll(string(b), "\x00", " "), " ")
}

// lines returns the words in a file to which the test's programs append.
func (f *fixture) lines(name string) []string {
	b, err := os.ReadFile(f.path(name))
	if err != nil {
		return nil
	}
	return strings.Fields(string(b))
}

// await polls cond until it is true and returns the time that took. It fails the test after limit.
func await(t *testing.T, what string, limit time.Duration, cond func() bool) time.Duration {
	t.Helper()
	startedAt := time.Now()
	for !cond() {
		if time.Since(startedAt) > limit {
			t.Fatalf("timed out after %v waiting for: %s", limit, what)
		}
		time.Sleep(2 * time.Millisecond)
	}
	return time.Since(startedAt)
}

// awaitRenewed is like await, but keeps renewing the lease so that slow machines do not reach the deadline. It returns
// the time of the last renewal.
func awaitRenewed(t *testing.T, g *Guardian, what string, cond func() bool) (last clock.Reading) {
	t.Helper()
	await(t, what, longTimeout, func() bool {
		last = clock.System{}.Now()
		g.Extend(last)
		return cond()
	})
	return last
}

// longTimeout bounds waits for events that are immediate on an idle machine.
const longTimeout = 20 * time.Second

func (f *fixture) awaitRunning(what string, n int) {
	f.t.Helper()
	await(f.t, fmt.Sprintf("%d processes with %q", n, what), longTimeout, func() bool { return f.countContaining(what) == n })
}

// awaitFirstProcess returns the first of liveProcesses. It waits, because a process has no environment during exec.
func (f *fixture) awaitFirstProcess() proc.Process {
	f.t.Helper()
	var live []proc.Process
	await(f.t, "a process", longTimeout, func() bool { live = f.liveProcesses(); return len(live) > 0 })
	return live[0]
}

func (f *fixture) awaitNone(limit time.Duration) time.Duration {
	f.t.Helper()
	return await(f.t, "all processes to exit", limit, func() bool { return len(f.liveProcesses()) == 0 })
}

func awaitClosed(t *testing.T, what string, c <-chan struct{}, limit time.Duration) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(limit):
		t.Fatalf("timed out after %v waiting for: %s", limit, what)
	}
}

// startGuardian starts a guardian with the test process as its node.
func (f *fixture) startGuardian(c Spec, opt startOptions, log *slog.Logger) *Guardian {
	f.t.Helper()
	g, err := start(c, opt, log)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		g.Kill()
		awaitClosed(f.t, "guardian down during cleanup", g.Down(), longTimeout)
	})
	return g
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func testLog(t *testing.T) *slog.Logger {
	return slog.New(slog.NewTextHandler(testWriter{t}, nil))
}

// bufferLog returns a logger that writes to b. Read b only after the guardian is down.
func bufferLog(b *strings.Builder) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

type testWriter struct{ t *testing.T }

func (w testWriter) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimSuffix(string(b), "\n"))
	return len(b), nil
}

// withAndWithoutCgroup runs test twice: with a writable cgroup v2 and without one.
func withAndWithoutCgroup(t *testing.T, test func(t *testing.T, opt startOptions)) {
	t.Run("cgroup", func(t *testing.T) {
		l, err := proc.NewCgroup("try-" + newToken()[:8])
		if err != nil {
			t.Skipf("no writable cgroup v2 on this machine: %v", err)
		}
		l.Remove()
		t.Parallel()
		test(t, startOptions{})
	})

	t.Run("no cgroup", func(t *testing.T) {
		t.Parallel()
		test(t, startOptions{noCgroup: true})
	})
}

// nodeConfig is the input that a test sends to nodeMain.
type nodeConfig struct {
	Spec     Spec
	NoCgroup bool
	Renew    time.Duration // renewal interval; 0 means never
	Job      *Job          // run after the guardian has started
	Stderr   string        // a file that replaces standard error
}

// nodeMain is a minimal node with one guardian. It reads commands from stdin and prints events to stdout.
func nodeMain() {
	in := bufio.NewReader(os.Stdin)
	first, err := in.ReadBytes('\n')
	var o nodeConfig
	if err == nil {
		err = json.Unmarshal(first, &o)
	}
	if err != nil {
		panic(err)
	}

	if o.Stderr != "" {
		fd, err := unix.Open(o.Stderr, unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
		if err := errors.Join(err, unix.Dup3(fd, 2, 0), unix.Close(fd)); err != nil {
			panic(err)
		}
	}

	o.Spec.Since = clock.System{}.Now()
	g, err := start(o.Spec, startOptions{noCgroup: o.NoCgroup}, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	if err != nil {
		panic(err)
	}

	fmt.Println("guardian", g.PID())
	var wg sync.WaitGroup
	var partitioned atomic.Bool
	wg.Go(func() {
		for o.Renew > 0 {
			select {
			case <-g.Down():
				return
			case <-time.After(o.Renew):
				if !partitioned.Load() {
					g.Extend(clock.System{}.Now())
				}
			}
		}
	})

	wg.Go(func() {
		<-g.Ended()
		fmt.Println("ended", g.Reason())
	})

	if o.Job != nil {
		r := NewJobRunner(o.Spec, "", func(string) *Guardian { return g }, slog.New(slog.DiscardHandler))
		wg.Go(func() { fmt.Println("job", r.Run(context.Background(), *o.Job)) })
	}

	go func() {
		for {
			word, err := in.ReadString('\n')
			if err != nil {
				return
			}

			switch strings.TrimSpace(word) {
			case "stop":
				g.Stop(0)
			case "abort":
				g.Abort()
			case "partition":
				partitioned.Store(true)
			}
		}
	}()

	<-g.Down()
	wg.Wait()
	fmt.Printf("down %+v\n", g.Outcome())
}

// nodeProcess is a test's handle on a subprocess that runs nodeMain.
type nodeProcess struct {
	t        *testing.T
	cmd      *exec.Cmd
	in       io.WriteCloser
	guardian proc.Process
	events   chan string
}

func (f *fixture) startNode(c Spec, noCgroup bool, renew time.Duration) *nodeProcess {
	f.t.Helper()
	return f.startNodeWith(nodeConfig{Spec: c, NoCgroup: noCgroup, Renew: renew})
}

func (f *fixture) startNodeWith(o nodeConfig) *nodeProcess {
	f.t.Helper()
	cmd := exec.Command(os.Args[0], "node")
	cmd.Stderr = os.Stderr
	if !testing.Verbose() {
		cmd.Stderr = nil
	}

	cmd.WaitDelay = time.Second
	in, err := cmd.StdinPipe()
	if err != nil {
		f.t.Fatal(err)
	}

	out, err := cmd.StdoutPipe()
	if err != nil {
		f.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		f.t.Fatal(err)
	}

	n := &nodeProcess{t: f.t, cmd: cmd, in: in, events: make(chan string, 100)}
	go func() {
		defer close(n.events)
		for s := bufio.NewScanner(out); s.Scan(); {
			n.events <- s.Text()
		}
	}()
	f.t.Cleanup(func() {
		n.signal(unix.SIGKILL)
		n.guardian.Signal(unix.SIGCONT)
		for range n.events { // drain until the process exits
		}
		cmd.Wait()
		await(f.t, "guardian gone", longTimeout, func() bool { return !proc.IsAlive(n.guardian.PID, n.guardian.StartTime) })
	})

	b, err := json.Marshal(o)
	if err != nil {
		f.t.Fatal(err)
	}

	fmt.Fprintf(in, "%s\n", b)
	var pid int
	fmt.Sscanf(n.await("guardian"), "guardian %d", &pid)
	if n.guardian, err = proc.Stat(pid); err != nil {
		f.t.Fatal(err)
	}
	return n
}

// await returns the node's next event, which must start with word.
func (n *nodeProcess) await(word string) string {
	n.t.Helper()
	select {
	case s, ok := <-n.events:
		if !ok || !strings.HasPrefix(s, word) {
			n.t.Fatalf("node printed %q, want %s", s, word)
		}
		return s
	case <-time.After(longTimeout):
		n.t.Fatalf("node did not print %s", word)
	}
	return ""
}

func (n *nodeProcess) signal(sig syscall.Signal) { n.cmd.Process.Signal(sig) }

func (n *nodeProcess) send(word string) { fmt.Fprintln(n.in, word) }

// stateOf returns the state and PID of the named daemon.
func stateOf(g *Guardian, name string) (State, int) {
	all := g.Status()
	i := slices.IndexFunc(all, func(s Status) bool { return s.Name == name })
	return all[i].State, all[i].PID
}

// testTiming is a lease short enough for tests to wait for. Without a renewal, daemons get their stop signal after 3.5s
// and SIGKILL after 4s, and the kernel kills the guardian after 6s. The rest is margin for an overloaded machine.
var testTiming = Timing{
	Lease: 8 * time.Second, Soft: 4500 * time.Millisecond, Kill: 4 * time.Second,
	Grace: 300 * time.Millisecond, StopGrace: 2 * time.Second, Wait: 8200 * time.Millisecond,
}

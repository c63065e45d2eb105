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
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/clock"
)

// TestMain makes the test binary a daemon that writes beats, or a node that can be killed.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) == 3 && os.Args[1] == "beat":
		writeHeartbeats(os.Args[2], -1)
	case len(os.Args) == 3 && os.Args[1] == "flutter":
		writeHeartbeats(os.Args[2], 20)
		os.Exit(0)
	case len(os.Args) == 3 && os.Args[1] == "headless":
		beatWithoutMainThread(os.Args[2])
	case len(os.Args) > 2 && os.Args[1] == "bare":
		execUntagged(os.Args[2:])
	case len(os.Args) == 2 && os.Args[1] == "node":
		nodeMain()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// execUntagged becomes a program that nothing marks any more.
func execUntagged(words []string) {
	var l unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_RTTIME, &l)
	if err == nil {
		err = unix.Setrlimit(unix.RLIMIT_RTTIME, &unix.Rlimit{Cur: l.Max, Max: l.Max})
	}
	path, missing := exec.LookPath(words[0])
	panic(errors.Join(err, missing, syscall.Exec(path, words, nil)))
}

// A headless program must begin on the thread that it is to lose.
func init() {
	if len(os.Args) == 3 && os.Args[1] == "headless" {
		runtime.LockOSThread()
	}
}

// beatWithoutMainThread beats on another thread than the first, which ends.
func beatWithoutMainThread(path string) {
	go writeHeartbeats(path, -1)
	unix.Syscall(unix.SYS_EXIT, 0, 0, 0) //nolint:errcheck // of the thread, not of the process
}

// writeHeartbeats writes CLOCK_BOOTTIME into a shared mapping every millisecond: the mapping tells when it last lived, whoever
// killed it and however. It ends after so many beats; a negative number is for ever.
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

// heartbeatFile is a file for beats and the command that writes them.
type heartbeatFile struct{ path string }

func newHeartbeatFile(t *testing.T) heartbeatFile {
	p := heartbeatFile{filepath.Join(t.TempDir(), "beat")}
	if err := os.WriteFile(p.path, make([]byte, 8), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

func (p heartbeatFile) command() string { return os.Args[0] + " beat " + p.path }

// shortLivedCommand is command for a program that ends by itself soon after it has begun, however slowly it begins.
func (p heartbeatFile) shortLivedCommand() string { return os.Args[0] + " flutter " + p.path }

func (p heartbeatFile) last(t *testing.T) time.Duration {
	b, err := os.ReadFile(p.path)
	if err != nil || len(b) < 8 {
		t.Fatalf("beats: %v, %d bytes", err, len(b))
	}
	return time.Duration(binary.NativeEndian.Uint64(b))
}

// fixture is one test's programs: they carry a variable by which they are found, wherever they have got to.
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

// spec is for ever; lease makes it end.
func (f *fixture) spec(commands ...string) Charge {
	c := Charge{Node: "n1", Forever: true, StateDir: filepath.Join(f.dir, "state"), Env: append(os.Environ(), f.envMarker), Timing: testTiming}
	for i, command := range commands {
		c.Daemons = append(c.Daemons, Daemon{Name: fmt.Sprintf("d%d", i), Command: command})
	}
	return c
}

func (f *fixture) leasedSpec(commands ...string) Charge {
	c := f.spec(commands...)
	c.Legion, c.Epoch, c.Boot, c.Forever, c.Since = "blue", 7, 42, false, clock.System{}.Now()
	return c
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

// liveProcesses is the programs that still run.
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

// countContaining is how many programs run with this in their command line.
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

// countExact is how many programs run as exactly this.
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
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // gone: none
	return strings.TrimSuffix(strings.ReplaceAll(string(b), "\x00", " "), " ")
}

// lines is the content of a file that programs append to.
func (f *fixture) lines(name string) []string {
	b, err := os.ReadFile(f.path(name))
	if err != nil {
		return nil
	}
	return strings.Fields(string(b))
}

// await polls for something that real processes must bring about.
func await(t *testing.T, what string, limit time.Duration, cond func() bool) time.Duration {
	t.Helper()
	startedAt := time.Now()
	for !cond() {
		if time.Since(startedAt) > limit {
			t.Fatalf("after %v still not: %s", limit, what)
		}
		time.Sleep(2 * time.Millisecond)
	}
	return time.Since(startedAt)
}

// awaitRenewed is await while the lease is renewed, so that a slow machine starts too. It returns the last renewal.
func awaitRenewed(t *testing.T, g *Guardian, what string, cond func() bool) (last clock.Reading) {
	t.Helper()
	await(t, what, longTimeout, func() bool {
		last = clock.System{}.Now()
		g.Extend(last)
		return cond()
	})
	return last
}

// longTimeout is for what comes at once on an idle machine.
const longTimeout = 20 * time.Second

func (f *fixture) awaitRunning(what string, n int) {
	f.t.Helper()
	await(f.t, fmt.Sprintf("%d processes with %q", n, what), longTimeout, func() bool { return f.countContaining(what) == n })
}

func (f *fixture) awaitNone(limit time.Duration) time.Duration {
	f.t.Helper()
	return await(f.t, "all programs gone", limit, func() bool { return len(f.liveProcesses()) == 0 })
}

func awaitClosed(t *testing.T, what string, c <-chan struct{}, limit time.Duration) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(limit):
		t.Fatalf("after %v still not: %s", limit, what)
	}
}

// startGuardian starts a guardian in this process.
func (f *fixture) startGuardian(c Charge, opt startOptions, log *slog.Logger) *Guardian {
	f.t.Helper()
	g, err := start(c, opt, log)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		g.Kill()
		awaitClosed(f.t, "down at the end of the test", g.Down(), longTimeout)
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

// bufferLog writes into b, which may be read when the guardian is down.
func bufferLog(b *strings.Builder) *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

type testWriter struct{ t *testing.T }

func (w testWriter) Write(b []byte) (int, error) {
	w.t.Log(strings.TrimSuffix(string(b), "\n"))
	return len(b), nil
}

// withAndWithoutCgroup runs a test as on machines with and without a cgroup that can be written.
func withAndWithoutCgroup(t *testing.T, test func(t *testing.T, opt startOptions)) {
	t.Run("leaf", func(t *testing.T) {
		l, err := proc.NewCgroup("try-" + newToken()[:8])
		if err != nil {
			t.Skipf("no writable cgroup v2, which is up to the machine: %v", err)
		}
		l.Remove()
		t.Parallel()
		test(t, startOptions{})
	})
	t.Run("tree", func(t *testing.T) {
		t.Parallel()
		test(t, startOptions{noCgroup: true})
	})
}

// nodeConfig is what a test tells its node.
type nodeConfig struct {
	Spec     Charge
	NoCgroup bool
	Renew    time.Duration // extends the lease that often; 0: never
	Job      *Job          // run once the guardian is there
}

// nodeMain is a node that only has one guardian. It obeys words on stdin and tells what happens on stdout.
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
	o.Spec.Since = clock.System{}.Now()
	g, err := start(o.Spec, startOptions{noCgroup: o.NoCgroup}, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	if err != nil {
		panic(err)
	}
	fmt.Println("guardian", g.PID())
	var wg sync.WaitGroup
	wg.Go(func() {
		for o.Renew > 0 {
			select {
			case <-g.Down():
				return
			case <-time.After(o.Renew):
				g.Extend(clock.System{}.Now())
			}
		}
	})
	wg.Go(func() {
		<-g.Ended()
		fmt.Println("ended", g.Reason())
	})
	if o.Job != nil {
		r := NewRunner(o.Spec, "", func(string) *Guardian { return g }, slog.New(slog.DiscardHandler))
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
			}
		}
	}()
	<-g.Down()
	wg.Wait()
	fmt.Printf("down %+v\n", g.Outcome())
}

// nodeProcess is a test's handle on nodeMain.
type nodeProcess struct {
	t        *testing.T
	cmd      *exec.Cmd
	in       io.WriteCloser
	guardian proc.Process
	events   chan string
}

func (f *fixture) startNode(c Charge, noCgroup bool, renew time.Duration) *nodeProcess {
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
		for range n.events { //nolint:revive // until it is gone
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

// await is the next thing the node tells, which must begin with word.
func (n *nodeProcess) await(word string) string {
	n.t.Helper()
	select {
	case s, ok := <-n.events:
		if !ok || !strings.HasPrefix(s, word) {
			n.t.Fatalf("node told %q, want %s", s, word)
		}
		return s
	case <-time.After(longTimeout):
		n.t.Fatalf("node did not tell %s", word)
	}
	return ""
}

func (n *nodeProcess) signal(sig syscall.Signal) { n.cmd.Process.Signal(sig) }

func (n *nodeProcess) send(word string) { fmt.Fprintln(n.in, word) }

// stateOf is one daemon's state, with the pid.
func stateOf(g *Guardian, name string) (State, int) {
	all := g.Status()
	i := slices.IndexFunc(all, func(s Status) bool { return s.Name == name })
	return all[i].State, all[i].PID
}

// testTiming is a lease that tests can wait for: after 3.5 s without a renewal daemons are asked to end, after 4 s they are killed,
// and after 6 s the kernel kills the guardian. What is left is for a machine that stands still.
var testTiming = Timing{
	Lease: 8 * time.Second, Soft: 4500 * time.Millisecond, Kill: 4 * time.Second,
	Grace: 300 * time.Millisecond, StopGrace: 2 * time.Second, Wait: 8200 * time.Millisecond,
}

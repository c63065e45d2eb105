package e2e

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// binary and beatd are the paths of the cohort binary and the heartbeat daemon. TestMain builds both, unless
// COHORT_TEST_BINARY is the absolute path of a file named cohort.
var binary, beatd string

func TestMain(m *testing.M) {
	os.Exit(func() int {
		dir, err := os.MkdirTemp("", "cohort-e2e-")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer os.RemoveAll(dir)

		_ = os.Setenv("XDG_STATE_HOME", dir) // a generated cluster secret must not reach the real home directory
		binary, beatd = filepath.Join(dir, "cohort"), filepath.Join(dir, "beatd")
		builds := map[string]string{beatd: "./heartbeat/beatd"}
		if existing := os.Getenv("COHORT_TEST_BINARY"); existing != "" {
			binary = existing
		} else {
			builds[binary] = "../cmd/cohort"
		}

		for out, pkg := range builds {
			if err := testenv.Build(out, pkg); err != nil {
				fmt.Fprintln(os.Stderr, err)
				return 1
			}
		}

		flag.Parse()
		if f := flag.Lookup("test.parallel"); f.Value.String() == strconv.Itoa(runtime.GOMAXPROCS(0)) {
			_ = f.Value.Set("4") // the tests mostly wait for leases to expire, so the core count is irrelevant
		}
		return m.Run()
	}())
}

// nodeProcess is one cohort node that runs as a real process.
type nodeProcess struct {
	name, data, gossip, http string       // an empty http means no HTTP listener
	args                     []string     // options after the configuration file
	wrapper                  []string     // optional wrapper command, such as unshare
	port                     netNamespace // nil means the host network
	cgroup                   string       // cgroup directory to run in; empty means none
	binary                   string       // overrides the default binary
	config                   string       // overrides the configuration file of the cluster
	cluster                  *testCluster
	cmd                      *exec.Cmd
	done                     chan struct{} // closed when the process has exited
	log                      *logBuffer
}

// netNamespace runs a function inside a network namespace.
type netNamespace interface{ inside(func() error) error }

// testCluster is a cluster of real node processes. An environment tag identifies every process that they start,
// directly or indirectly.
type testCluster struct {
	t      *testing.T
	dir    string
	file   string
	envTag string
	nodes  []*nodeProcess
}

// newTestCluster writes the configuration and prepares n nodes without starting them. If extra is not nil, it returns
// additional options for node i.
func newTestCluster(t *testing.T, n int, ini string, extra func(i int) []string) *testCluster {
	t.Helper()
	testenv.DependOnSources(t)
	c := &testCluster{t: t, dir: t.TempDir()}
	c.envTag = "E2E_CLUSTER=" + filepath.Base(filepath.Dir(c.dir)) + "-" + strconv.Itoa(os.Getpid())
	c.file = filepath.Join(c.dir, "node.ini")
	writeFile(t, c.file, ini)
	writeFile(t, filepath.Join(c.dir, "secret"), strings.Repeat("0123456789abcdef", 4))
	memory := memoryDir(t)

	for i := range n {
		p := &nodeProcess{name: fmt.Sprintf("n%d", i+1), cluster: c}
		p.data = filepath.Join(memory, p.name)
		p.gossip, p.http = testenv.FreeAddr(t), testenv.FreeAddr(t)
		if extra != nil {
			p.args = extra(i)
		}
		c.nodes = append(c.nodes, p)
	}
	t.Cleanup(func() {
		if t.Failed() {
			for _, p := range c.nodes {
				if p.log != nil {
					t.Logf("log of %s:\n%s", p.name, p.log.tail(12000))
				}
			}
		}
		c.killProcesses()
	})
	return c
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (c *testCluster) startAll() {
	c.t.Helper()
	for _, p := range c.nodes {
		p.start()
	}
}

// start starts the node with the current values of its address fields.
func (p *nodeProcess) start() {
	p.cluster.t.Helper()
	var join []string
	for _, o := range p.cluster.nodes {
		join = append(join, o.gossip)
	}

	args := append([]string{
		"run", cmp.Or(p.config, p.cluster.file), "--node", p.name, "--data", p.data, "--cluster", p.gossip, "--cluster-join", strings.Join(join, ","),
		"--cluster-expect", strconv.Itoa(len(p.cluster.nodes)), "--cluster-secret-file", filepath.Join(p.cluster.dir, "secret"),
	}, p.args...)

	if p.http != "" {
		args = append(args, "--http-socket", p.http)
	}
	args = append(append(slices.Clone(p.wrapper), cmp.Or(p.binary, binary)), args...)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), p.cluster.envTag)
	cmd.Dir = p.cluster.dir
	if p.log == nil {
		p.log = &logBuffer{}
	}

	cmd.Stdout, cmd.Stderr = p.log, p.log
	cmd.WaitDelay = time.Second // a daemon that outlives the node would keep the pipe open
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	start := cmd.Start
	if p.port != nil {
		start = func() error { return p.port.inside(cmd.Start) }
	}

	if err := start(); err != nil {
		p.cluster.t.Fatal(err)
	}
	if p.cgroup != "" {
		if err := os.WriteFile(filepath.Join(p.cgroup, "cgroup.procs"), []byte(strconv.Itoa(cmd.Process.Pid)), 0); err != nil {
			p.cluster.t.Fatal(err)
		}
	}

	done := make(chan struct{})
	p.cmd, p.done = cmd, done
	go func() {
		defer close(done)
		_ = cmd.Wait() // callers check ProcessState
	}()
}

func (p *nodeProcess) signal(sig syscall.Signal) {
	p.cluster.t.Helper()
	if err := p.cmd.Process.Signal(sig); err != nil {
		p.cluster.t.Fatalf("signal %s: %v", p.name, err)
	}
}

// kill sends SIGKILL to the node process only, not to its guardians and daemons, and waits for it to exit.
func (p *nodeProcess) kill() {
	p.cluster.t.Helper()
	p.signal(syscall.SIGKILL)
	<-p.done
}

// stop sends SIGTERM and expects exit code 0 within 30 s.
func (p *nodeProcess) stop() {
	p.cluster.t.Helper()
	p.signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(30 * time.Second):
		p.cluster.t.Fatalf("%s did not stop within 30 s of SIGTERM", p.name)
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		p.cluster.t.Errorf("%s exited with %d after SIGTERM, want 0", p.name, code)
	}
}

func (p *nodeProcess) running() bool {
	if p.done == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

func (p *nodeProcess) status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.NewClient(p.data).Status(ctx)
}

func (p *nodeProcess) cache(r api.CacheRequest) (api.CacheResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.NewClient(p.data).Cache(ctx, r)
}

// cohort runs a cohort command and returns its combined output and exit code.
func (c *testCluster) cohort(args ...string) (string, int) {
	c.t.Helper()
	cmd := exec.Command(binary, args...)
	cmd.Dir = c.dir
	out, err := cmd.CombinedOutput()
	if _, isExit := err.(*exec.ExitError); err != nil && !isExit {
		c.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// waitTimeout is a generous limit for polling. Tests that assert timing use a timeBound instead.
const waitTimeout = 2 * time.Minute

// waitUntil polls ok until it returns true, and fails the test after waitTimeout.
func waitUntil(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(waitTimeout); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %s waiting for: %s", waitTimeout, what)
		}
	}
}

// awaitReady waits until every running node knows all members, sees a leader in both raft groups and accepts HTTP
// connections.
func (c *testCluster) awaitReady() {
	c.t.Helper()
	waitUntil(c.t, "all nodes ready", func() bool {
		for _, p := range c.nodes {
			if !p.running() {
				continue
			}
			s, err := p.status()
			if err != nil || len(s.Members) < len(c.nodes) || len(s.RaftGroups) != 2 {
				return false
			}

			for _, g := range s.RaftGroups {
				if g.Leader == "" {
					return false
				}
			}

			if p.http == "" {
				continue
			}
			conn, err := net.DialTimeout("tcp", p.http, time.Second)
			if err != nil {
				return false
			}
			conn.Close()
		}
		return true
	})
}

// lord returns the node that reports being lord of the first legion, or nil. Two simultaneous lords fail the test.
func (c *testCluster) lord() *nodeProcess {
	c.t.Helper()
	var lord *nodeProcess
	for _, p := range c.nodes {
		if !p.running() {
			continue
		}
		s, err := p.status()
		if err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
			if lord != nil {
				// The two status calls were not simultaneous, so the first lord may have handed over in between.
				if again, err := lord.status(); err == nil && again.Legions[0].IsLord {
					c.t.Errorf("two lords: %s and %s", lord.name, p.name)
				}
			}
			lord = p
		}
	}
	return lord
}

func (c *testCluster) waitLord() *nodeProcess {
	c.t.Helper()
	var lord *nodeProcess
	waitUntil(c.t, "a node is lord", func() bool { lord = c.lord(); return lord != nil })
	return lord
}

// leader returns the running node that some node reports as the leader of a raft group, or nil.
func (c *testCluster) leader(group string) *nodeProcess {
	for _, p := range c.nodes {
		if !p.running() {
			continue
		}
		s, err := p.status()
		if err != nil {
			continue
		}

		for _, g := range s.RaftGroups {
			if g.Name != group {
				continue
			}
			for _, o := range c.nodes {
				if o.name == g.Leader && o.running() {
					return o
				}
			}
		}
	}
	return nil
}

// processes returns the live processes that the cluster started, directly or indirectly. It finds them by environment
// tag or, because guardians have their own environment, by working directory.
func (c *testCluster) processes() []clusterProcess {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		c.t.Fatal(err)
	}

	var out []clusterProcess
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}

		env, err := os.ReadFile(filepath.Join("/proc", e.Name(), "environ"))
		if err != nil {
			continue
		}

		cwd, _ := os.Readlink(filepath.Join("/proc", e.Name(), "cwd"))
		if !bytes.Contains(env, []byte(c.envTag+"\x00")) && cwd != c.dir {
			continue
		}
		stat, err := os.ReadFile(filepath.Join("/proc", e.Name(), "stat"))
		if err != nil || strings.Contains(string(stat), ") Z ") {
			continue
		}

		line, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil || len(line) == 0 {
			continue
		}

		m := clusterProcess{pid: pid, command: strings.ReplaceAll(strings.TrimRight(string(line), "\x00"), "\x00", " ")}
		for _, kv := range strings.Split(string(env), "\x00") {
			if v, ok := strings.CutPrefix(kv, "COHORT_EPOCH="); ok {
				m.epoch = v
			}
			if v, ok := strings.CutPrefix(kv, "COHORT_NODE="); ok {
				m.node = v
			}
		}
		out = append(out, m)
	}
	return out
}

// clusterProcess describes one process of a testCluster. The epoch and node are set for processes that a legion runs.
type clusterProcess struct {
	pid                  int
	command, epoch, node string
}

// daemons returns the processes that a legion runs, excluding guardians.
func (c *testCluster) daemons() []clusterProcess {
	var out []clusterProcess
	for _, m := range c.processes() {
		if m.epoch != "" && !strings.HasPrefix(m.command, binary) && !strings.Contains(m.command, "guardian") {
			out = append(out, m)
		}
	}
	return out
}

func (c *testCluster) killProcesses() {
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		all := c.processes()
		if len(all) == 0 {
			return
		}
		for _, m := range all {
			_ = syscall.Kill(m.pid, syscall.SIGKILL) // it may already have exited
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.t.Errorf("processes that cannot be killed: %v", c.processes())
}

// watchEpochOverlap polls the live daemons until stop is called. stop fails the test if daemons of two epochs were ever
// alive at the same time.
func (c *testCluster) watchEpochOverlap() (stop func()) {
	c.t.Helper()
	quit, gone := make(chan struct{}), make(chan struct{})
	var both []string
	go func() {
		defer close(gone)
		for {
			// A scan of /proc is not atomic: one process may exit before another starts. Only processes that also
			// appear in a second scan were certainly alive together.
			first := c.daemons()
			epochs := map[string]string{}
			for _, m := range first {
				epochs[m.epoch] = fmt.Sprintf("%s of %s (pid %d)", m.command, m.node, m.pid)
			}

			if len(epochs) > 1 {
				still := map[string]bool{}
				for _, m := range c.daemons() {
					if slices.Contains(first, m) {
						still[m.epoch] = true
					}
				}

				if len(still) > 1 {
					both = append(both, fmt.Sprint(epochs))
				}
			}

			select {
			case <-quit:
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()

	return sync.OnceFunc(func() {
		c.t.Helper()
		close(quit)
		<-gone
		if len(both) > 0 {
			c.t.Errorf("daemons of two epochs alive at once, %d times; first: %s", len(both), both[0])
		}
	})
}

// logBuffer keeps the last few megabytes of a process's output. It is safe for concurrent use.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.buf.Len() > 8<<20 {
		b.buf.Next(4 << 20)
	}
	return b.buf.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

// tail returns the last n bytes of the log, omitting daemon output, which can be large.
func (b *logBuffer) tail(n int) string {
	var kept strings.Builder
	for line := range strings.Lines(b.String()) {
		if !strings.Contains(line, `msg="daemon output"`) {
			kept.WriteString(line)
		}
	}
	s := kept.String()
	return s[max(0, len(s)-n):]
}

// memoryDir returns a temporary directory in /dev/shm, so that unrelated disk load cannot trigger raft elections. If
// less than 1 GiB is free there, it returns an ordinary temporary directory.
func memoryDir(t *testing.T) string {
	t.Helper()
	var fs unix.Statfs_t
	if err := unix.Statfs("/dev/shm", &fs); err != nil || fs.Bavail*uint64(fs.Bsize) < 1<<30 {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp("/dev/shm", "cohort-data-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

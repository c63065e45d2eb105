// Simulation harness: one machine, with its options and the ways to start, stop and reconfigure its node.

package node

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/cache/memcached"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/jobs/cron"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv/memnet"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node/upgrade"
	"github.com/cohortd/cohort/router"
)

// simMachine is one simulated machine. It can be stopped and restarted, and keeps its disk if it has one.
type simMachine struct {
	w       *simCluster
	name    string
	ip      string
	version string

	formatLevel uint8 // that the node announces; 0 for op.FormatLevel
	cfg         *config.Config
	id          string // node ID; comes from the disk if there is one
	counter     uint32
	clock       *memnet.Clock
	wall        atomic.Int64 // nanoseconds by which the wall clock is ahead of virtual time
	host        *memnet.Host
	network     func(*memnet.Host) cluster.Network // nil: the host itself
	pausable    *pausableClock
	keys        *cluster.Keys // nil for testKeys
	disk        simDisk
	volume      *simVolume              // nil: health checks are real
	lordHook    atomic.Pointer[simHook] // nil: it succeeds at once

	stopExtension atomic.Int64 // the latest argument of Deps.ExtendStop

	embedding Embedding
	memory    ProcessMemory // if it has a Heap, the node enforces the bound on memory

	actions map[string]router.ActionBuilder // of the host application; a test may add some before a swap

	standalone bool // it has no cluster port
	killed     bool // the last run ended with kill or crash

	mu                sync.Mutex
	node              *Node // nil if the node is not running
	starter           *fakeStarter
	cancel            context.CancelFunc
	done              chan struct{}
	err               error // result of the run; valid once done is closed
	dropAnnouncements bool  // discard incoming legion announcements
}

// machineOption configures a machine before its first start.
type machineOption func(*simMachine)

func valor(v int64) machineOption { return func(b *simMachine) { b.cfg.Legions[0].Valor = v } }

// asClient gives a machine cluster-role = client. It joins the first three machines.
func asClient(b *simMachine) {
	b.cfg.Cluster.Client = true
	b.cfg.Cluster.Expect = 0
	b.cfg.Cluster.Join = []string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"}
}

func legionSecret(s string) machineOption { return func(b *simMachine) { b.cfg.Legions[0].Secret = s } }

// withDisk gives a machine an empty data directory, on tmpfs if possible, because fsync costs real time.
func withDisk(b *simMachine) {
	dir, err := os.MkdirTemp("/dev/shm", "cohort-test-")
	if err != nil {
		b.cfg.Data = b.w.t.TempDir()
		return
	}
	b.cfg.Data = dir
	b.w.disks = append(b.w.disks, dir)
}

// start starts the node cold, as a new incarnation.
func (m *simMachine) start() {
	m.w.t.Helper()
	if err := m.tryStart(); err != nil {
		m.w.t.Fatalf("%s: %v", m.name, err)
	}
}

// tryStart is like start, but returns the error if the node refuses to start.
func (m *simMachine) tryStart() error {
	m.w.t.Helper()
	if m.done != nil {
		<-m.done
		m.starter.sweep()
	}
	if m.killed && m.cfg.Data != "" { // the simulation shuts a killed node down, but a real one saves nothing
		_ = os.Remove(filepath.Join(m.cfg.Data, limiter.ReportsFile))
	}
	m.killed = false
	m.counter++
	m.starter = &fakeStarter{b: m}
	return m.tryStartBinary(nil)
}

// startBinary starts the node. If from is not nil, the node resumes from that handoff.
func (m *simMachine) startBinary(from *upgrade.Handoff) {
	m.w.t.Helper()
	if err := m.tryStartBinary(from); err != nil {
		m.w.t.Fatalf("%s: %v", m.name, err)
	}
}

func (m *simMachine) tryStartBinary(from *upgrade.Handoff) error {
	m.w.t.Helper()
	if m.host == nil {
		m.host = m.w.net.Host(m.name, m.ip)
	}
	cfg := *m.cfg

	if !m.standalone {
		cfg.Cluster.Bind = ":7400"
		if cfg.Cluster.Join == nil {
			cfg.Cluster.Join = m.w.joinList()
		}
	}

	deps := Deps{
		Log: m.w.log, Network: m.host, Clock: m.pausable, Keys: cmp.Or(m.keys, testKeys()), WorkloadStarter: m.starter, Memory: cfg.Data == "", Handoff: from,
	}
	if m.network != nil {
		deps.Network = m.network(m.host)
	}

	deps.Wall = func() time.Time { return time.Now().Add(time.Duration(m.wall.Load())) }
	deps.Embedding = m.embedding
	m.actions = map[string]router.ActionBuilder{}
	maps.Copy(m.actions, m.embedding.Actions)
	deps.Embedding.Actions = m.actions
	deps.ExtendStop = func(d time.Duration) { m.stopExtension.Store(int64(d)) }
	deps.Version = m.version
	deps.FormatLevel = m.formatLevel
	deps.ProcessMemory = m.memory
	deps.BeforeDiskWrite = m.disk.wait
	deps.SnapshotEvery = m.w.snapshotEvery
	deps.LogBudget = m.w.logBudget
	if m.volume != nil {
		deps.Probe = m.starter.probeVolume
	}
	if m.w.job != nil {
		deps.RunJob = func(ctx context.Context, o cron.RunRequest) cron.RunResult { return m.w.job(m, ctx, o) }
	}

	if deps.Memory {
		deps.ID = cluster.NewIdentity(m.id, m.counter)
	}
	n, err := New(&cfg, deps)
	if err != nil {
		m.w.t.Fatal(err)
	}
	if m.memory.Heap != nil {
		// The bound needs a client listener, but a real socket would stop virtual time. One that is added after New is not bound.
		n.cfg.Memcached = []memcached.Config{{}}
	}

	ctx, cancel := context.WithCancel(context.Background())
	m.cancel, m.done, m.err = cancel, make(chan struct{}), nil
	if err := n.open(); err != nil {
		cancel()
		close(m.done)
		return err
	}

	if !m.standalone {
		n.cluster.SetGossip(gossipFilter{legionGossip{n}, m})
	}
	m.mu.Lock()
	m.id, m.node = n.id.ID, n
	m.mu.Unlock()
	done := m.done
	m.w.runs.Go(func() {
		defer close(done)
		m.err = n.runOpened(ctx, func() {})
	})
	return nil
}

// gossipFilter intercepts incoming announcements, so that tests can drop them.
type gossipFilter struct {
	legionGossip
	b *simMachine
}

func (f gossipFilter) Merge(msg []byte) (string, bool) {
	f.b.mu.Lock()
	deaf := f.b.dropAnnouncements
	f.b.mu.Unlock()
	if deaf {
		return "", false
	}
	return f.legionGossip.Merge(msg)
}

// running returns the machine's node, or nil if it is not running.
func (m *simMachine) running() *Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node
}

// markDead hides the node from the test's checks and returns it.
func (m *simMachine) markDead() *Node {
	m.resume()
	m.resumeDisk()
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.node
	m.node = nil
	return n
}

// pausableClock is the clock of a node. Now blocks while the node is paused. That simulates a pause well, because lease
// decisions read the clock last.
type pausableClock struct {
	*memnet.Clock
	mu     sync.Mutex
	paused chan struct{} // nil while running; closed on resume
}

func (c *pausableClock) Now() clock.Reading {
	if shut := c.pausedChan(); shut != nil && !callerHoldsMutex() {
		<-shut
	}
	return c.Clock.Now()
}

// callersWithMutex lists the functions that read the clock while they hold a mutex. A pause must not block them: virtual
// time stops while another goroutine waits for the mutex, so the pause would never end. runWatchdog names a missing entry.
var callersWithMutex = []string{
	"cachefsm.(*LocalStore).advance",
	"cron.(*Runner).poll",
	"node.(*Node).applyDrain",
	"uwsgilegion.(*Member).Run",
	"uwsgilegion.(*Member).View",
	"uwsgilegion.(*Member).read",
	"uwsgilegion.(*Member).update",
}

func callerHoldsMutex() bool {
	stack := string(debug.Stack())
	return slices.ContainsFunc(callersWithMutex, func(name string) bool { return strings.Contains(stack, name+"(") })
}

func (c *pausableClock) pausedChan() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused
}

// pause blocks every goroutine of the node that reads the clock, except callersWithMutex. The guardians keep running.
func (m *simMachine) pause() {
	m.pausable.mu.Lock()
	defer m.pausable.mu.Unlock()
	if m.pausable.paused == nil {
		m.pausable.paused = make(chan struct{})
	}
}

// responsive returns the machine's node, or nil if it is not running or is paused.
func (m *simMachine) responsive() *Node {
	if m.pausable.pausedChan() != nil {
		return nil
	}
	return m.running()
}

func (m *simMachine) resume() {
	m.pausable.mu.Lock()
	defer m.pausable.mu.Unlock()
	if m.pausable.paused != nil {
		close(m.pausable.paused)
		m.pausable.paused = nil
	}
}

// stop shuts the node down gracefully.
func (m *simMachine) stop() {
	if m.running() == nil {
		return
	}
	m.resumeDisk()
	m.cancel()
	<-m.done
	m.markDead()
	if m.err != nil {
		m.w.t.Errorf("%s: Run = %v, want no error", m.name, m.err)
	}
}

// kill simulates SIGKILL of the node process. Its guardians keep running on the same machine.
func (m *simMachine) kill() {
	m.disk.deaths.Add(1)
	n := m.markDead()
	if n == nil {
		return
	}
	voters := n.voterAddresses()
	m.w.net.Kill(m.name)
	m.host = m.w.net.Host(m.name, m.ip)
	m.starter.orphan(m.host, voters)
	m.killed = true
	m.w.kills.Add(1)
	m.cancel()
}

// upgrade simulates an in-place upgrade during which no binary runs for gap. The handoff is encoded and decoded, as in
// a real upgrade.
func (m *simMachine) upgrade(gap time.Duration) {
	m.w.t.Helper()
	n := m.running()
	n.upgrader.compactLog(m.w.t.Context())
	m.w.eventually(idleTimeout, m.name+" can be upgraded", func() bool { return n.upgrader.busyReason() == "" })
	if err := n.upgrader.keep(); err != nil {
		m.w.t.Fatal(err)
	}

	n.upgrader.stopStarted = n.deps.Clock.Now()
	n.upgrader.next.Store(&upgrade.Binary{})
	n.shutdown()
	<-m.done
	var h *upgrade.Handoff
	if !errors.As(m.err, &h) {
		m.w.t.Fatalf("%s: Run = %v, want a handoff", m.name, m.err)
	}

	left, err := h.Encode()
	if err != nil {
		m.w.t.Fatal(err)
	}

	m.markDead()
	m.unplug()
	time.Sleep(gap)
	if h, err = upgrade.Decode(left); err != nil {
		m.w.t.Fatal(err)
	}
	m.startBinary(h)
}

// crash simulates a power failure: the machine sends nothing more. Heal the network before restarting it.
func (m *simMachine) crash() {
	m.disk.deaths.Add(1)
	if m.markDead() == nil {
		return
	}
	m.w.net.Isolate(m.name)
	m.w.net.Kill(m.name)
	m.host = nil
	m.starter.powerOff()
	m.killed = true
	m.w.kills.Add(1)
	m.cancel()
}

// unplug releases the network address of a stopped machine.
func (m *simMachine) unplug() {
	m.w.net.Kill(m.name)
	m.host = nil
}

// blue returns the node's legion, or nil if the node is not running.
func (m *simMachine) blue() *legion.Legion {
	if n := m.running(); n != nil {
		return n.legion("blue")
	}
	return nil
}

// isLord reports whether the node considers itself lord. It is false for a paused node.
func (m *simMachine) isLord() bool {
	l := m.blue()
	return l != nil && m.pausable.pausedChan() == nil && l.IsLord()
}

// epoch returns the latest epoch that the node has applied.
func (m *simMachine) epoch() uint64 { return m.running().leases.State("blue").Epoch }

// fakeHeap is a connlimit.Heap of a given size, without garbage.
type fakeHeap struct{ atomic.Int64 }

func (h *fakeHeap) Read() (live, allocated int64) { return h.Load(), h.Load() }

func (h *fakeHeap) Collect() {}

// newSiteNode builds a node in a working directory that holds its data and secrets, a public file, and links to them.
func newSiteNode(t *testing.T, lines string) (*Node, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	const secret = "PRIVATE-0123456789abcdef0123456789abcdef"

	for name, text := range map[string]string{
		"node.ini": "[uwsgi]\nnode = n1\ninclude = conf/more.ini\napi-token-file = tokens\napi-token = use:@(word)\nsni-dir = certs\nenvdir = env\n" +
			"route = ^/staff basicauth:R,auth/users\nroute = ^/later basicauth:R,later\n" +
			"route = ^/radius radius:realm=R,server=127.0.0.1:1812,secret_file=radius\n" +
			"route = ^/ldap ldapauth:R,url=ldaps://h;basedn=dc=a;binddn=cn=a;bindpw_file=ldap\n" + lines + "\n",
		"conf/more.ini": "[uwsgi]\n[other]\ncluster-secret = " + secret, "tokens": "admin:a" + secret, "word": secret, "radius": secret, "ldap": secret,
		"auth/users": "# " + secret, "certs/a.key": secret, "env/PASSWORD": secret, "www/public": "public",
		"cohort-data/n1/raft/log": strings.Repeat(secret, 2000), "cohort-data/n2/id": secret,
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	for _, err := range []error{
		os.Symlink("../cohort-data/n1", "www/data"), os.Symlink("../tokens", "www/link"), os.Symlink("../tokens", "www/public.gz"),
		os.Symlink("..", "www/up"), os.Link("word", "hard"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	cfg, err := config.Load("node.ini", nil, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	return New(cfg, Deps{})
}

// swap applies change to a copy of the node's current configuration, and swaps the policy.
func (m *simMachine) swap(change func(*config.Config)) error {
	n := m.running()
	n.upgrader.inProgress.Lock()
	defer n.upgrader.inProgress.Unlock()
	cfg := *n.serving.Config()
	change(&cfg)
	return n.upgrader.swap(context.Background(), &cfg)
}

package node

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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
)

// simMachine is one simulated machine. It can be stopped and restarted, and keeps its disk if it has one.
type simMachine struct {
	w        *simCluster
	name     string
	ip       string
	version  string
	cfg      *config.Config
	id       string // node ID; comes from the disk if there is one
	counter  uint32
	clock    *memnet.Clock
	wall     atomic.Int64 // nanoseconds by which the wall clock is ahead of virtual time
	host     *memnet.Host
	network  func(*memnet.Host) cluster.Network // nil: the host itself
	pausable *pausableClock
	keys     *cluster.Keys // nil for testKeys
	disk     simDisk

	memory ProcessMemory // if it has a Heap, the node enforces the bound on memory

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
func (b *simMachine) start() {
	b.w.t.Helper()
	if err := b.tryStart(); err != nil {
		b.w.t.Fatalf("%s: %v", b.name, err)
	}
}

// tryStart is like start, but returns the error if the node refuses to start.
func (b *simMachine) tryStart() error {
	b.w.t.Helper()
	if b.done != nil {
		<-b.done
		b.starter.sweep()
	}
	if b.killed && b.cfg.Data != "" { // the simulation shuts a killed node down, but a real one saves nothing
		_ = os.Remove(filepath.Join(b.cfg.Data, limiter.ReportsFile))
	}
	b.killed = false
	b.counter++
	b.starter = &fakeStarter{b: b}
	return b.tryStartBinary(nil)
}

// startBinary starts the node. If from is not nil, the node resumes from that handoff.
func (b *simMachine) startBinary(from *upgrade.Handoff) {
	b.w.t.Helper()
	if err := b.tryStartBinary(from); err != nil {
		b.w.t.Fatalf("%s: %v", b.name, err)
	}
}

func (b *simMachine) tryStartBinary(from *upgrade.Handoff) error {
	b.w.t.Helper()
	if b.host == nil {
		b.host = b.w.net.Host(b.name, b.ip)
	}
	cfg := *b.cfg

	if !b.standalone {
		cfg.Cluster.Bind = ":7400"
		if cfg.Cluster.Join == nil {
			cfg.Cluster.Join = b.w.joinList()
		}
	}

	deps := Deps{
		Log: b.w.log, Network: b.host, Clock: b.pausable, Keys: cmp.Or(b.keys, testKeys()), WorkloadStarter: b.starter, Memory: cfg.Data == "", Handoff: from,
	}
	if b.network != nil {
		deps.Network = b.network(b.host)
	}

	deps.Wall = func() time.Time { return time.Now().Add(time.Duration(b.wall.Load())) }
	deps.Version = b.version
	deps.ProcessMemory = b.memory
	deps.BeforeDiskWrite = b.disk.wait
	deps.SnapshotEvery = b.w.snapshotEvery
	if b.w.job != nil {
		deps.RunJob = func(ctx context.Context, o cron.RunRequest) cron.RunResult { return b.w.job(b, ctx, o) }
	}

	if deps.Memory {
		deps.ID = cluster.NewIdentity(b.id, b.counter)
	}
	n, err := New(&cfg, deps)
	if err != nil {
		b.w.t.Fatal(err)
	}
	if b.memory.Heap != nil {
		// The bound needs a client listener, but a real socket would stop virtual time. One that is added after New is not bound.
		n.cfg.Memcached = []memcached.Config{{}}
	}

	ctx, cancel := context.WithCancel(context.Background())
	b.cancel, b.done, b.err = cancel, make(chan struct{}), nil
	if err := n.open(); err != nil {
		cancel()
		close(b.done)
		return err
	}

	if !b.standalone {
		n.cluster.SetGossip(gossipFilter{legionGossip{n}, b})
	}
	b.mu.Lock()
	b.id, b.node = n.id.ID, n
	b.mu.Unlock()
	done := b.done
	b.w.runs.Go(func() {
		defer close(done)
		b.err = n.runOpened(ctx, func() {})
	})
	return nil
}

// gossipFilter intercepts incoming announcements, so that tests can drop them.
type gossipFilter struct {
	legionGossip
	b *simMachine
}

func (t gossipFilter) Merge(msg []byte) (string, bool) {
	t.b.mu.Lock()
	deaf := t.b.dropAnnouncements
	t.b.mu.Unlock()
	if deaf {
		return "", false
	}
	return t.legionGossip.Merge(msg)
}

// running returns the machine's node, or nil if it is not running.
func (b *simMachine) running() *Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.node
}

// markDead hides the node from the test's checks and returns it.
func (b *simMachine) markDead() *Node {
	b.resume()
	b.resumeDisk()
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.node
	b.node = nil
	return n
}

// pausableClock is the clock of a node. Now blocks while the node is paused. That simulates a pause well, because lease
// decisions read the clock last.
type pausableClock struct {
	*memnet.Clock
	mu     sync.Mutex
	paused chan struct{} // nil while running; closed on resume
}

func (g *pausableClock) Now() clock.Reading {
	if shut := g.pausedChan(); shut != nil && !callerHoldsMutex() {
		<-shut
	}
	return g.Clock.Now()
}

// callersWithMutex lists the functions that read the clock while they hold a mutex. A pause must not block them: virtual
// time stops while another goroutine waits for the mutex, so the pause would never end.
var callersWithMutex = []string{
	"cachefsm.(*LocalStore).advance",
	"cron.(*Runner).poll",
	"node.(*Node).applyDrain",
}

func callerHoldsMutex() bool {
	stack := string(debug.Stack())
	return slices.ContainsFunc(callersWithMutex, func(name string) bool { return strings.Contains(stack, name+"(") })
}

func (g *pausableClock) pausedChan() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.paused
}

// pause blocks every goroutine of the node that reads the clock, except callersWithMutex. The guardians keep running.
func (b *simMachine) pause() {
	b.pausable.mu.Lock()
	defer b.pausable.mu.Unlock()
	if b.pausable.paused == nil {
		b.pausable.paused = make(chan struct{})
	}
}

// responsive returns the machine's node, or nil if it is not running or is paused.
func (b *simMachine) responsive() *Node {
	if b.pausable.pausedChan() != nil {
		return nil
	}
	return b.running()
}

func (b *simMachine) resume() {
	b.pausable.mu.Lock()
	defer b.pausable.mu.Unlock()
	if b.pausable.paused != nil {
		close(b.pausable.paused)
		b.pausable.paused = nil
	}
}

// stop shuts the node down gracefully.
func (b *simMachine) stop() {
	if b.running() == nil {
		return
	}
	b.resumeDisk()
	b.cancel()
	<-b.done
	b.markDead()
	if b.err != nil {
		b.w.t.Errorf("%s: Run = %v, want no error", b.name, b.err)
	}
}

// kill simulates SIGKILL of the node process. Its guardians keep running on the same machine.
func (b *simMachine) kill() {
	b.disk.deaths.Add(1)
	n := b.markDead()
	if n == nil {
		return
	}
	voters := n.voterAddresses()
	b.w.net.Kill(b.name)
	b.host = b.w.net.Host(b.name, b.ip)
	b.starter.orphan(b.host, voters)
	b.killed = true
	b.w.kills.Add(1)
	b.cancel()
}

// upgrade simulates an in-place upgrade during which no binary runs for gap. The handoff is encoded and decoded, as in
// a real upgrade.
func (b *simMachine) upgrade(gap time.Duration) {
	b.w.t.Helper()
	n := b.running()
	b.w.eventually(idleTimeout, b.name+" can be upgraded", func() bool { return n.upgrader.busyReason() == "" })
	if err := n.upgrader.keep(); err != nil {
		b.w.t.Fatal(err)
	}

	n.upgrader.stopStarted = n.deps.Clock.Now()
	n.upgrader.next.Store(&upgrade.Binary{})
	n.shutdown()
	<-b.done
	var h *upgrade.Handoff
	if !errors.As(b.err, &h) {
		b.w.t.Fatalf("%s: Run = %v, want a handoff", b.name, b.err)
	}

	left, err := h.Encode()
	if err != nil {
		b.w.t.Fatal(err)
	}

	b.markDead()
	b.unplug()
	time.Sleep(gap)
	if h, err = upgrade.Decode(left); err != nil {
		b.w.t.Fatal(err)
	}
	b.startBinary(h)
}

// crash simulates a power failure: the machine sends nothing more. Heal the network before restarting it.
func (b *simMachine) crash() {
	b.disk.deaths.Add(1)
	if b.markDead() == nil {
		return
	}
	b.w.net.Isolate(b.name)
	b.w.net.Kill(b.name)
	b.host = nil
	b.starter.powerOff()
	b.killed = true
	b.w.kills.Add(1)
	b.cancel()
}

// unplug releases the network address of a stopped machine.
func (b *simMachine) unplug() {
	b.w.net.Kill(b.name)
	b.host = nil
}

// blue returns the node's legion, or nil if the node is not running.
func (b *simMachine) blue() *legion.Legion {
	if n := b.running(); n != nil {
		return n.legion("blue")
	}
	return nil
}

// isLord reports whether the node considers itself lord. It is false for a paused node.
func (b *simMachine) isLord() bool {
	l := b.blue()
	return l != nil && b.pausable.pausedChan() == nil && l.IsLord()
}

// epoch returns the latest epoch that the node has applied.
func (b *simMachine) epoch() uint64 { return b.running().leases.State("blue").Epoch }

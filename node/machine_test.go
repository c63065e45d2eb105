package node

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/memnet"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/legion"
)

// simMachine is one machine. It can be switched off and on, and keeps its disk if it has one.
type simMachine struct {
	w        *simCluster
	name     string
	ip       string
	cfg      *config.Config
	id       string // as long as there is no disk
	counter  uint32
	clock    *memnet.Clock
	host     *memnet.Host
	pausable *pausableClock

	mu                sync.Mutex
	node              *Node // nil: off, or its process is dead
	starter           *fakeStarter
	cancel            context.CancelFunc
	done              chan struct{}
	err               error // of the run, once done is closed
	dropAnnouncements bool  // announcements do not reach its legions
}

// machineOption changes a machine before its first start.
type machineOption func(*simMachine)

func valor(v int64) machineOption { return func(b *simMachine) { b.cfg.Legions[0].Valor = v } }

func legionSecret(s string) machineOption { return func(b *simMachine) { b.cfg.Legions[0].Secret = s } }

// withDisk gives a machine an empty disk, in memory where that is possible: syncing takes no virtual time, but
// real time.
func withDisk(b *simMachine) {
	dir, err := os.MkdirTemp("/dev/shm", "cohort-test-")
	if err != nil {
		b.cfg.Data = b.w.t.TempDir()
		return
	}
	b.cfg.Data = dir
	b.w.disks = append(b.w.disks, dir)
}

// start switches a machine on, or runs the node again after its process died.
func (b *simMachine) start() {
	b.w.t.Helper()
	if b.done != nil {
		<-b.done
		b.starter.sweep()
	}
	b.counter++
	b.starter = &fakeStarter{b: b}
	b.startBinary(nil)
}

// startBinary starts a program, which may go on from an earlier one.
func (b *simMachine) startBinary(from *upgrade.Handoff) {
	b.w.t.Helper()
	if b.host == nil {
		b.host = b.w.net.Host(b.name, b.ip)
	}
	cfg := *b.cfg
	cfg.Cluster.Bind, cfg.Cluster.Join = ":7400", b.w.joinList()
	deps := Deps{
		Log: b.w.log, Network: b.host, Clock: b.pausable, Keys: testKeys(), WorkloadStarter: b.starter, Memory: cfg.Data == "", Handoff: from,
	}
	if b.w.job != nil {
		deps.RunJob = func(ctx context.Context, o cron.Order) cron.Outcome { return b.w.job(b, ctx, o) }
	}
	if deps.Memory {
		deps.ID = cluster.NewIdentity(b.id, b.counter)
	}
	n, err := New(&cfg, deps)
	if err != nil {
		b.w.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	b.cancel, b.done, b.err = cancel, make(chan struct{}), nil
	if err := n.open(); err != nil {
		b.w.t.Fatalf("%s: %v", b.name, err)
	}
	n.cluster.SetGossip(gossipFilter{legionGossip{n}, b})
	b.mu.Lock()
	b.id, b.node = n.id.ID, n
	b.mu.Unlock()
	done := b.done
	b.w.runs.Go(func() {
		defer close(done)
		b.err = n.runOpened(ctx, func() {})
	})
}

// gossipFilter is where announcements arrive, on whatever way they came.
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

// running is the machine's node; nil when its process is dead.
func (b *simMachine) running() *Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.node
}

// markDead takes the node out of everything the test looks at.
func (b *simMachine) markDead() *Node {
	b.resume()
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.node
	b.node = nil
	return n
}

// pausableClock is a machine's clock as its node reads it. While the node is paused its reading does not return: what
// decides about leases reads the clock after everything else.
type pausableClock struct {
	*memnet.Clock
	mu     sync.Mutex
	paused chan struct{} // nil: open
}

func (g *pausableClock) Now() clock.Reading {
	if shut := g.pausedChan(); shut != nil {
		<-shut
	}
	return g.Clock.Now()
}

func (g *pausableClock) pausedChan() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.paused
}

// pause stops whatever in the node counts time. Its guardians go on.
func (b *simMachine) pause() {
	b.pausable.mu.Lock()
	defer b.pausable.mu.Unlock()
	if b.pausable.paused == nil {
		b.pausable.paused = make(chan struct{})
	}
}

func (b *simMachine) resume() {
	b.pausable.mu.Lock()
	defer b.pausable.mu.Unlock()
	if b.pausable.paused != nil {
		close(b.pausable.paused)
		b.pausable.paused = nil
	}
}

// stop ends a node in good order.
func (b *simMachine) stop() {
	if b.running() == nil {
		return
	}
	b.cancel()
	<-b.done
	b.markDead()
	if b.err != nil {
		b.w.t.Errorf("%s: Run = %v, want no error", b.name, b.err)
	}
}

// kill is kill -9 of the node's process: its guardians go on alone, from the same machine.
func (b *simMachine) kill() {
	n := b.markDead()
	if n == nil {
		return
	}
	voters := n.voterAddresses()
	b.w.net.Kill(b.name)
	b.host = b.w.net.Host(b.name, b.ip)
	b.starter.orphan(b.host, voters)
	b.cancel()
}

// upgrade has another program go on as the node, after a while without one. What it leaves goes the way that it would go
// between two programs of a process.
func (b *simMachine) upgrade(gap time.Duration) {
	b.w.t.Helper()
	n := b.running()
	b.w.eventually(idleTimeout, b.name+" can be upgraded", func() bool { return n.upgrader.busyReason() == "" })
	if err := n.upgrader.keep(); err != nil {
		b.w.t.Fatal(err)
	}
	n.upgrader.stopBegan = n.deps.Clock.Now()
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

// crash is the loss of the machine: nobody hears anything of it any more. Heal before it starts again.
func (b *simMachine) crash() {
	if b.markDead() == nil {
		return
	}
	b.w.net.Isolate(b.name)
	b.w.net.Kill(b.name)
	b.host = nil
	b.starter.powerOff()
	b.cancel()
}

// unplug frees a machine that is off from its address.
func (b *simMachine) unplug() {
	b.w.net.Kill(b.name)
	b.host = nil
}

// blue is the node's legion.
func (b *simMachine) blue() *legion.Legion {
	if n := b.running(); n != nil {
		return n.legion("blue")
	}
	return nil
}

// isLord is what the node says of itself; a paused one says nothing.
func (b *simMachine) isLord() bool {
	l := b.blue()
	return l != nil && b.pausable.pausedChan() == nil && l.IsLord()
}

// epoch is the newest the machine knows.
func (b *simMachine) epoch() uint64 { return b.running().leases.State("blue").Epoch }

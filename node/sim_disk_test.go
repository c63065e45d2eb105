// Simulation harness: disks, damaged state, backups and recovery.

package node

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/node/backup"
)

// pageRate is the number of bytes per second that storePages writes.
const pageRate = 40_000

// storePages writes 40 values per second through b, until stop is called.
func (c *simCluster) storePages(b *simMachine) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		n := b.running()
		for ctx.Err() == nil {
			wg.Go(func() { _, _ = n.cache.Do(ctx, cache.Update("c", "page", make([]byte, pageRate/40), 0)) })
			time.Sleep(time.Second / 40)
		}
	})

	stop = func() {
		cancel()
		wg.Wait()
	}
	c.t.Cleanup(stop)
	return stop
}

// recoverFrom runs `cohort recover --yes` on a machine that has been killed, and starts it.
func (c *simCluster) recoverFrom(b *simMachine) {
	c.t.Helper()
	<-b.done
	if _, err := backup.Recover(b.cfg.Data, today); err != nil {
		c.t.Fatal(err)
	}
	b.start()
}

// startEmpty starts a machine that has been killed, with an empty data directory.
func (m *simMachine) startEmpty() {
	<-m.done
	withDisk(m)
	m.start()
}

// damageState changes the state of one raft group on m, bypassing the log.
func (m *simMachine) damageState(group string) {
	synctest.Wait()
	if n := m.running(); group == "cache" {
		n.davLockState.Apply(1, 0, davlock.Create(n.davLockState.Fence(), davlock.Lock{Token: "phantom", Path: "p", TTL: time.Hour}))
	} else {
		n.leases.Apply(1, 0, lord.Grant("phantom", "x", 1, 0, lord.Defaults()))
	}
}

// simDisk blocks the raft writes of a machine while it is stalled.
type simDisk struct {
	mu      sync.Mutex
	stalled chan struct{} // nil while the disk works; closed on resume
	latency time.Duration // of each write
	writes  int           // synced writes so far, including probes

	failed     atomic.Bool  // all writes fail
	deaths     atomic.Int64 // a write that is in progress when its node dies is lost
	lostWrites atomic.Int64
}

func (d *simDisk) wait() error {
	deaths := d.deaths.Load()
	d.mu.Lock()
	d.writes++
	stalled := d.stalled
	latency := d.latency
	d.mu.Unlock()

	time.Sleep(latency)
	if stalled != nil {
		<-stalled
	}
	if d.deaths.Load() != deaths {
		d.lostWrites.Add(1)
		return errDead
	}

	if d.failed.Load() {
		return syscall.EIO
	}
	return nil
}

// recoveredLatency is the least that a write takes after a fault. A real write never takes zero time, and the store treats
// a probe of that duration as missing, so it would keep reporting the latency of the fault.
const recoveredLatency = time.Nanosecond

func (d *simDisk) setLatency(latency time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.latency = max(latency, recoveredLatency)
}

// stallDisk blocks all raft writes until resumeDisk is called or the node is stopped.
func (m *simMachine) stallDisk() {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if m.disk.stalled == nil {
		m.disk.stalled = make(chan struct{})
	}
}

func (m *simMachine) resumeDisk() {
	m.disk.mu.Lock()
	defer m.disk.mu.Unlock()
	if m.disk.stalled != nil {
		close(m.disk.stalled)
		m.disk.stalled = nil
		m.disk.latency = max(m.disk.latency, recoveredLatency)
	}
}

// hasExited reports whether the node's Run has returned.
func (m *simMachine) hasExited() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// wantRebuildExit waits until the node exits because it must be rebuilt.
func (m *simMachine) wantRebuildExit(within time.Duration) *cachefsm.RebuildError {
	m.w.t.Helper()
	m.w.eventually(within, m.name+" exits", m.hasExited)
	m.markDead()
	var rebuild *cachefsm.RebuildError
	if !errors.As(m.err, &rebuild) {
		m.w.t.Fatalf("%s: Run = %v, want a RebuildError", m.name, m.err)
	}
	return rebuild
}

// rebuild follows the documented procedure: it starts the stopped machine with an empty data directory.
func (m *simMachine) rebuild() {
	m.w.t.Helper()
	<-m.done
	withDisk(m)
	m.start()
}

// diskImage is a copy of the files in a data directory, by relative path.
type diskImage map[string][]byte

// imageDisk copies the data directory at a moment when no write is in progress.
func (m *simMachine) imageDisk() diskImage {
	m.w.t.Helper()
	synctest.Wait()
	image, dir := diskImage{}, os.DirFS(m.cfg.Data)
	err := fs.WalkDir(dir, ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			image[path], err = fs.ReadFile(dir, path)
		}
		return err
	})
	if err != nil {
		m.w.t.Fatal(err)
	}
	return image
}

// restoreDisk replaces the data directory of a stopped machine with an image.
func (m *simMachine) restoreDisk(image diskImage) {
	m.w.t.Helper()
	<-m.done
	withDisk(m)
	for name, data := range image {
		path := filepath.Join(m.cfg.Data, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)); err != nil {
			m.w.t.Fatal(err)
		}
	}
}

// stallAllDisks stalls the disk of every machine for d, and returns at once.
func (c *simCluster) stallAllDisks(d time.Duration) {
	for _, b := range c.all() {
		b.stallDisk()
		time.AfterFunc(d, b.resumeDisk)
	}
}

// backupOf returns a backup taken through b.
func (c *simCluster) backupOf(b *simMachine) []byte {
	c.t.Helper()
	size, r, err := backup.Create(c.t.Context(), b.running().backupSource(), false)
	if err != nil {
		c.t.Fatal(err)
	}
	defer r.Close()
	all, err := io.ReadAll(r)
	if err != nil || int64(len(all)) != size {
		c.t.Fatalf("%d bytes of %d, %v", len(all), size, err)
	}
	return all
}

// withDiskCluster runs f on a ready cluster of three machines with disks.
func withDiskCluster(t *testing.T, f func(w *simCluster, all []*simMachine, errs *errorLog)) {
	runSim(t, func(w *simCluster) {
		errs := w.recordErrors()
		f(w, w.startReady(3, withDisk), errs)
	})
}

// acknowledgeWrite commits a write through b, and waits until b has acknowledged it as committed.
func (c *simCluster) acknowledgeWrite(b *simMachine) {
	c.t.Helper()
	c.eventually(30*time.Second, b.name+" can write", func() bool {
		_, err := b.inc("acknowledged")
		return err == nil
	})
	time.Sleep(time.Second)
}

func (m *simMachine) wantRefusal(cause string) {
	m.w.t.Helper()
	var rebuild *cachefsm.RebuildError
	if err := m.tryStart(); !errors.As(err, &rebuild) || !strings.Contains(rebuild.Cause, cause) {
		m.w.t.Fatalf("start of %s = %v, want a RebuildError about %q", m.name, err, cause)
	}
}

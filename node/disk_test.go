package node

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
)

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

// An idle group has no new writes to replace the slow ones, so only the probe shows the recovery.
func TestDiskSlowEndsInIdleGroup(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.startReady(3)[0]
		g := b.running().cache
		b.disk.setLatency(300 * time.Millisecond)
		for range 4 {
			if _, err := g.RequestDigest(w.t.Context()); err != nil {
				w.t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		w.awaitHealth(detectionTime, w.live(), func(h api.Health) bool { return h.State == api.Degraded })
		time.Sleep(20 * time.Second) // leader moves and events cause more writes

		b.disk.setLatency(0)
		w.eventually(10*time.Second, "the disk is fast again", func() bool { return g.Disk().SyncLatency < time.Millisecond })
		w.awaitHealthy(1)
	})
}

// Simulation harness: the disk faults of the random fault schedules.

package node

import (
	"os"
	"path/filepath"
	"time"
)

// damageDisk rolls back, deletes or corrupts the data of the target.
func (f *fault) damageDisk() {
	oneOf(f.rng, f.rollBackDisk, f.loseDisk, f.corruptDisk)(f.target)
}

// rollBackDisk restarts a machine from an image of its disk, and rebuilds it once it has detected that. Sometimes
// another machine lags, so that the lost entries were needed for the quorum.
func (f *fault) rollBackDisk(b *simMachine) {
	f.logf("the disk of %s is copied", b.name)
	image := b.imageDisk()
	if f.rng.IntN(4) == 0 {
		b.kill()
		f.restart()
		f.waitUntilHealthy()
	}

	if lagging := oneOf(f.rng, f.machines()...); lagging != b {
		f.logf("%s is isolated", lagging.name)
		f.net.Isolate(lagging.name)
	}

	time.Sleep(between(f.rng, 0, 3*time.Second))
	f.acknowledgeWrite(b)
	f.logf("the disk of %s is rolled back", b.name)
	b.kill()
	b.restoreDisk(image)
	f.net.Heal()
	b.start()
	b.wantRebuildExit(10 * time.Second)
	f.rebuild(b)
}

// loseDisk deletes one raft log of a machine, or its whole data directory.
func (f *fault) loseDisk(b *simMachine) {
	b.kill()
	<-b.done
	if f.rng.IntN(2) == 0 {
		f.logf("%s loses a log", b.name)
		if err := os.RemoveAll(filepath.Join(b.cfg.Data, f.randomGroup(), "log.db")); err != nil {
			f.t.Fatal(err)
		}
		if b.tryStart() == nil {
			f.t.Fatalf("%s started without a log", b.name)
		}
	}
	f.rebuild(b)
}

// corruptDisk truncates a raft file of a machine or overwrites part of it. The node may keep running only if the damage
// is harmless, which the invariants check.
func (f *fault) corruptDisk(b *simMachine) {
	b.kill()
	<-b.done
	files, _ := filepath.Glob(filepath.Join(b.cfg.Data, f.randomGroup(), "*.db")) // the pattern is valid
	path := files[f.rng.IntN(len(files))]
	data, err := os.ReadFile(path)
	if err != nil {
		f.t.Fatal(err)
	}

	used := len(data)
	for used > 1 && data[used-1] == 0 { // the files are preallocated
		used--
	}
	at := f.rng.IntN(used)

	if f.rng.IntN(2) == 0 {
		f.logf("%s of %s is truncated to %d bytes", path, b.name, at)
		data = data[:at]
	} else {
		at -= at % 4096
		f.logf("%s of %s is overwritten at %d", path, b.name, at)
		for i := at; i < min(at+4096, len(data)); i++ {
			data[i] = byte(f.rng.Uint32())
		}
	}

	if err := os.WriteFile(path, data, 0o600); err != nil {
		f.t.Fatal(err)
	}
	if err := b.tryStart(); err != nil {
		f.logf("%s refuses to start: %v", b.name, err)
		f.rebuild(b)
		return
	}

	time.Sleep(5 * time.Second)
	if b.hasExited() { // a damaged end of the log looks like a rollback
		b.wantRebuildExit(0)
		f.rebuild(b)
	}
}

// rebuild starts a stopped machine with an empty disk. Later faults can hit while it replaces its old identity.
func (f *fault) rebuild(b *simMachine) {
	f.logf("%s starts with an empty disk", b.name)
	b.rebuild()
	f.replacing = true
}

func (f *fault) randomGroup() string { return []string{"control", "cache"}[f.rng.IntN(2)] }

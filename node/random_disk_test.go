package node

import (
	"os"
	"path/filepath"
	"slices"
	"time"
)

// waitUntilHealthy repairs all faults, and waits until all machines vote and see each other.
func (s *faultSchedule) waitUntilHealthy() {
	s.healAll()
	s.eventually(time.Minute, "all machines vote and see each other", func() bool {
		return s.allVote() && !slices.ContainsFunc(s.all, func(b *simMachine) bool {
			alive := b.running().aliveMembers()
			return slices.ContainsFunc(s.all, func(o *simMachine) bool { return !alive[o.id].Alive })
		})
	})
}

// rollBackDisk restarts a machine from an image of its disk, and rebuilds it once it has detected that. Sometimes
// another machine lags, so that the lost entries were needed for the quorum.
func (s *faultSchedule) rollBackDisk(b *simMachine) {
	s.logf("the disk of %s is copied", b.name)
	image := b.imageDisk()
	if s.rng.IntN(4) == 0 {
		b.kill()
		s.restart(b)
		s.waitUntilHealthy()
	}
	if lagging := s.all[s.rng.IntN(len(s.all))]; lagging != b {
		s.logf("%s is isolated", lagging.name)
		s.net.Isolate(lagging.name)
	}
	s.sleep(0, 3*time.Second)
	s.acknowledgeWrite(b)
	s.logf("the disk of %s is rolled back", b.name)
	b.kill()
	b.restoreDisk(image)
	s.net.Heal()
	b.start()
	b.wantRebuildExit(10 * time.Second)
	s.rebuild(b)
}

// loseDisk deletes one raft log of a machine, or its whole data directory.
func (s *faultSchedule) loseDisk(b *simMachine) {
	b.kill()
	<-b.done
	if s.rng.IntN(2) == 0 {
		s.logf("%s loses a log", b.name)
		if err := os.RemoveAll(filepath.Join(b.cfg.Data, s.randomGroup(), "log.db")); err != nil {
			s.t.Fatal(err)
		}
		if b.tryStart() == nil {
			s.t.Fatalf("%s started without a log", b.name)
		}
	}
	s.rebuild(b)
}

// corruptDisk truncates a raft file of a machine or overwrites part of it. The node may keep running only if the damage
// is harmless, which the invariants check.
func (s *faultSchedule) corruptDisk(b *simMachine) {
	b.kill()
	<-b.done
	files, _ := filepath.Glob(filepath.Join(b.cfg.Data, s.randomGroup(), "*.db")) // the pattern is valid
	path := files[s.rng.IntN(len(files))]
	data, err := os.ReadFile(path)
	if err != nil {
		s.t.Fatal(err)
	}
	used := len(data)
	for used > 1 && data[used-1] == 0 { // the files are preallocated
		used--
	}
	at := s.rng.IntN(used)
	if s.rng.IntN(2) == 0 {
		s.logf("%s of %s is truncated to %d bytes", path, b.name, at)
		data = data[:at]
	} else {
		at -= at % 4096
		s.logf("%s of %s is overwritten at %d", path, b.name, at)
		for i := at; i < min(at+4096, len(data)); i++ {
			data[i] = byte(s.rng.Uint32())
		}
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		s.t.Fatal(err)
	}
	if err := b.tryStart(); err != nil {
		s.logf("%s refuses to start: %v", b.name, err)
		s.rebuild(b)
		return
	}
	time.Sleep(5 * time.Second)
	if b.hasExited() { // a damaged end of the log looks like a rollback
		b.wantRebuildExit(0)
		s.rebuild(b)
	}
}

// stallDisk blocks the raft writes of a machine for a random time.
func (s *faultSchedule) stallDisk(b *simMachine) {
	s.logf("the disk of %s stalls", b.name)
	b.stallDisk()
	s.sleep(time.Second, 10*time.Second)
	s.logf("the disk of %s resumes", b.name)
	b.resumeDisk()
}

// rebuild starts a stopped machine with an empty disk and waits until it has replaced its old identity.
func (s *faultSchedule) rebuild(b *simMachine) {
	s.logf("%s starts with an empty disk", b.name)
	b.rebuild()
	s.waitUntilHealthy()
}

func (s *faultSchedule) randomGroup() string { return []string{"control", "cache"}[s.rng.IntN(2)] }

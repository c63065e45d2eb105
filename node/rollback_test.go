package node

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/node/backup"
)

// reportsRebuildOf reports whether m has the health problem that the named node must be rebuilt.
func (m *simMachine) reportsRebuildOf(name string) bool {
	return slices.ContainsFunc(m.running().clusterHealth.Current().Problems, func(p api.Problem) bool {
		return p.Kind == "rebuild-required" && p.Node == name
	})
}

func TestNodeWithoutRaftStoreRefusesToStart(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, _ *errorLog) {
		b := all[0]
		b.stop()
		for _, group := range []string{"control", "cache"} {
			dir := filepath.Join(b.cfg.Data, group)
			for _, path := range []string{filepath.Join(dir, "log.db"), filepath.Join(dir, "term.db"), dir} {
				if err := os.Rename(path, path+".away"); err != nil {
					w.t.Fatal(err)
				}
				b.wantRefusal(dir)
				if _, err := backup.Inspect(b.cfg.Data); err == nil {
					w.t.Errorf("Inspect succeeded without %s", path)
				}
				b.wantRefusal(dir) // neither attempt has created the store
				if err := os.Rename(path+".away", path); err != nil {
					w.t.Fatal(err)
				}
			}
		}

		b.start()
		w.acknowledgeWrite(b)
	})
}

// n1 and n3 commit writes while n2 is down, and n3 then loses them. n1 is the only witness. It cannot reach n2, so n2
// stays behind, and n2 and n3 could elect a leader without the writes.
func TestRolledBackVoterExitsBeforeItVotes(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, errs *errorLog) {
		n1, n2, n3 := all[0], all[1], all[2]
		image := n3.imageDisk()
		n2.stop()
		w.acknowledgeWrite(n3)
		for range 20 {
			w.mustInc(n1, "n")
		}

		time.Sleep(time.Second)
		n3.kill()
		n3.restoreDisk(image)
		w.net.Cut(n1.name, n2.name)
		n2.start()
		time.Sleep(5 * time.Second)
		n3.start()

		n3.wantRebuildExit(5 * time.Second)
		errs.want(w.t, "node must be rebuilt", "peer must be rebuilt")
		w.net.Heal()
		w.acknowledgeWrite(n2)
		if got := w.count(n2, "n"); got != 20 {
			w.t.Errorf("the counter holds %d, want 20", got)
		}
		w.eventually(5*time.Second, "n1 reports the problem", func() bool { return n1.reportsRebuildOf("n3") })
		n3.wantRefusal("rolled back")
		if left := n3.imageDisk(); slices.ContainsFunc(slices.Collect(maps.Keys(image)), func(name string) bool { return left[name] == nil }) {
			w.t.Error("files were deleted from the data directory")
		}

		n3.rebuild()
		w.wantLord(time.Minute, n3)
		w.wantCluster(n3, all...)
		w.eventually(10*time.Second, "the problem clears", func() bool { return !n1.reportsRebuildOf("n3") })
		if got := w.count(n3, "n"); got != 20 {
			w.t.Errorf("the counter holds %d after the rebuild, want 20", got)
		}
	})
}

// The rollback cannot be detected while n1 is down. n1 crashes, so it knows only what it saved periodically.
func TestRollbackIsReportedWhenWitnessReturns(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, errs *errorLog) {
		n1, n2, n3 := all[0], all[1], all[2]
		n2.stop() // before the image, so that n2 is not a witness
		image := n3.imageDisk()
		w.acknowledgeWrite(n3)
		time.Sleep(11 * time.Second)
		witness := n1.imageDisk()
		inParallel([]*simMachine{n1, n3}, (*simMachine).stop)
		n1.restoreDisk(witness)
		n3.restoreDisk(image)
		for _, b := range all {
			b.cfg.Legions = nil // epochs are not guaranteed here
		}

		n2.start()
		n3.start()
		w.acknowledgeWrite(n3)
		for range 50 { // the new log is longer than the lost one
			w.mustInc(n2, "n")
		}

		n1.start()
		n3.wantRebuildExit(5 * time.Second)
		errs.want(w.t, "node must be rebuilt", "peer must be rebuilt")
		w.eventually(5*time.Second, "n2 reports the problem", func() bool { return n2.reportsRebuildOf("n3") })
	})
}

// An image from before the previous start is refused for good. Only a forced recovery accepts it.
func TestStaleDataDirIsMarkedUntilForcedRecovery(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 1
		errs := w.recordErrors()
		all := w.startReady(3, withDisk)
		b := all[0]
		image := b.imageDisk()
		b.stop()
		b.start()
		w.acknowledgeWrite(b)
		b.stop()
		b.restoreDisk(image)
		b.start()

		b.wantRebuildExit(5 * time.Second)
		errs.want(w.t, "must be rebuilt")
		w.stopAll()
		b.wantRefusal("") // the start count and the acknowledged entries both show the rollback
		if _, err := backup.Recover(b.cfg.Data, today); err == nil || !strings.Contains(err.Error(), "--force") {
			w.t.Fatalf("Recover = %v, want an error that names --force", err)
		}
		if info, err := backup.ForceRecover(b.cfg.Data, today); err != nil || info.RebuildRequired != "" {
			w.t.Fatalf("ForceRecover = %+v, %v", info, err)
		}
		b.start()
		w.wantLord(30*time.Second, b)
	})
}

func TestStaleStartCountMarksDataDir(t *testing.T) {
	n := &Node{cfg: &config.Config{Data: t.TempDir()}}
	if err := n.markIfStale(os.ErrClosed); err != os.ErrClosed || cachefsm.CheckRebuildMarker(n.cfg.Data) != nil {
		t.Fatalf("markIfStale = %v, want the unrelated error and no marker", err)
	}
	returned := n.markIfStale(&cluster.StaleDataDirError{Starts: 1, Peer: "n2", PeerStarts: 2})
	if marked := cachefsm.CheckRebuildMarker(n.cfg.Data); marked == nil || marked.Error() != returned.Error() {
		t.Errorf("the next start reports %v, want %v", marked, returned)
	}
}

// Ordinary events shorten or replace a log, or leave old records with the peers. None of them is a rollback.
func TestOrdinaryRestartsAreNotRollbacks(t *testing.T) {
	withDiskCluster(t, func(w *simCluster, all []*simMachine, _ *errorLog) {
		rejoin := func(b *simMachine) {
			w.t.Helper()
			b.start()
			w.acknowledgeWrite(b)
			time.Sleep(3 * time.Second)

			for _, b := range all {
				if b.hasExited() {
					w.t.Fatalf("%s exited: %v", b.name, b.err)
				}
			}
		}

		// A leader appends entries that are never committed, and a new leader replaces them.
		b := w.leader("cache")
		w.net.Isolate(b.name)
		_, _ = b.inc("uncommitted")
		b.kill()
		w.acknowledgeWrite(w.live()[0])
		w.net.Heal()
		rejoin(b)

		// A node is killed directly after it has acknowledged an entry.
		w.mustInc(b, "n")
		b.kill()
		rejoin(b)

		// A node is forgotten and returns with its data.
		b.stop()
		other := w.live()[0]
		w.eventually(time.Minute, b.name+" is forgotten", func() bool {
			n := other.running()
			return errors.Join(n.control.Forget(w.t.Context(), b.id), n.cache.Forget(w.t.Context(), b.id)) == nil
		})
		rejoin(b)
	})
}

package node

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/node/backup"
)

// A surviving node is recovered while an unreachable lord still holds a lease, in an epoch that the survivor has never
// seen (R28). The survivor becomes lord only after that lease has expired, with a higher epoch. Machines with empty
// disks can join it, but the old lord cannot.
func TestRecoverWaitsForLeaseOfOldLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 1
		all := w.startReady(3, withDisk)
		for range 7 {
			w.mustInc(all[0], "n")
		}

		all[0].kill() // its log misses the grants that follow
		<-all[0].done
		time.Sleep(30 * time.Second)

		for range 2 {
			current := w.currentLord()
			if err := current.blue().StepDownTemporarily(w.t.Context()); err != nil {
				w.t.Fatal(err)
			}
			w.eventually(20*time.Second, "another node is lord", func() bool { now := w.currentLord(); return now != nil && now != current })
		}

		w.wantLord(20*time.Second, all[2])
		epoch := all[2].epoch()
		w.net.Isolate(all[2].name)
		w.net.Kill(all[2].name)
		all[1].kill()
		before, err := backup.Inspect(all[0].cfg.Data)
		if err != nil {
			w.t.Fatal(err)
		}

		now, err := backup.Recover(all[0].cfg.Data, today)
		if err != nil || now.Cluster == before.Cluster || now.ID != all[0].id || now.Cache.Index != before.Cache.Index {
			w.t.Fatalf("recovered %+v, %v; was %+v", now, err, before)
		}

		start := time.Now()
		if !all[2].isLord() {
			w.t.Fatal("the old lord has already stepped down; the test proves nothing")
		}

		all[0].start()
		w.wantLord(20*time.Second, all[0]) // watchLords checks that there are never two
		if took, lower := time.Since(start), lord.Defaults().ExpiryWait(); took < lower {
			w.t.Errorf("the survivor became lord after %v, want %v at least", took, lower)
		}
		if now := all[0].epoch(); now <= epoch || now >= 1<<53 {
			w.t.Errorf("epoch %d after %d, want a higher one below 2^53", now, epoch)
		}

		w.net.Heal()
		w.wantNoLord(10*time.Second, all[2])
		w.wantNoWrite(all[2])
		all[2].kill()

		for _, b := range all[1:] {
			<-b.done
			withDisk(b)
			b.start()
		}

		w.wantLord(30*time.Second, all[2])
		w.wantCluster(all[2], all...)
		if got := w.count(all[1], "n"); got != 7 {
			w.t.Errorf("the counter holds %d, want 7", got)
		}
	})
}

// A power failure during recovery leaves two inconsistent raft groups, so the node must refuse to start.
func TestInterruptedRecoveryBlocksStart(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		b := w.startReady(1, withDisk)[0]
		b.stop()
		<-b.done
		if err := markInterrupted(b.cfg.Data, "cohort recover --yes"); err != nil {
			w.t.Fatal(err)
		}

		n := &Node{cfg: b.cfg}
		if _, err := n.openIdentity(); err == nil || !strings.Contains(err.Error(), "cohort recover --yes") {
			w.t.Errorf("openIdentity = %v, want an error that names the command", err)
		}
		if _, err := backup.Recover(b.cfg.Data, today); err != nil {
			w.t.Fatal(err)
		}
		b.start()
		w.wantLord(30*time.Second, b)
	})
}

func TestEachRestoreCreatesNewClusterAndEra(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 1
		all := w.startReady(3, withDisk)
		for range 7 {
			w.mustInc(all[0], "n")
		}

		archive, epoch := w.backupOf(all[1]), all[2].epoch()
		if _, err := backup.Restore(bytes.NewReader(archive), filepath.Join(w.t.TempDir(), "data"), time.Unix(0, 0)); err == nil {
			w.t.Error("restored on a machine whose clock is behind the backup")
		}

		clusters := map[string]bool{all[0].running().control.ClusterID(): true}
		for _, at := range []time.Time{today, today.Add(time.Second)} {
			inParallel(all, (*simMachine).stop)
			for _, b := range all {
				<-b.done
				withDisk(b)
			}

			now, err := backup.Restore(bytes.NewReader(archive), all[0].cfg.Data, at)
			if err != nil || clusters[now.Cluster] || now.Backup.Node != "n2" {
				w.t.Fatalf("restored %+v, %v", now, err)
			}

			clusters[now.Cluster] = true
			if _, err := backup.Restore(bytes.NewReader(archive), all[0].cfg.Data, at); err == nil {
				w.t.Error("Restore succeeded in a non-empty directory")
			}
			if err := markInterrupted(all[0].cfg.Data, "cohort restore"); err != nil {
				w.t.Fatal(err)
			}
			if _, err := backup.Restore(bytes.NewReader(archive), all[0].cfg.Data, at); err != nil {
				w.t.Errorf("Restore after an interrupted restore: %v", err)
			}

			for _, b := range all {
				b.start()
			}
			w.wantLord(30*time.Second, all[2])
			w.wantCluster(all[2], all...)
			if got := w.count(all[1], "n"); got != 7 {
				w.t.Errorf("the counter holds %d, want 7", got)
			}

			previous := epoch
			if epoch = all[2].epoch(); epoch <= previous+1000 || epoch >= 1<<53 { // the log's own growth is less
				w.t.Errorf("epoch %d after %d, want a much higher one below 2^53", epoch, previous)
			}
			w.mustInc(all[1], "n")
		}
	})
}

func TestBackupWithoutQuorumRequiresStale(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[0].kill()
		all[1].kill()
		_, _, err := backup.Create(w.t.Context(), all[2].running().backupSource(), false)
		var e *api.Error
		if !errors.As(err, &e) || e.Kind != api.NoQuorum {
			w.t.Errorf("Backup = %v, want NoQuorum", err)
		}
		if size, r, err := backup.Create(w.t.Context(), all[2].running().backupSource(), true); err != nil || size == 0 {
			w.t.Errorf("stale backup: %d bytes, %v", size, err)
		} else {
			r.Close()
		}
	})
}

func TestStaleBackupHasWhatRecoveryWouldFind(t *testing.T) {
	for name, tt := range map[string]struct {
		snapshotEvery int
		restart       bool
	}{
		"restart without a snapshot": {0, true},
		"restart after a snapshot":   {16, true},
		"no restart":                 {0, false}, // the survivor has not learned that the last write was committed
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.snapshotEvery = tt.snapshotEvery
				all := w.startReady(3, withDisk)
				w.makeLeader("cache", all[1])
				survivor := all[0]
				cluster := survivor.running().control.ClusterID()
				for range 20 {
					w.mustInc(all[1], "n")
				}

				time.Sleep(11 * time.Second) // for the snapshot
				all[2].kill()                // so that the survivor must store each further write
				for range 3 {
					w.mustInc(all[1], "n")
				}

				all[1].kill()
				if tt.restart {
					survivor.kill()
					survivor.start()
				}

				_, archive, err := backup.Create(w.t.Context(), survivor.running().backupSource(), true)
				w.wantNoError(err)
				defer archive.Close()

				survivor.stop()
				withDisk(survivor)
				restored, err := backup.Restore(archive, survivor.cfg.Data, today)
				w.wantNoError(err)
				if restored.Backup.Cluster != cluster {
					t.Errorf("the backup names the cluster %q, want %q", restored.Backup.Cluster, cluster)
				}

				survivor.start()
				w.eventually(10*time.Second, "the restored node leads", func() bool { return w.leader("cache") == survivor })
				if got := w.count(survivor, "n"); got != 23 {
					t.Errorf("the counter holds %d, want 23", got)
				}
			})
		})
	}
}

// Any corruption or truncation of the state is detected, and a failed restore leaves no files behind.
func TestCorruptBackupIsRejected(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		all := w.startReady(1, withDisk)
		w.mustInc(all[0], "n")
		good := w.backupOf(all[0])
		about, err := backup.Verify(bytes.NewReader(good))
		if err != nil {
			w.t.Fatal(err)
		}

		const block = 512 // tar block size; each file has a header block
		control := 3 * block
		for at := control; at < control+int(about.Control.Bytes); at++ {
			bad := bytes.Clone(good)
			bad[at] ^= 0x20
			if _, err := backup.Verify(bytes.NewReader(bad)); err == nil {
				w.t.Errorf("corruption of byte %d was not detected", at)
			}
		}

		for at := 0; at < len(good)-4*block; at += 97 {
			if _, err := backup.Verify(bytes.NewReader(good[:at])); err == nil {
				w.t.Errorf("backup truncated to %d of %d bytes was accepted", at, len(good))
			}
		}

		dir := w.t.TempDir()
		bad := bytes.Clone(good)
		bad[control]++
		if _, err := backup.Restore(bytes.NewReader(bad), dir, today); err == nil {
			w.t.Error("a damaged backup was restored")
		}
		if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
			w.t.Errorf("failed restore left %v, %v", left, err)
		}
	})
}

// markInterrupted leaves the marker file that command leaves in a data directory when it is interrupted.
func markInterrupted(dir, command string) error {
	return os.WriteFile(filepath.Join(dir, "halfway"), []byte(command), 0o600)
}

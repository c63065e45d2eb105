package node

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/backup"
)

// today is any day; a bubble's own clock begins before all eras.
var today = time.Date(2026, 11, 23, 3, 0, 0, 0, time.UTC)

// A survivor is recovered while the lord that it cannot reach still rules, in an epoch that it has never heard of (R28):
// it rules only when that lease is over, in a greater epoch.
// Machines with empty disks join it, the old lord never again.
func TestRecoverWaitsForLeaseOfOldLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 1
		all := w.startReady(3, withDisk)
		for range 7 {
			w.mustInc(all[0], "n")
		}
		all[0].kill() // before the last grants: its log knows nothing of them
		<-all[0].done
		time.Sleep(30 * time.Second)
		for range 2 {
			current := w.currentLord()
			if err := current.blue().StepDown(w.t.Context()); err != nil {
				w.t.Fatal(err)
			}
			w.eventually(20*time.Second, "another rules", func() bool { now := w.currentLord(); return now != nil && now != current })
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
			w.t.Fatal("the old lord rules no more: there is nothing to see")
		}
		all[0].start()
		w.wantLord(20*time.Second, all[0]) // and never two: the world watches
		if took, lower := time.Since(start), lord.Defaults().Wait(); took < lower {
			w.t.Errorf("it ruled after %v, want %v at least", took, lower)
		}
		if now := all[0].epoch(); now <= epoch {
			w.t.Errorf("epoch %d after %d", now, epoch)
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

// currentLord is the node that says that it rules, nil if none does.
func (w *simCluster) currentLord() *simMachine {
	for _, b := range w.all() {
		if b.isLord() {
			return b
		}
	}
	return nil
}

// backupOf is what a node gives.
func (w *simCluster) backupOf(b *simMachine) []byte {
	w.t.Helper()
	size, r, err := adminAPI{b.running()}.Backup(w.t.Context(), false)
	if err != nil {
		w.t.Fatal(err)
	}
	defer r.Close()
	all, err := io.ReadAll(r)
	if err != nil || int64(len(all)) != size {
		w.t.Fatalf("%d bytes of %d, %v", len(all), size, err)
	}
	return all
}

// A power loss in the midst of either leaves two groups that do not belong together.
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
			w.t.Errorf("the node starts with %v, want that it names the command", err)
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
		for _, at := range []time.Time{today, today.Add(time.Minute)} {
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
				w.t.Error("restored over what is there")
			}
			if err := markInterrupted(all[0].cfg.Data, "cohort restore"); err != nil {
				w.t.Fatal(err)
			}
			if _, err := backup.Restore(bytes.NewReader(archive), all[0].cfg.Data, at); err != nil {
				w.t.Errorf("restored where it was interrupted: %v", err)
			}
			for _, b := range all {
				b.start()
			}
			w.wantLord(30*time.Second, all[2])
			w.wantCluster(all[2], all...)
			if got := w.count(all[1], "n"); got != 7 {
				w.t.Errorf("the counter holds %d, want 7", got)
			}
			if now := all[2].epoch(); lord.EraOf(now) == 0 || now <= epoch {
				w.t.Errorf("epoch %d of era %d after %d", now, lord.EraOf(now), epoch)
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
		_, _, err := adminAPI{all[2].running()}.Backup(w.t.Context(), false)
		var e *api.Error
		if !errors.As(err, &e) || e.Kind != api.NoQuorum {
			w.t.Errorf("Backup = %v, want that there is no quorum", err)
		}
		if size, r, err := (adminAPI{all[2].running()}).Backup(w.t.Context(), true); err != nil || size == 0 {
			w.t.Errorf("a stale one: %d bytes, %v", size, err)
		} else {
			r.Close()
		}
	})
}

// Whatever was changed or cut off in the state is noticed, and leaves nothing behind.
func TestCorruptBackupIsRejected(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		all := w.startReady(1, withDisk)
		w.mustInc(all[0], "n")
		good := w.backupOf(all[0])
		about, err := backup.Read(bytes.NewReader(good), nil)
		if err != nil {
			w.t.Fatal(err)
		}
		const block = 512 // of tar: a header and contents for each file
		control := 3 * block
		for at := control; at < control+int(about.Control.Bytes); at++ {
			bad := bytes.Clone(good)
			bad[at] ^= 0x20
			if _, err := backup.Read(bytes.NewReader(bad), nil); err == nil {
				w.t.Errorf("byte %d was changed, and nobody noticed", at)
			}
		}
		for at := 0; at < len(good)-4*block; at += 97 {
			if _, err := backup.Read(bytes.NewReader(good[:at]), nil); err == nil {
				w.t.Errorf("%d bytes of %d are a whole backup", at, len(good))
			}
		}
		dir := w.t.TempDir()
		bad := bytes.Clone(good)
		bad[control]++
		if _, err := backup.Restore(bytes.NewReader(bad), dir, today); err == nil {
			w.t.Error("a damaged backup was restored")
		}
		if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
			w.t.Errorf("it left %v, %v", left, err)
		}
	})
}

// markInterrupted leaves the marker file that command leaves in a data directory when it is interrupted.
func markInterrupted(dir, command string) error {
	return os.WriteFile(filepath.Join(dir, "halfway"), []byte(command), 0o600)
}

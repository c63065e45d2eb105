package store

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

var errFull = errors.New("no space left on device")

// fullDisk is a store whose log writes or vote writes can be made to fail.
type fullDisk struct {
	raft.LogStore
	raft.StableStore
	log, stable atomic.Bool
}

func (d *fullDisk) StoreLogs(ls []*raft.Log) error {
	if d.log.Load() {
		return errFull
	}
	return d.LogStore.StoreLogs(ls)
}

func (d *fullDisk) Set(key, val []byte) error {
	if d.stable.Load() {
		return errFull
	}
	return d.StableStore.Set(key, val)
}

func oneVoter(name string) raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: raft.ServerAddress("n1 " + name)}}}
}

// After one failed write, all writes fail even if space is freed, because the disk's contents are unknown.
func TestStorageFailureIsPermanent(t *testing.T) {
	entry := []*raft.Log{{Index: 1, Data: []byte("x")}}
	for name, write := range map[string]func(*Store) error{
		"log":  func(d *Store) error { return d.StoreLogs(entry) },
		"cut":  func(d *Store) error { return d.DeleteRange(1, 1) },
		"vote": func(d *Store) error { return d.Set([]byte("vote"), []byte("n1")) },
	} {
		d, err := openQuietly("")
		if err != nil {
			t.Fatal(err)
		}

		full := &fullDisk{LogStore: d.LogStore, StableStore: d.StableStore}
		d.LogStore, d.StableStore = full, full
		if err := write(d); err != nil {
			t.Errorf("%s: write to a good disk = %v", name, err)
		}

		d.RaftStarted()
		full.log.Store(true)
		if err := d.StoreLogs(entry); !errors.Is(err, errFull) || d.Err() == nil {
			t.Errorf("%s: write to a full disk = %v, Err = %v", name, err, d.Err())
		}

		full.log.Store(false)
		if err := write(d); !errors.Is(err, errFull) {
			t.Errorf("%s: write after a failed one = %v, want the first error", name, err)
		}

		stored := make(chan bool, 1)
		go func() {
			defer close(stored)
			stored <- d.SetUint64([]byte("term"), 9) == nil
		}()
		if <-stored {
			t.Errorf("%s: a term was stored after a failed write", name)
		}
	}
}

// A node that crashes while receiving a snapshot restarts with its previous snapshot.
func TestPartialSnapshotKeepsPreviousSnapshot(t *testing.T) {
	files, err := raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard)
	if err != nil {
		t.Fatal(err)
	}

	_, trans := raft.NewInmemTransport("n1")
	for name, store := range map[string]raft.SnapshotStore{"in files": files, "in memory": NewMemorySnapshots()} {
		write := func(index uint64, text string) raft.SnapshotSink {
			sink, err := store.Create(raft.SnapshotVersionMax, index, 1, oneVoter("n1"), 1, trans)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(sink, text); err != nil {
				t.Fatal(err)
			}
			return sink
		}

		if err := write(5, "whole").Close(); err != nil {
			t.Fatal(err)
		}
		half := write(9, "ha")

		for range 2 {
			if all, err := store.List(); err != nil || len(all) != 1 || all[0].Index != 5 {
				t.Fatalf("%s: %v, %v; want only the snapshot at index 5", name, all, err)
			} else if _, from, err := store.Open(all[0].ID); err != nil {
				t.Fatalf("%s: %v", name, err)
			} else if got, err := io.ReadAll(from); err != nil || string(got) != "whole" {
				t.Errorf("%s: %q, %v", name, got, err)
			}
			if err := half.Cancel(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Partial files left by a full disk or a power loss are removed and do not prevent startup.
func TestOpenRemovesPartialFiles(t *testing.T) {
	dir := t.TempDir()
	part := filepath.Join(dir, "snapshots", "2-9-1.tmp")
	if err := os.MkdirAll(part, 0o700); err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"term.db.new", "log.db.new"} {
		if err := os.WriteFile(filepath.Join(dir, name), make([]byte, 4096), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	d, err := openQuietly(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if _, err := os.Stat(part); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("partial snapshot was not removed: %v", err)
	}
}

// A node that crashes while installing a snapshot may still have its old log, with uncommitted entries of a deposed
// leader.
func TestOpenDiscardsLogOlderThanSnapshot(t *testing.T) {
	dir := t.TempDir()
	d, err := openQuietly(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}, {Index: 2, Term: 1, Type: raft.LogNoop}}); err != nil {
		t.Fatal(err)
	}

	for _, index := range []uint64{2, 9} {
		_, trans := raft.NewInmemTransport("n1")
		sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, index, 1, oneVoter("n1"), 1, trans)
		if err := errors.Join(err, sink.Close(), d.Close()); err != nil {
			t.Fatal(err)
		}
		if d, err = openQuietly(dir); err != nil {
			t.Fatal(err)
		}
		if last, err := d.LastIndex(); err != nil || (last == 0) != (index == 9) {
			t.Errorf("last index = %d with a snapshot at %d, %v", last, index, err)
		}
	}
	d.Close()
}

// A snapshot that does not fit on the disk must free its space at once, or the log could not be written either.
func TestCanceledSnapshotFreesSpaceOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	d, err := openQuietly(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	_, trans := raft.NewInmemTransport("n1")
	sink, err := d.GuardedSnapshots(time.Minute, func() {}).Create(raft.SnapshotVersionMax, 1, 1, oneVoter("n1"), 1, trans)
	if err != nil {
		t.Fatal(err)
	}

	// Make further writes fail, as on a full disk.
	state, err := filepath.EvalSymlinks(filepath.Join(dir, "snapshots", sink.ID()+".tmp", "state.bin"))
	if err != nil {
		t.Fatal(err)
	}

	redirectToDevFull(t, state)
	if _, err := sink.Write(make([]byte, 1<<20)); err == nil {
		t.Fatal("Write succeeded on a full disk")
	}
	sink.Cancel() // it may report the write error
	if left, err := os.ReadDir(filepath.Join(dir, "snapshots")); len(left) > 0 || err != nil {
		t.Errorf("files left after Cancel: %v, %v", left, err)
	}
}

// redirectToDevFull points this process's file descriptor for path at /dev/full.
func redirectToDevFull(t *testing.T, path string) {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range all {
		if to, _ := os.Readlink("/proc/self/fd/" + f.Name()); to == path {
			full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer full.Close()

			fd, _ := strconv.Atoi(f.Name())
			if err := unix.Dup3(int(full.Fd()), fd, unix.O_CLOEXEC); err != nil {
				t.Fatal(err)
			}
			return
		}
	}
	t.Fatalf("no open file descriptor for %s", path)
}

// A failed vote write must not leave the new term with the old vote, which would then count again.
func TestFailedVoteWriteKeepsOldVoteTerm(t *testing.T) {
	d, err := openQuietly("")
	if err != nil {
		t.Fatal(err)
	}

	disk := &fullDisk{LogStore: d.LogStore, StableStore: d.StableStore}
	d.LogStore, d.StableStore = disk, disk
	vote := func(term uint64, candidate string) error {
		if err := d.SetUint64(keyVoteTerm, term); err != nil {
			return err
		}
		return d.Set(keyVote, []byte(candidate))
	}

	if err := vote(5, "n2"); err != nil {
		t.Fatal(err)
	}
	disk.stable.Store(true)
	if err := vote(9, "n3"); err == nil {
		t.Fatal("storing a vote on a full disk succeeded")
	}
	if term, err := disk.GetUint64(keyVoteTerm); err != nil || term != 5 {
		t.Errorf("the vote for n2 counts in term %d, %v, want 5", term, err)
	}
}

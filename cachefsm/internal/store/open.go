package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// Open opens or creates the stores. It returns a *damage.Error, and removes nothing, if a file is damaged. Unless
// o.Lazy is set, it likewise returns an *op.LevelError if the log or the latest snapshot has a higher format level, and
// op.ErrMalformedEntry for an entry that this binary cannot parse.
func Open(o Options) (*Store, error) {
	if o.BeforeWrite == nil {
		o.BeforeWrite = func() error { return nil }
	}

	store := &Store{o: o, failed: make(chan struct{}), opened: time.Now(), probeNow: make(chan chan struct{})}
	store.FirstNeededIndex = func() uint64 { return math.MaxUint64 }
	store.CommitNeedsFollower = func() bool { return false }
	if o.Dir == "" {
		memory := raft.NewInmemStore()
		store.Backends = Backends{memory, memory, NewMemorySnapshots()}
	} else if err := store.openFiles(o.Dir); err != nil {
		return nil, errors.Join(err, store.Close())
	}

	if o.Wrap != nil {
		o.Wrap(&store.Backends)
	}

	all, err := store.Snapshots.List()
	if len(all) > 0 {
		store.latestSnapshot.Store(all[0])
	}
	if err == nil && o.Dir != "" {
		err = store.repairAfterCrash()
	}
	if err == nil && o.Dir == "" {
		err = store.readSizes()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("repair raft state in %s after a crash: %w", o.Dir, err), store.Close())
	}
	return store, nil
}

func (st *Store) openFiles(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	snapshot, err := checkSnapshots(filepath.Join(dir, "snapshots"), !st.o.Lazy)
	if err != nil {
		return err
	}

	st.StableStore, err = st.openBolt(filepath.Join(dir, "term.db"))
	if err != nil {
		return err
	}

	logs, err := st.openBolt(filepath.Join(dir, "log.db"))
	if err == nil {
		err = logs.checkEntries(snapshot, st.o.Lazy)
	}
	if err != nil {
		return err
	}

	st.LogStore = logs
	if err := st.removePartialSnapshots(""); err != nil {
		return err
	}

	st.Snapshots, err = OpenSnapshots(dir, st.o.RaftLog, st.Fail)
	if err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}

// CheckFormat returns the error of Open if that wraps an *op.LevelError or op.ErrMalformedEntry, and otherwise nil. Unlike
// Open, it writes nothing.
func CheckFormat(dir string) error {
	err := checkReadOnly(dir)
	_, higherLevel := errors.AsType[*op.LevelError](err)
	if higherLevel || errors.Is(err, op.ErrMalformedEntry) {
		return err
	}
	return nil
}

// checkReadOnly verifies the latest snapshot and the log in dir.
func checkReadOnly(dir string) error {
	snapshot, err := checkSnapshots(filepath.Join(dir, "snapshots"), true)
	if err != nil {
		return err
	}

	path := filepath.Join(dir, "log.db")
	if err := checkBolt(path, new(entrySizes)); err != nil {
		return err
	}

	readOnly := &bbolt.Options{ReadOnly: true, Timeout: time.Millisecond} // fails at once if a node has the file open
	b, err := raftboltdb.New(raftboltdb.Options{BoltOptions: readOnly, Path: path})
	if err != nil {
		return err
	}

	logs := &checkedStore{store: b, path: path, fail: func(_ string, err error) error { return err }}
	defer logs.Close()
	return logs.checkEntries(snapshot, false)
}

// removePartialSnapshots removes the unfinished snapshot id, or all unfinished snapshots if id is "". raft ignores them
// but never deletes them.
func (st *Store) removePartialSnapshots(id string) error {
	dir := filepath.Join(st.o.Dir, "snapshots")
	all, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, part := range all {
		if of, unfinished := strings.CutSuffix(part.Name(), ".tmp"); unfinished && (id == "" || id == of) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, part.Name())))
		}
	}
	return err
}

// repairAfterCrash completes two multi-step operations that raft does not resume after a crash: installing a snapshot
// and bootstrapping.
func (st *Store) repairAfterCrash() error {
	last, err := st.LastIndex()
	if err != nil {
		return err
	}

	if last > 0 { // the node may have crashed after installing a snapshot, before discarding the old log
		if !st.IsMonotonic() {
			return nil
		}
		first, err := st.FirstIndex()
		if err != nil {
			return err
		}
		return st.deleteEntries(first, last)
	}

	// If a bootstrap crashed between storing term 1 and the first entry, reset the term so that it can be retried. No
	// votes are cast in term 1.
	term, err := st.GetUint64(keyTerm)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return nil
	}
	if err != nil || term != 1 {
		return err
	}
	if _, err := st.Get(keyVote); err == nil || st.LatestSnapshot() != nil {
		return nil
	}
	return st.StableStore.SetUint64(keyTerm, 0)
}

// The keys that hashicorp/raft uses in the stable store.
var (
	keyTerm     = []byte("CurrentTerm")
	keyVote     = []byte("LastVoteCand")
	keyVoteTerm = []byte("LastVoteTerm")
)

// openBolt verifies and opens the bolt file at path, or creates it.
func (st *Store) openBolt(path string) (*checkedStore, error) {
	err := checkBolt(path, &st.sizes)
	if errors.Is(err, os.ErrNotExist) {
		err = createAtomically(path, func(temporary string) error {
			b, err := bbolt.Open(temporary, 0o600, nil)
			if err != nil {
				return fmt.Errorf("create %s: %w", path, err)
			}
			defer evictFromPageCache(temporary)
			return b.Close()
		})
	}
	if err != nil {
		return nil, err
	}

	b, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{
		Timeout:      time.Second, // fail instead of waiting if another process has the file open
		FreelistType: bbolt.FreelistMapType,
		// Otherwise every commit writes the freelist, which takes megabytes once the log has been large.
		NoFreelistSync: true,
	}})
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}

	s := &checkedStore{store: b, path: path, fail: st.Fail}
	st.files = append(st.files, s)
	return s, nil
}

// evictFromPageCache asks the kernel to drop the cached pages of a file. bbolt creates its first four pages with one
// write, so Linux may cache them in one folio, and would count all four as written at every update of a meta page.
func evictFromPageCache(path string) {
	if f, err := os.Open(path); err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // only a hint
		_ = f.Close()
	}
}

// createAtomically has create write a file under a temporary name, and then renames it to path. A crash or a full disk
// therefore leaves no short file at path, and any short file there is damaged.
func createAtomically(path string, create func(path string) error) error {
	temporary := path + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := create(temporary); err != nil {
		_ = os.Remove(temporary) // frees the space; the next attempt removes it otherwise
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

// Missing returns the path of a raft store that is missing from dir, or "" if the log and the term store exist. It
// tests files and not entries, because a node that is joining may not have received any entry of this group yet.
func Missing(dir string) string {
	for _, name := range []string{"term.db", "log.db"} {
		path := filepath.Join(dir, name)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return path
		}
	}
	return ""
}

// Find returns the path of any raft store in the given subdirectories of dir, or "" if there is none.
func Find(dir string, subdirs []string) string {
	for _, subdir := range subdirs {
		for _, name := range []string{"log.db", "term.db", "snapshots"} {
			path := filepath.Join(dir, subdir, name)
			if _, err := os.Stat(path); err == nil {
				return path
			}
		}
	}
	return ""
}

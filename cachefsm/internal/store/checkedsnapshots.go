package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/damage"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// The files of a snapshot. raft writes the first two, and its checksum covers only the state.
const (
	snapshotStateFile    = "state.bin"
	snapshotMetaFile     = "meta.json"
	snapshotChecksumFile = "members.crc"
)

// checkedSnapshots wraps raft's file snapshot store to add a checksum of the membership, and to report damage.
type checkedSnapshots struct {
	*raft.FileSnapshotStore
	dir  string // contains one directory per snapshot
	fail func(action string, err error) error
}

// OpenSnapshots opens or creates only the snapshot store in dir. fail is called if a snapshot is damaged when it is read.
func OpenSnapshots(dir string, log hclog.Logger, fail func(action string, err error) error) (raft.SnapshotStore, error) {
	// raft would let all users read it, and a program of another user can be started in a directory that it cannot reach.
	if err := os.MkdirAll(filepath.Join(dir, "snapshots"), 0o700); err != nil {
		return nil, fmt.Errorf("open snapshots in %s: %w", dir, err)
	}

	files, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, log)
	if err != nil {
		return nil, fmt.Errorf("open snapshots in %s: %w", dir, err)
	}
	return checkedSnapshots{files, filepath.Join(dir, "snapshots"), fail}, nil
}

func membersChecksum(c raft.Configuration, index uint64) []byte {
	b := fmt.Appendf(nil, "%d\n", index)
	for _, s := range c.Servers {
		b = fmt.Appendf(b, "%d %q %q\n", s.Suffrage, s.ID, s.Address)
	}
	return checksum(b)
}

// Create implements raft.SnapshotStore.
func (s checkedSnapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, at, trans)
	if err != nil {
		return nil, err
	}
	partial := filepath.Join(s.dir, sink.ID()+".tmp")
	if err := atomicfile.Write(filepath.Join(partial, snapshotChecksumFile), membersChecksum(c, at)); err != nil {
		return nil, errors.Join(err, sink.Cancel(), os.RemoveAll(partial))
	}
	return sink, nil
}

// Open opens a snapshot. If it is damaged, the storage fails, because a leader would otherwise try to send it forever.
func (s checkedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.FileSnapshotStore.Open(id)
	if err != nil {
		// A file that does not exist belongs to a snapshot that has just been replaced.
		if found, ok := errors.AsType[*damage.Error](checkSnapshot(filepath.Join(s.dir, id), true)); ok && !errors.Is(found, fs.ErrNotExist) {
			err = s.fail("read snapshot", found)
		}
	}
	return meta, state, err
}

// checkSnapshots verifies the latest snapshot in dir and returns its index, or 0 if there is none. raft would skip a
// damaged snapshot and use an older one, although the log no longer has the entries between them. The state is read
// only if readState is set.
func checkSnapshots(dir string, readState bool) (index uint64, err error) {
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}

	var all []raft.SnapshotMeta
	for _, f := range files {
		if term, index, ok := parseSnapshotID(f.Name()); ok && f.IsDir() {
			all = append(all, raft.SnapshotMeta{ID: f.Name(), Term: term, Index: index})
		}
	}

	if len(all) == 0 {
		return 0, nil
	}

	order := func(a, b raft.SnapshotMeta) int { // as in raft
		return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index), cmp.Compare(a.ID, b.ID))
	}
	latest := slices.MaxFunc(all, order)

	for _, older := range all {
		// An older snapshot is never loaded, and a crash may have left it partly deleted. But raft sorts and deletes
		// snapshots by their metadata, so that must not describe another snapshot.
		path := filepath.Join(dir, older.ID, snapshotMetaFile)
		if meta, err := readSnapshotMeta(path); err == nil && order(meta.SnapshotMeta, older) != 0 {
			return 0, damage.Errorf(path, "it does not match the name of its directory")
		}
	}
	return latest.Index, checkSnapshot(filepath.Join(dir, latest.ID), readState)
}

// parseSnapshotID parses the name of a complete snapshot: TERM-INDEX-TIME.
func parseSnapshotID(id string) (term, index uint64, ok bool) {
	_, err := fmt.Sscanf(id, "%d-%d-", &term, &index)
	return term, index, err == nil && !strings.HasSuffix(id, ".tmp")
}

// snapshotFileMeta is the contents of snapshotMetaFile.
type snapshotFileMeta struct {
	raft.SnapshotMeta
	CRC []byte `json:"CRC"`
}

func readSnapshotMeta(path string) (meta snapshotFileMeta, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return meta, asDamage(path, err)
	}
	if err := json.NewDecoder(bytes.NewReader(b)).Decode(&meta); err != nil {
		return meta, damage.Errorf(path, "invalid JSON: %w", err)
	}
	return meta, nil
}

// checkSnapshot verifies the snapshot in dir.
func checkSnapshot(dir string, readState bool) error {
	metaPath := filepath.Join(dir, snapshotMetaFile)
	statePath := filepath.Join(dir, snapshotStateFile)
	meta, err := readSnapshotMeta(metaPath)
	if err != nil {
		return err
	}

	if meta.Version != raft.SnapshotVersionMax {
		return damage.Errorf(metaPath, "unknown version %d", meta.Version)
	}

	sumPath := filepath.Join(dir, snapshotChecksumFile)
	sum, err := os.ReadFile(sumPath)
	if err != nil {
		return asDamage(sumPath, err)
	}

	if !bytes.Equal(sum, membersChecksum(meta.Configuration, meta.ConfigurationIndex)) {
		return damage.Errorf(metaPath, "it does not match the checksum in %s", snapshotChecksumFile)
	}

	state, err := os.Open(statePath)
	if err != nil {
		return asDamage(statePath, err)
	}
	defer state.Close()

	if !readState {
		return nil
	}

	hash := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(hash, state)
	if err != nil {
		return &damage.Error{Path: statePath, Cause: err}
	}

	if size != meta.Size || !bytes.Equal(hash.Sum(nil), meta.CRC) {
		return damage.Errorf(statePath, "it does not match the size and checksum in %s", snapshotMetaFile)
	}

	// The level is checked after the checksum, because damage can change it.
	var level [1]byte
	if _, err := state.ReadAt(level[:], 0); err != nil && err != io.EOF { // an empty state is rejected when it is decoded
		return &damage.Error{Path: statePath, Cause: err}
	}
	if err := op.CheckLevel(level[0]); err != nil {
		return fmt.Errorf("read %s: %w", statePath, err)
	}
	return nil
}

// asDamage reports a missing file as damage. Other errors, such as a lack of permission, have other remedies.
func asDamage(path string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return &damage.Error{Path: path, Cause: fs.ErrNotExist}
	}
	return err
}

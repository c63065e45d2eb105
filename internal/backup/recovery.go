package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/atomicfile"
	"github.com/cohortd/cohort/internal/bootstrap"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/cluster"
)

// DataDirInfo is what the data directory of a node holds that does not run.
type DataDirInfo struct {
	ID      string            `json:"id"`
	Cluster string            `json:"cluster"` // its id
	Control cachefsm.Standing `json:"control"`
	Cache   cachefsm.Standing `json:"cache"`
}

// eras are counted in minutes since then, so that two restores of one backup have other epochs (R28).
var firstEra = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

func eraCommand(at time.Time) []byte { return lord.Era(uint64(max(at.Sub(firstEra)/time.Minute, 1))) }

// lockedDataDir are the data directory of a node that does not run, while it is locked.
type lockedDataDir struct {
	id             *cluster.Identity
	control, cache *cachefsm.Files
}

func lockDataDir(dir string) (*lockedDataDir, error) {
	id, err := cluster.HoldIdentity(dir)
	if err != nil {
		return nil, err
	}
	r := &lockedDataDir{id: id}
	r.control, err = cachefsm.OpenFiles(groupOptions(dir, "control", id.ID))
	if err == nil {
		r.cache, err = cachefsm.OpenFiles(groupOptions(dir, "cache", id.ID))
	}
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

func groupOptions(dir, group, id string) cachefsm.Options {
	o := cachefsm.Options{Name: group, ID: id, Dir: filepath.Join(dir, group), Table: cachesvc.StateMachine(cache.New(), davlock.New())}
	if group == "control" {
		o.Table = lord.New()
	}
	return o
}

func (r *lockedDataDir) close() error {
	var errs []error
	for _, f := range []*cachefsm.Files{r.control, r.cache} {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	return errors.Join(append(errs, r.id.Close())...)
}

func (r *lockedDataDir) info() (s DataDirInfo, err error) {
	s.ID, s.Cluster = r.id.ID, r.id.ClusterID
	if s.Control, err = r.control.Standing(); err != nil {
		return s, err
	}
	s.Cache, err = r.cache.Standing()
	return s, err
}

// Inspect tells what a data directory holds. Nothing is changed.
func Inspect(dir string) (s DataDirInfo, err error) {
	r, err := lockDataDir(dir)
	if err != nil {
		return s, err
	}
	s, err = r.info()
	return s, errors.Join(err, r.close())
}

// Recover makes a cluster of this node alone out of its data, for when most voters are gone for good. It is another
// cluster than before: nodes of the old one and this one refuse each other, so none can bring old entries back.
// Legions get no lord until every lease of before has run out. at is the wall clock's time. Interrupted, it must be done
// again.
func Recover(dir string, at time.Time) (result DataDirInfo, err error) {
	r, err := lockDataDir(dir)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if _, err := r.info(); err != nil {
		return result, err
	}
	done, err := markInProgress(dir, "cohort recover --yes")
	if err != nil {
		return result, err
	}
	id := bootstrap.NewClusterID()
	if err := r.control.Recover(id, eraCommand(at)); err != nil {
		return result, err
	}
	if err := r.cache.Recover("", nil); err != nil {
		return result, err
	}
	if err := r.id.Recluster(id); err != nil {
		return result, err
	}
	if err := done(); err != nil {
		return result, err
	}
	return r.info()
}

// interruptedMarker is in a data directory that a command was changing when it was interrupted, and has its name. No node may begin with
// one half of it.
const (
	interruptedMarker = "halfway"
	restoreCommand    = "cohort restore"
)

// markInProgress notes that a command changes a data directory, until done.
func markInProgress(dir, command string) (done func() error, err error) {
	path := filepath.Join(dir, interruptedMarker)
	return func() error { return os.Remove(path) }, atomicfile.Write(path, []byte(command))
}

// whole fails for a data directory that a command has left halfway.
func CheckComplete(dir string) error {
	command, err := os.ReadFile(filepath.Join(dir, interruptedMarker))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("%s is not whole: `%s` was interrupted there, and has to be done again first", dir, command)
}

// RestoreResult is what came of a restore.
type RestoreResult struct {
	ID      string   `json:"id"`      // of the new node
	Cluster string   `json:"cluster"` // id of the new cluster
	Backup  Manifest `json:"backup"`
}

// Restore makes a data directory for a new cluster out of a backup: that of its first node. The directory must not be
// there, or be empty. at is the wall clock's time.
func Restore(backup io.Reader, dir string, at time.Time) (result RestoreResult, err error) {
	if command, _ := os.ReadFile(filepath.Join(dir, interruptedMarker)); string(command) == restoreCommand {
		if err := removeRestoredFiles(dir); err != nil {
			return result, err
		}
	}
	if found, err := os.ReadDir(dir); err == nil && len(found) > 0 {
		return result, fmt.Errorf("%s is not empty: a backup is restored into a new directory", dir)
	}
	id, err := cluster.OpenIdentity(dir)
	if err != nil {
		return result, err
	}
	done, err := markInProgress(dir, restoreCommand)
	if err != nil {
		return result, errors.Join(err, id.Close(), removeRestoredFiles(dir))
	}
	result.ID, result.Cluster = id.ID, bootstrap.NewClusterID()
	result.Backup, err = Read(backup, func(group string, p GroupInfo, body io.Reader) error {
		o := groupOptions(dir, group, id.ID)
		if group == "control" {
			return cachefsm.Restore(o, body, p.Index, result.Cluster, eraCommand(at))
		}
		return cachefsm.Restore(o, body, p.Index, "", nil)
	})
	if err == nil && at.Add(time.Hour).Before(result.Backup.At) { // epochs would go back
		err = fmt.Errorf("the clock of this machine shows %s, and the backup is of %s: set it first", at.Format(time.DateTime), result.Backup.At.Format(time.DateTime))
	}
	if err == nil {
		err = id.SetClusterID(result.Cluster)
	}
	if err == nil {
		err = done()
	}
	if err = errors.Join(err, id.Close()); err != nil {
		return result, errors.Join(err, removeRestoredFiles(dir))
	}
	return result, nil
}

// removeRestoredFiles takes away what a restore that failed has made, so that no node can begin with half of it.
func removeRestoredFiles(dir string) error {
	var errs []error
	for _, name := range []string{"identity", "lock", "control", "cache", interruptedMarker} {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, name)))
	}
	return errors.Join(errs...)
}

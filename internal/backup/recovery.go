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

func era(at time.Time) []byte { return lord.Era(uint64(max(at.Sub(firstEra)/time.Minute, 1))) }

// remains are the data directory of a node that does not run, while it is locked.
type remains struct {
	id             *cluster.Identity
	control, cache *cachefsm.Files
}

func openRemains(data string) (*remains, error) {
	id, err := cluster.HoldIdentity(data)
	if err != nil {
		return nil, err
	}
	r := &remains{id: id}
	r.control, err = cachefsm.OpenFiles(filesOf(data, "control", id.ID))
	if err == nil {
		r.cache, err = cachefsm.OpenFiles(filesOf(data, "cache", id.ID))
	}
	if err != nil {
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

func filesOf(data, group, id string) cachefsm.Options {
	o := cachefsm.Options{Name: group, ID: id, Dir: filepath.Join(data, group), Table: cachesvc.StateMachine(cache.New(), davlock.New())}
	if group == "control" {
		o.Table = lord.New()
	}
	return o
}

func (r *remains) close() error {
	var errs []error
	for _, f := range []*cachefsm.Files{r.control, r.cache} {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	return errors.Join(append(errs, r.id.Close())...)
}

func (r *remains) survivor() (s DataDirInfo, err error) {
	s.ID, s.Cluster = r.id.ID, r.id.ClusterID
	if s.Control, err = r.control.Standing(); err != nil {
		return s, err
	}
	s.Cache, err = r.cache.Standing()
	return s, err
}

// Inspect tells what a data directory holds. Nothing is changed.
func Inspect(data string) (s DataDirInfo, err error) {
	r, err := openRemains(data)
	if err != nil {
		return s, err
	}
	s, err = r.survivor()
	return s, errors.Join(err, r.close())
}

// Recover makes a cluster of this node alone out of its data, for when most voters are gone for good. It is another
// cluster than before: nodes of the old one and this one refuse each other, so none can bring old entries back.
// Legions get no lord until every lease of before has run out. at is the wall clock's time. Interrupted, it must be done
// again.
func Recover(data string, at time.Time) (now DataDirInfo, err error) {
	r, err := openRemains(data)
	if err != nil {
		return now, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if _, err := r.survivor(); err != nil {
		return now, err
	}
	done, err := halfway(data, "cohort recover --yes")
	if err != nil {
		return now, err
	}
	id := bootstrap.NewClusterID()
	if err := r.control.Recover(id, era(at)); err != nil {
		return now, err
	}
	if err := r.cache.Recover("", nil); err != nil {
		return now, err
	}
	if err := r.id.Recluster(id); err != nil {
		return now, err
	}
	if err := done(); err != nil {
		return now, err
	}
	return r.survivor()
}

// halfwayFile is in a data directory that a command was changing when it was interrupted, and has its name. No node may begin with
// one half of it.
const (
	halfwayFile = "halfway"
	restoring   = "cohort restore"
)

// halfway notes that a command changes a data directory, until done.
func halfway(data, command string) (done func() error, err error) {
	path := filepath.Join(data, halfwayFile)
	return func() error { return os.Remove(path) }, atomicfile.Write(path, []byte(command))
}

// whole fails for a data directory that a command has left halfway.
func CheckComplete(data string) error {
	command, err := os.ReadFile(filepath.Join(data, halfwayFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("%s is not whole: `%s` was interrupted there, and has to be done again first", data, command)
}

// Restored is what came of a restore.
type Restored struct {
	ID      string   `json:"id"`      // of the new node
	Cluster string   `json:"cluster"` // id of the new cluster
	Backup  Manifest `json:"backup"`
}

// Restore makes a data directory for a new cluster out of a backup: that of its first node. The directory must not be
// there, or be empty. at is the wall clock's time.
func Restore(backup io.Reader, data string, at time.Time) (now Restored, err error) {
	if command, _ := os.ReadFile(filepath.Join(data, halfwayFile)); string(command) == restoring {
		if err := empty(data); err != nil {
			return now, err
		}
	}
	if found, err := os.ReadDir(data); err == nil && len(found) > 0 {
		return now, fmt.Errorf("%s is not empty: a backup is restored into a new directory", data)
	}
	id, err := cluster.OpenIdentity(data)
	if err != nil {
		return now, err
	}
	done, err := halfway(data, restoring)
	if err != nil {
		return now, errors.Join(err, id.Close(), empty(data))
	}
	now.ID, now.Cluster = id.ID, bootstrap.NewClusterID()
	now.Backup, err = Read(backup, func(group string, p Part, body io.Reader) error {
		o := filesOf(data, group, id.ID)
		if group == "control" {
			return cachefsm.Restore(o, body, p.Index, now.Cluster, era(at))
		}
		return cachefsm.Restore(o, body, p.Index, "", nil)
	})
	if err == nil && at.Add(time.Hour).Before(now.Backup.At) { // epochs would go back
		err = fmt.Errorf("the clock of this machine shows %s, and the backup is of %s: set it first", at.Format(time.DateTime), now.Backup.At.Format(time.DateTime))
	}
	if err == nil {
		err = id.SetClusterID(now.Cluster)
	}
	if err == nil {
		err = done()
	}
	if err = errors.Join(err, id.Close()); err != nil {
		return now, errors.Join(err, empty(data))
	}
	return now, nil
}

// empty takes away what a restore that failed has made, so that no node can begin with half of it.
func empty(data string) error {
	var errs []error
	for _, name := range []string{"identity", "lock", "control", "cache", halfwayFile} {
		errs = append(errs, os.RemoveAll(filepath.Join(data, name)))
	}
	return errors.Join(errs...)
}

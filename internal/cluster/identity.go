package cluster

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/atomicfile"
)

// Identity is who this node is: an id that stays with its data directory, and the number of this start. An
// identity read from a directory keeps that directory locked until Close or the end of the process.
type Identity struct {
	ID        string // uuid, 36 characters; never changes
	Counter   uint32 // starts of this identity so far, this one included
	Random    uint32 // drawn at each start
	ClusterID string // the cluster it belongs to; "" until known. Written by SetClusterID only
	// Since is the first start in this place: the machine has begun anew before it, or this is a copy of the directory, and what
	// earlier starts ran may run elsewhere.
	Since uint32

	mu   sync.Mutex
	dir  string // "": in memory
	lock *os.File

	place     string // of this start, see placeOf
	uncounted uint32 // 1 when the file must not know of this start
}

// Files in the data directory.
const (
	identityFile = "identity"
	lockFile     = "lock"
)

// NewIdentity makes an identity in memory, for tests: an empty id makes a new one.
func NewIdentity(id string, counter uint32) *Identity {
	if id == "" {
		id = newUUID()
	}
	return &Identity{ID: id, Counter: counter, Random: random32()}
}

// OpenIdentity locks a data directory, making it if need be, and begins a new boot of the identity in it:
// the counter is on disk before this returns, so no boot is ever numbered like an earlier one. The
// directory becomes readable for its owner only.
func OpenIdentity(dir string) (*Identity, error) {
	i := &Identity{dir: dir, Random: random32()}
	if err := i.open(); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	return i, nil
}

// ResumeIdentity goes on with a boot whose program was replaced by another: lock is the open file by which the
// earlier program held the directory, and belongs to the identity from here on, if there is no error.
func ResumeIdentity(dir string, lock *os.File, id string, boot uint64) (*Identity, error) {
	i := &Identity{dir: dir, lock: lock, Random: uint32(boot)}
	if err := i.resume(id, uint32(boot>>32)); err != nil {
		return nil, fmt.Errorf("data directory %s: go on with boot %d: %w", dir, boot>>32, err)
	}
	return i, nil
}

func (i *Identity) resume(id string, counter uint32) error {
	held, err := i.lock.Stat()
	if err != nil {
		return err
	}
	there, err := os.Stat(filepath.Join(i.dir, lockFile))
	if err != nil {
		return err
	}
	if !os.SameFile(held, there) {
		return errors.New("another directory was locked")
	}
	// The lock is held already; where it is not, somebody else may have come in between.
	if err := unix.Flock(int(i.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("lock it: %w", err)
	}
	if err := i.read(); err != nil {
		return err
	}
	if i.ID != id || i.Counter != counter {
		return fmt.Errorf("it holds boot %d of %q, not of %q", i.Counter, i.ID, id)
	}
	return nil
}

// HoldIdentity locks a data directory in which a node has run, without beginning a boot: for tools.
func HoldIdentity(dir string) (*Identity, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); err != nil {
		return nil, fmt.Errorf("no node has its data in %s: %w", dir, err)
	}
	i := &Identity{dir: dir}
	var err error
	if i.lock, err = lockDir(dir); err == nil {
		if err = i.read(); err != nil {
			i.lock.Close()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", dir, err)
	}
	return i, nil
}

// Recluster notes another cluster in the place of the one the node belonged to: for those that recover a lost one. It is
// on disk when this returns.
func (i *Identity) Recluster(id string) error {
	i.mu.Lock()
	i.ClusterID = ""
	i.mu.Unlock()
	return i.SetClusterID(id)
}

// Lock is the open file that keeps the data directory locked, nil for an identity in memory. The directory
// stays locked as long as a copy of it is open.
func (i *Identity) Lock() *os.File { return i.lock }

func (i *Identity) open() (err error) {
	if err := makePrivate(i.dir); err != nil {
		return err
	}
	if i.lock, err = lockDir(i.dir); err != nil {
		return err
	}
	if err = i.read(); err == nil {
		if i.Counter == math.MaxUint32 {
			err = errors.New("this identity was started 4 billion times: remove the directory to begin a new one")
		} else {
			i.Counter++
			if err = i.settle(); err == nil {
				err = i.write()
			}
		}
	}
	if err != nil {
		i.lock.Close()
	}
	return err
}

// settle finds out whether this start is where the last one was: in the same directory, on a machine that has run since then.
func (i *Identity) settle() error {
	info, err := i.lock.Stat()
	if err != nil {
		return err
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it nobody can tell, and the directory decides
	place := fmt.Sprintf("%s/%d", bytes.TrimSpace(boot), info.Sys().(*syscall.Stat_t).Ino)
	if place != i.place {
		i.place, i.Since = place, i.Counter
	}
	return nil
}

// takeBack makes this start one that never was, for the next: data that is too old must not look newer with each try.
func (i *Identity) takeBack() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.uncounted = 1
	if i.dir == "" {
		return nil
	}
	return i.write()
}

// Boot tells this start from all others of this identity; a later start has a greater one.
func (i *Identity) Boot() uint64 { return uint64(i.Counter)<<32 | uint64(i.Random) }

// SetClusterID notes which cluster the node belongs to. It is on disk when this returns, and cannot be
// changed any more.
func (i *Identity) SetClusterID(id string) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	switch {
	case i.ClusterID == id:
		return nil
	case i.ClusterID != "":
		return fmt.Errorf("this node belongs to cluster %s and cannot change to %s: give it a new data directory", i.ClusterID, id)
	case !isClusterID(id):
		return fmt.Errorf("%q is no cluster id", id)
	}
	before := i.ClusterID
	i.ClusterID = id
	if i.dir == "" {
		return nil
	}
	if err := i.write(); err != nil {
		i.ClusterID = before
		return fmt.Errorf("data directory %s: %w", i.dir, err)
	}
	return nil
}

// Cluster is ClusterID, for those who may ask while SetClusterID is called.
func (i *Identity) Cluster() string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.ClusterID
}

// Close gives the data directory free.
func (i *Identity) Close() error {
	if i.lock == nil {
		return nil
	}
	return i.lock.Close()
}

// makePrivate makes the directory, or takes the rights of others on it away. It leaves directories alone
// that many use, such as /tmp.
func makePrivate(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	switch mode := info.Mode(); {
	case mode&(fs.ModeSticky|0o002) != 0:
		return errors.New("others write there too: give this node a directory of its own")
	case mode&0o077 != 0:
		return os.Chmod(dir, 0o700)
	}
	return nil
}

// lockDir takes the directory for this process. The kernel gives it free when the process is gone.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := takeLock(f, unix.LOCK_EX); err != nil {
		f.Close()
		return nil, err
	}
	// Who holds it is for the message above only: the lock itself is the kernel's.
	_ = f.Truncate(0)
	_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	return f, nil
}

func takeLock(f *os.File, how int) error {
	err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		holder := make([]byte, 32)
		n, _ := f.ReadAt(holder, 0)
		return fmt.Errorf("in use by another cohort (pid %s): stop it first, or give this one a directory of its own", bytes.TrimSpace(holder[:n]))
	}
	if err != nil {
		return fmt.Errorf("lock it: %w", err)
	}
	return nil
}

// InUse is an error if a node runs with a data directory. It changes nothing, and is for who asks before anything else is
// changed: OpenIdentity finds out for certain.
func InUse(dir string) error {
	f, err := os.Open(filepath.Join(dir, lockFile))
	if err != nil {
		return nil // there was none, or OpenIdentity says more
	}
	defer f.Close()
	if err := takeLock(f, unix.LOCK_SH); err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	return nil
}

// read fills in what is known; a directory without an identity gets a new one.
func (i *Identity) read() error {
	b, err := os.ReadFile(filepath.Join(i.dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		i.ID = newUUID()
		return nil
	}
	if err != nil {
		return err
	}
	if err := i.parse(b); err != nil {
		return fmt.Errorf("the file %q is damaged (%w): restore it, or remove the directory to begin as a new node", identityFile, err)
	}
	return nil
}

func (i *Identity) parse(b []byte) error {
	lines := bufio.NewScanner(bytes.NewReader(b))
	for lines.Scan() {
		key, value, _ := strings.Cut(lines.Text(), " = ")
		switch key {
		case "id":
			i.ID = value
		case "boot":
			n, err := strconv.ParseUint(value, 10, 32)
			if err != nil {
				return fmt.Errorf("boot %q", value)
			}
			i.Counter = uint32(n)
		case "cluster":
			i.ClusterID = value
		case "place":
			since, place, _ := strings.Cut(value, " ")
			n, err := strconv.ParseUint(since, 10, 32)
			if err != nil {
				return fmt.Errorf("place %q", value)
			}
			i.Since, i.place = uint32(n), place
		}
	}
	switch {
	case !isUUID(i.ID) || i.Counter == 0:
		return errors.New("no id or no boot")
	case i.ClusterID != "" && !isClusterID(i.ClusterID):
		return fmt.Errorf("cluster %q", i.ClusterID)
	}
	return nil
}

// isClusterID says whether id can be told in greetings and in what members say of themselves.
func isClusterID(id string) bool {
	return id != "" && len(id) <= longestClusterID && !strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' })
}

// text is what parse reads.
func (i *Identity) text() string {
	text := fmt.Sprintf("id = %s\nboot = %d\n", i.ID, i.Counter-i.uncounted)
	if i.ClusterID != "" {
		text += "cluster = " + i.ClusterID + "\n"
	}
	if i.place != "" {
		text += fmt.Sprintf("place = %d %s\n", i.Since, i.place)
	}
	return text
}

// write replaces the file in one step: after a crash it holds what it held before, or this.
func (i *Identity) write() error {
	return atomicfile.Write(filepath.Join(i.dir, identityFile), []byte(i.text()))
}

// newUUID draws a version 4 uuid (RFC 9562).
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:])
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

func isUUID(s string) bool {
	if len(s) != 36 {
		return false
	}
	for i, c := range []byte(s) {
		switch {
		case i == 8 || i == 13 || i == 18 || i == 23:
			if c != '-' {
				return false
			}
		case !(c >= '0' && c <= '9' || c >= 'a' && c <= 'f'):
			return false
		}
	}
	return true
}

func random32() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:])
	return binary.BigEndian.Uint32(b[:])
}

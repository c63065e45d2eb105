package webdav

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// Quota is how many bytes the files of a share, or of a user's home, can have (RFC 4331).
type Quota struct {
	Of    string // prefix of the mount, or name of the user; empty: all that have none of their own
	Bytes int64
	Where string // file:line
}

// quotaStep is what room is counted in: the piece that most file systems give out. The smallest file takes one, and so does a
// directory, so that nobody fills a disk with empty ones.
const quotaStep = 4 << 10

// quotaFor is the limit of a mount or user; 0: none.
func quotaFor(all []Quota, is func(of string) bool) (bytes int64) {
	for _, q := range all {
		if is(q.Of) {
			return q.Bytes
		}
		if q.Of == "" {
			bytes = q.Bytes
		}
	}
	return bytes
}

// area is a directory with a limit for all that is below it.
type area struct {
	tree  *tree
	name  string // in the tree
	path  string // on this machine
	limit int64
}

func newArea(t *tree, name string, limit int64) area {
	return area{t, name, path.Join(t.dir, name), limit}
}

// areas are those that a name is in, the outermost first. One share can have the files of another in it.
func (c *call) areas(name string) (all []area) {
	if !c.s.limited {
		return nil
	}
	at := path.Join(c.t.dir, name)
	for _, m := range c.s.mounts {
		if m.quota == 0 {
			continue
		}
		if t, err := m.open(); err == nil && inside(at, strings.TrimSuffix(t.dir, "/")) {
			all = append(all, newArea(t, root, m.quota))
		}
	}
	if home, user := c.s.homeOf(c.m, name); home != "" {
		if limit := c.s.homeQuota(user); limit > 0 {
			all = append(all, newArea(c.t, home, limit))
		}
	}
	slices.SortFunc(all, func(a, b area) int {
		return cmp.Or(strings.Compare(a.path, b.path), cmp.Compare(a.limit, b.limit))
	})
	return slices.CompactFunc(all, func(a, b area) bool { return a.path == b.path }) // the lowest limit counts
}

// homeOf is the home that a name is in, and whose it is; empty: none.
func (s *Server) homeOf(m *mount, name string) (home, user string) {
	base := s.cfg.PrincipalBase
	rest, ok := strings.CutPrefix(m.collection(name), base)
	user, below, _ := strings.Cut(rest, "/")
	switch at := base + user; {
	case !ok || base == "" || user == "" || below == "":
		return "", ""
	case at == m.prefix:
		return root, user
	case !strings.HasPrefix(at, m.prefix+"/"): // the share is a directory of its own within the home
		return "", ""
	default:
		return at[len(m.prefix)+1:], user
	}
}

// limitsHome says whether a name is that of a home with a quota, which nothing takes the place of: what came with it would be
// in no bill.
func (s *Server) limitsHome(m *mount, name string) bool {
	home, user := s.homeOf(m, join(name, "-"))
	return home != "" && home == name && s.homeQuota(user) > 0
}

func (s *Server) homeQuota(user string) int64 {
	return quotaFor(s.cfg.HomeQuotas, func(of string) bool { return of == user })
}

// taken is the room that one file or directory takes, without what is in it.
func taken(info fs.FileInfo) int64 {
	switch {
	case info == nil:
		return 0
	case !info.Mode().IsRegular():
		return quotaStep
	}
	return max((info.Size()+quotaStep-1)/quotaStep, 1) * quotaStep
}

// present is what has a name, for weight; nil: nothing.
func (c *call) present(name string) fs.FileInfo {
	if !c.s.limited {
		return nil
	}
	info, err := c.t.lstat(name)
	if err != nil {
		return nil
	}
	return info
}

// weight is the room that something takes with all that is in it. Where nothing has a limit nobody looks.
func (c *call) weight(name string, info fs.FileInfo) (int64, error) {
	if info == nil || !c.s.limited || len(c.areas(name)) == 0 {
		return 0, nil
	}
	if !info.IsDir() {
		return taken(info), nil
	}
	below, err := c.t.measure(c.r.Context(), name)
	return taken(info) + below, err
}

// measure is the room that everything below a directory takes, but for what is just being written or deleted.
func (t *tree) measure(ctx context.Context, dir string) (sum int64, err error) {
	f, err := t.open(dir)
	if errors.Is(err, syscall.ENOTDIR) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return 0, nil // it went meanwhile, or no client can write there
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for {
		some, err := f.ReadDir(1024)
		for _, e := range some {
			info, err := e.Info()
			if err != nil || free(e.Name()) {
				continue
			}
			sum += taken(info)
			if !e.IsDir() {
				continue
			}
			below, err := t.measure(ctx, join(dir, e.Name()))
			if err != nil {
				return 0, err
			}
			sum += below
		}
		switch {
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.Is(err, io.EOF), errors.Is(err, fs.ErrNotExist): // it went just now
			return sum, nil
		case err != nil:
			return 0, err
		}
	}
}

// free says whether a name costs nobody anything.
func free(base string) bool {
	return base == quotaFile || base == uidDir || strings.HasPrefix(base, tempPrefix) || strings.HasPrefix(base, oldPrefix)
}

// change is what a writer does to the areas that a name is in.
type change struct {
	name       string
	more, less int64 // bytes that come, and that go
	moved      bool  // more is at another place than before, nobody looked how much
}

// bill is what changes mean for one area.
type bill struct {
	area
	change
}

func (c *call) bills(changes []change) (all []bill) {
	for _, one := range changes {
		for _, a := range c.areas(one.name) {
			i := slices.IndexFunc(all, func(b bill) bool { return b.path == a.path })
			if i < 0 {
				i = len(all)
				all = append(all, bill{area: a})
			}
			all[i].more += one.more
			all[i].less += one.less
			all[i].moved = all[i].moved || one.moved
		}
	}
	slices.SortFunc(all, func(a, b bill) int { return strings.Compare(a.path, b.path) }) // nobody waits in a circle
	return all
}

// charged makes changes by act, if there is room for them. All who write to the same area, on whatever node, wait meanwhile, so
// act is about names alone; what it threw away is emptied afterwards.
func (c *call) charged(act func() error, changes ...change) error {
	err := c.settle(c.bills(changes), act)
	for _, gone := range c.trash {
		c.empty(gone)
	}
	c.trash = nil
	return err
}

func (c *call) settle(bills []bill, act func() error) (err error) {
	ctx, cancel := context.WithTimeout(c.r.Context(), patience)
	defer cancel()
	var open []*ledger
	defer func() {
		for _, l := range open {
			if err != nil {
				l.restore()
			}
			l.f.Close()
		}
	}()
	for _, b := range bills {
		l, err := b.open(ctx)
		if err == nil {
			open = append(open, l)
			err = l.charge(b)
		}
		if full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT); err != nil && !(full && b.more <= b.less) {
			return err // on a full disk things can be deleted; the next count sees that
		}
	}
	if c.lost.Load() { // while it waited
		return lock.ErrNoQuorum
	}
	return act()
}

// overQuota is the answer where there is no room (RFC 4331, 6).
func overQuota() error { return failCondition(http.StatusInsufficientStorage, "quota-not-exceeded") }

// arrivals are the bytes on their way into each area. They have the room of the area once more, and no more than that, so that
// nobody fills the disk with uploads that do not end.
type arrivals struct {
	mu    sync.Mutex
	bytes map[string]int64
}

// arrival is one upload or copy that is under way. A nil one has no bounds.
type arrival struct {
	all   *arrivals
	areas []area
	room  int64 // that it can take
	size  int64 // that it has taken
}

// arrive begins an upload or copy of so many bytes, as far as that is known, which takes the place of what has less.
func (c *call) arrive(name string, less, expected int64) (*arrival, error) {
	a := &arrival{all: &c.s.arrivals, areas: c.areas(name), room: math.MaxInt64}
	if len(a.areas) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(c.r.Context(), patience)
	defer cancel()
	for _, in := range a.areas {
		l, err := in.open(ctx)
		if err != nil {
			return nil, err
		}
		l.f.Close()
		a.room = min(a.room, (max(in.limit-l.used, 0)+less)/quotaStep*quotaStep)
	}
	if expected > a.room {
		return nil, overQuota()
	}
	return a, nil
}

// add says that n more bytes come.
func (a *arrival) add(n int64) error {
	if a == nil {
		return nil
	}
	if n > a.room-a.size {
		return overQuota()
	}
	a.all.mu.Lock()
	defer a.all.mu.Unlock()
	for _, in := range a.areas {
		if a.all.bytes[in.path]+n > max(in.limit, a.room) {
			return overQuota()
		}
	}
	a.size += n
	for _, in := range a.areas {
		a.all.bytes[in.path] += n
	}
	return nil
}

// taken is how much room it has taken so far.
func (a *arrival) taken() int64 {
	if a == nil {
		return 0
	}
	return a.size
}

// end says that nothing is under way any more.
func (a *arrival) end() {
	if a == nil {
		return
	}
	a.all.mu.Lock()
	defer a.all.mu.Unlock()
	for _, in := range a.areas {
		if a.all.bytes[in.path] -= a.size; a.all.bytes[in.path] == 0 {
			delete(a.all.bytes, in.path)
		}
	}
}

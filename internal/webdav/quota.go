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

// Quota limits the disk usage of a share or of a user's home, in bytes (RFC 4331).
type Quota struct {
	Name  string // mount prefix or user name; empty sets the default
	Bytes int64
	Where string // file:line
}

// quotaBlock is the unit of quota accounting, equal to the block size of most file systems. Every file and directory
// counts as at least one block, so that empty files cannot fill the disk.
const quotaBlock = 4 << 10

// quotaFor returns the limit of the quota that is selected by match, else the default limit, else 0 for unlimited.
func quotaFor(all []Quota, match func(of string) bool) (bytes int64) {
	for _, q := range all {
		if match(q.Name) {
			return q.Bytes
		}
		if q.Name == "" {
			bytes = q.Bytes
		}
	}
	return bytes
}

// quotaRoot is a directory whose contents are limited by a quota: a share or a user's home.
type quotaRoot struct {
	tree  *shareFS
	name  string // relative to tree
	path  string // absolute path on this machine
	limit int64
}

func newQuotaRoot(s *shareFS, name string, limit int64) quotaRoot {
	return quotaRoot{tree: s, name: name, path: path.Join(s.dir, name), limit: limit}
}

// quotaRoots returns the quota roots that contain name, outermost first. There can be several, because shares may be
// nested and may contain homes.
func (d *davRequest) quotaRoots(name string) (all []quotaRoot) {
	if !d.s.hasQuotas {
		return nil
	}

	at := path.Join(d.t.dir, name)
	for _, m := range d.s.mounts {
		if m.quota == 0 {
			continue
		}
		if s, err := m.open(); err == nil && inside(at, strings.TrimSuffix(s.dir, "/")) {
			all = append(all, newQuotaRoot(s, root, m.quota))
		}
	}

	if home, user := d.s.homeOf(d.m, name); home != "" {
		if limit := d.s.homeQuota(user); limit > 0 {
			all = append(all, newQuotaRoot(d.t, home, limit))
		}
	}

	slices.SortFunc(all, func(r, b quotaRoot) int {
		return cmp.Or(strings.Compare(r.path, b.path), cmp.Compare(r.limit, b.limit))
	})
	return slices.CompactFunc(all, func(r, b quotaRoot) bool { return r.path == b.path }) // the lowest limit wins
}

// homeOf returns the home directory that contains name and its user, or empty strings if there is none.
func (s *Server) homeOf(m *mount, name string) (home, user string) {
	base := s.cfg.PrincipalBase
	rest, ok := strings.CutPrefix(m.collectionPath(name), base)
	user, below, _ := strings.Cut(rest, "/")
	switch at := base + user; {
	case !ok || base == "" || user == "" || below == "":
		return "", ""
	case at == m.prefix:
		return root, user
	case !strings.HasPrefix(at, m.prefix+"/"): // the share is a separate directory mounted inside the home
		return "", ""
	default:
		return at[len(m.prefix)+1:], user
	}
}

// isQuotaHome reports whether name is a home with a quota. Such a home must not be replaced, because the new content
// would not be charged to it.
func (s *Server) isQuotaHome(m *mount, name string) bool {
	home, user := s.homeOf(m, join(name, "-"))
	return home != "" && home == name && s.homeQuota(user) > 0
}

func (s *Server) homeQuota(user string) int64 {
	return quotaFor(s.cfg.HomeQuotas, func(of string) bool { return of == user })
}

// chargedSize returns the quota usage of one file or directory, excluding a directory's contents.
func chargedSize(info fs.FileInfo) int64 {
	switch {
	case info == nil:
		return 0
	case !info.Mode().IsRegular():
		return quotaBlock
	}
	return max((info.Size()+quotaBlock-1)/quotaBlock, 1) * quotaBlock
}

// lstatForQuota returns the file info of name for chargedTreeSize. It returns nil if name does not exist or no quota is
// configured.
func (d *davRequest) lstatForQuota(name string) fs.FileInfo {
	if !d.s.hasQuotas {
		return nil
	}
	info, err := d.t.lstat(name)
	if err != nil {
		return nil
	}
	return info
}

// chargedTreeSize returns the quota usage of a file or directory tree. It returns 0 without scanning if no quota
// applies.
func (d *davRequest) chargedTreeSize(name string, info fs.FileInfo) (int64, error) {
	if info == nil || !d.s.hasQuotas || len(d.quotaRoots(name)) == 0 {
		return 0, nil
	}
	if !info.IsDir() {
		return chargedSize(info), nil
	}
	below, err := d.t.measure(d.r.Context(), name)
	return chargedSize(info) + below, err
}

// measure returns the quota usage of everything below dir, excluding files that are being written or deleted.
func (s *shareFS) measure(ctx context.Context, dir string) (sum int64, err error) {
	f, err := s.open(dir)
	if errors.Is(err, syscall.ENOTDIR) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return 0, nil // deleted concurrently, or not writable by clients
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()

	for {
		entries, err := f.ReadDir(1024)
		for _, e := range entries {
			info, err := e.Info()
			if err != nil || quotaExempt(e.Name()) {
				continue
			}

			sum += chargedSize(info)
			if !e.IsDir() {
				continue
			}

			below, err := s.measure(ctx, join(dir, e.Name()))
			if err != nil {
				return 0, err
			}
			sum += below
		}

		switch {
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case errors.Is(err, io.EOF), errors.Is(err, fs.ErrNotExist): // deleted concurrently
			return sum, nil
		case err != nil:
			return 0, err
		}
	}
}

// quotaExempt reports whether a base name is an internal file that does not count toward quotas.
func quotaExempt(base string) bool {
	return base == quotaFile || base == uidDir || strings.HasPrefix(base, tempPrefix) || strings.HasPrefix(base, oldPrefix)
}

// usageChange is the effect of a write on the usage of the quota roots that contain name.
type usageChange struct {
	name           string
	added, removed int64 // bytes added and removed
	moved          bool  // an unmeasured amount of data was moved within the quota root
}

// quotaCharge is the sum of a request's usage changes for one quota root.
type quotaCharge struct {
	quotaRoot
	usageChange
}

func (d *davRequest) chargesFor(changes []usageChange) (all []quotaCharge) {
	for _, one := range changes {
		for _, r := range d.quotaRoots(one.name) {
			i := slices.IndexFunc(all, func(charge quotaCharge) bool { return charge.path == r.path })
			if i < 0 {
				i = len(all)
				all = append(all, quotaCharge{quotaRoot: r})
			}
			all[i].added += one.added
			all[i].removed += one.removed
			all[i].moved = all[i].moved || one.moved
		}
	}

	slices.SortFunc(all, func(a, charge quotaCharge) int { return strings.Compare(a.path, charge.path) }) // a fixed lock order prevents deadlock
	return all
}

// withQuota charges the changes to their quotas and, if they fit, calls act. Other writers under the same quota roots,
// on every node, are blocked meanwhile, so act should only change directory entries. Directories that act discards are
// purged afterwards.
func (d *davRequest) withQuota(act func() error, changes ...usageChange) error {
	err := d.applyCharges(d.chargesFor(changes), act)
	for _, gone := range d.trash {
		d.purge(gone)
	}
	d.trash = nil
	return err
}

func (d *davRequest) applyCharges(charges []quotaCharge, act func() error) (err error) {
	ctx, cancel := context.WithTimeout(d.r.Context(), writeWaitTimeout)
	defer cancel()
	var open []*usageFile
	defer func() {
		for _, file := range open {
			if err != nil {
				file.restore()
			}
			file.f.Close()
		}
	}()

	for _, charge := range charges {
		file, err := charge.open(ctx)
		if err == nil {
			open = append(open, file)
			err = file.charge(charge)
		}
		if full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT); err != nil && !(full && charge.added <= charge.removed) {
			return err // deletion is allowed on a full disk; the next recount fixes the usage
		}
	}

	if d.leaseLost.Load() { // the write lease was lost while waiting
		return lock.ErrNoQuorum
	}
	return act()
}

// errOverQuota returns the 507 error for an exceeded quota (RFC 4331, section 6).
func errOverQuota() error {
	return errPrecondition(http.StatusInsufficientStorage, "quota-not-exceeded")
}

// inFlightUsage tracks the bytes of unfinished uploads and copies per quota root. Together they may use at most the
// size of the quota again, so that uploads that never finish cannot fill the disk.
type inFlightUsage struct {
	mu    sync.Mutex
	bytes map[string]int64
}

// quotaReservation tracks the space used by one unfinished upload or copy. A nil reservation is unlimited.
type quotaReservation struct {
	inFlight *inFlightUsage
	roots    []quotaRoot
	capacity int64 // maximum size in bytes
	size     int64 // bytes used so far
}

// reserveQuota starts an upload or copy to name that will free less bytes by replacing a resource. expected is its
// size, or negative if unknown. The reservation is nil if no quota applies.
func (d *davRequest) reserveQuota(name string, less, expected int64) (*quotaReservation, error) {
	r := &quotaReservation{inFlight: &d.s.inFlight, roots: d.quotaRoots(name), capacity: math.MaxInt64}
	if len(r.roots) == 0 {
		return nil, nil
	}

	ctx, cancel := context.WithTimeout(d.r.Context(), writeWaitTimeout)
	defer cancel()
	for _, in := range r.roots {
		file, err := in.open(ctx)
		if err != nil {
			return nil, err
		}
		file.f.Close()
		r.capacity = min(r.capacity, (max(in.limit-file.used, 0)+less)/quotaBlock*quotaBlock)
	}

	if expected > r.capacity {
		return nil, errOverQuota()
	}
	return r, nil
}

// add accounts for n more bytes, or fails if they exceed the quota.
func (r *quotaReservation) add(n int64) error {
	if r == nil {
		return nil
	}
	if n > r.capacity-r.size {
		return errOverQuota()
	}

	r.inFlight.mu.Lock()
	defer r.inFlight.mu.Unlock()
	for _, in := range r.roots {
		if r.inFlight.bytes[in.path]+n > max(in.limit, r.capacity) {
			return errOverQuota()
		}
	}

	r.size += n
	for _, in := range r.roots {
		r.inFlight.bytes[in.path] += n
	}
	return nil
}

// reserved returns the number of bytes accounted for so far.
func (r *quotaReservation) reserved() int64 {
	if r == nil {
		return 0
	}
	return r.size
}

// release ends the reservation.
func (r *quotaReservation) release() {
	if r == nil {
		return
	}
	r.inFlight.mu.Lock()
	defer r.inFlight.mu.Unlock()
	for _, in := range r.roots {
		r.inFlight.bytes[in.path] -= r.size
		if r.inFlight.bytes[in.path] == 0 {
			delete(r.inFlight.bytes, in.path)
		}
	}
}

package webdav

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// quotaFile is the name of the file, in each quota root, that records how many bytes are in use. Every writer, in any
// process on any machine, holds an flock on it while updating the usage and changing a directory entry. Two uploads
// therefore cannot both take the last free space, and the usage survives a crash. A periodic recount corrects for other
// programs, for writes lost in a power failure, and for files that are not charged when written (those in .cohort-dav
// and .cohort-sync).
const quotaFile = reservedPrefix + "quota"

// usageFile is an open quotaFile. It stays locked until f is closed.
type usageFile struct {
	f         *os.File
	used      int64     // bytes in use
	churn     int64     // cumulative bytes added, removed or moved
	scannedAt time.Time // time of the last full scan
	before    int64     // value of used before charge
}

// usageFormat is the format of a quotaFile. Its length is fixed, so one write replaces the whole content.
const usageFormat = "%019d %019d %019d\n"

// open locks and reads the usage file, waiting until ctx is done. If the file is new or corrupt, open scans the
// directory while other writers wait.
func (r quotaRoot) open(ctx context.Context) (*usageFile, error) {
	f, err := r.tree.openFile(join(r.name, quotaFile), os.O_RDWR|os.O_CREATE, 0o660) // not world-readable: any reader could hold the lock
	if err != nil {
		return nil, err
	}

	file := &usageFile{f: f}
	if err = lockFile(ctx, f); err == nil {
		err = file.read(ctx, r)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("read quota usage of %s: %w", r.path, err)
	}
	return file, nil
}

// lockFile takes an exclusive flock. It polls, because a blocking flock cannot be canceled.
func lockFile(ctx context.Context, f *os.File) error {
	for pause := 50 * time.Microsecond; ; pause = min(2*pause, 10*time.Millisecond) {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) && !errors.Is(err, unix.EINTR) {
			return err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (f *usageFile) read(ctx context.Context, r quotaRoot) error {
	text := make([]byte, len(fmt.Sprintf(usageFormat, 0, 0, 0)))
	if _, err := f.f.ReadAt(text, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}

	var seconds int64
	if _, err := fmt.Sscanf(string(text), usageFormat, &f.used, &f.churn, &seconds); err == nil {
		f.scannedAt = time.Unix(seconds, 0)
		return nil
	}

	used, err := r.tree.measure(ctx, r.name)
	if err != nil {
		return err
	}

	f.used = used
	f.churn = 0
	f.scannedAt = time.Now()
	return f.write()
}

func (f *usageFile) write() error {
	f.used = max(f.used, 0)
	_, err := f.f.WriteAt(fmt.Appendf(nil, usageFormat, f.used, f.churn, f.scannedAt.Unix()), 0)
	return err
}

// charge records a change before it is made, or fails if it would exceed the quota. A change that does not increase
// usage is allowed even above the quota.
func (f *usageFile) charge(charge quotaCharge) error {
	f.before = f.used
	if charge.added > charge.removed && f.used+charge.added-charge.removed > charge.limit {
		return errOverQuota()
	}
	f.churn += charge.added + charge.removed
	if charge.moved {
		f.churn += f.used
	}
	f.used += charge.added - charge.removed
	return f.write()
}

// restore undoes charge. If the write fails, the next recount corrects the usage.
func (f *usageFile) restore() {
	f.used = f.before
	_ = f.write()
}

// recount scans the quota root and corrects the recorded usage, unless the last scan is more recent than after. Writers
// continue during the scan, which may or may not see their changes, so a difference no larger than those changes is
// left uncorrected.
func (r quotaRoot) recount(ctx context.Context, after time.Duration) error {
	prev, err := r.open(ctx)
	if err != nil {
		return err
	}
	prev.f.Close()

	if time.Since(prev.scannedAt).Abs() < after { // Abs, in case a clock was wrong
		return nil
	}

	found, err := r.tree.measure(ctx, r.name)
	if err != nil {
		return err
	}

	now, err := r.open(ctx)
	if err != nil {
		return err
	}
	defer now.f.Close()

	now.used = correctedUsage(now.used, found, now.churn-prev.churn)
	now.scannedAt = time.Now()
	return now.write()
}

// correctedUsage clamps the recorded usage to the range that a scan allows: found plus or minus the bytes that changed
// during the scan.
func correctedUsage(used, found, churn int64) int64 {
	return min(max(used, found-churn), found+churn)
}

// RunMaintenance does the background work of the shares until ctx is canceled. It recounts the usage of every share and
// home with a quota, at startup and then periodically, using at most about 2% of the time. It also finishes deletions
// that canceled requests left behind.
func (s *Server) RunMaintenance(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.purgeQueued(ctx) })
	for after := time.Duration(0); s.hasQuotas && ctx.Err() == nil; {
		start := time.Now()
		for _, r := range s.allQuotaRoots() {
			if err := r.recount(ctx, after); err != nil && ctx.Err() == nil {
				s.deps.Log.Warn("failed to recount quota usage", "dir", r.path, "err", err)
			}
		}
		after = max(10*time.Minute, 50*time.Since(start))
		select {
		case <-time.After(after):
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
}

// allQuotaRoots returns every share and home that has a quota.
func (s *Server) allQuotaRoots() (all []quotaRoot) {
	for _, m := range s.mounts {
		f, err := m.open()
		if err != nil {
			continue // the directory may be created later
		}
		if m.quota > 0 {
			all = append(all, newQuotaRoot(f, root, m.quota))
		}
		all = append(all, s.homesIn(m, f)...)
	}
	return all
}

// homesIn returns the homes in a share that have a quota.
func (s *Server) homesIn(m *mount, f *shareFS) (all []quotaRoot) {
	if len(s.cfg.HomeQuotas) == 0 {
		return nil
	}

	add := func(inside string) {
		home, user := s.homeOf(m, inside)
		if limit := s.homeQuota(user); home != "" && limit > 0 {
			all = append(all, newQuotaRoot(f, home, limit))
		}
	}

	add("-") // the share may itself be a home, or be inside one
	parent, ok := strings.CutPrefix(s.cfg.PrincipalBase, m.prefix+"/")
	if !ok {
		return all
	}

	parent = path.Dir(parent + "-")
	_ = f.forEachEntry(parent, func(base string, info fs.FileInfo) error { // a missing directory means that there are no homes yet
		if info.IsDir() && !isReserved(base) {
			add(join(join(parent, base), "-"))
		}
		return nil
	})
	return all
}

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
func (a quotaRoot) open(ctx context.Context) (*usageFile, error) {
	f, err := a.tree.openFile(join(a.name, quotaFile), os.O_RDWR|os.O_CREATE, 0o660) // not world-readable: any reader could hold the lock
	if err != nil {
		return nil, err
	}
	l := &usageFile{f: f}
	if err = lockFile(ctx, f); err == nil {
		err = l.read(ctx, a)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("read quota usage of %s: %w", a.path, err)
	}
	return l, nil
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

func (l *usageFile) read(ctx context.Context, a quotaRoot) error {
	text := make([]byte, len(fmt.Sprintf(usageFormat, 0, 0, 0)))
	if _, err := l.f.ReadAt(text, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	var seconds int64
	if _, err := fmt.Sscanf(string(text), usageFormat, &l.used, &l.churn, &seconds); err == nil {
		l.scannedAt = time.Unix(seconds, 0)
		return nil
	}
	used, err := a.tree.measure(ctx, a.name)
	if err != nil {
		return err
	}
	l.used = used
	l.churn = 0
	l.scannedAt = time.Now()
	return l.write()
}

func (l *usageFile) write() error {
	l.used = max(l.used, 0)
	_, err := l.f.WriteAt(fmt.Appendf(nil, usageFormat, l.used, l.churn, l.scannedAt.Unix()), 0)
	return err
}

// charge records a change before it is made, or fails if it would exceed the quota. A change that does not increase
// usage is allowed even above the quota.
func (l *usageFile) charge(b quotaCharge) error {
	l.before = l.used
	if b.added > b.removed && l.used+b.added-b.removed > b.limit {
		return errOverQuota()
	}
	l.churn += b.added + b.removed
	if b.moved {
		l.churn += l.used
	}
	l.used += b.added - b.removed
	return l.write()
}

// restore undoes charge. If the write fails, the next recount corrects the usage.
func (l *usageFile) restore() {
	l.used = l.before
	_ = l.write()
}

// recount scans the quota root and corrects the recorded usage, unless the last scan is more recent than after. Writers
// continue during the scan, which may or may not see their changes, so a difference no larger than those changes is
// left uncorrected.
func (a quotaRoot) recount(ctx context.Context, after time.Duration) error {
	prev, err := a.open(ctx)
	if err != nil {
		return err
	}
	prev.f.Close()
	if time.Since(prev.scannedAt).Abs() < after { // Abs, in case a clock was wrong
		return nil
	}
	found, err := a.tree.measure(ctx, a.name)
	if err != nil {
		return err
	}
	now, err := a.open(ctx)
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
		for _, a := range s.allQuotaRoots() {
			if err := a.recount(ctx, after); err != nil && ctx.Err() == nil {
				s.deps.Log.Warn("failed to recount quota usage", "dir", a.path, "err", err)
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
		t, err := m.open()
		if err != nil {
			continue // the directory may be created later
		}
		if m.quota > 0 {
			all = append(all, newQuotaRoot(t, root, m.quota))
		}
		all = append(all, s.homesIn(m, t)...)
	}
	return all
}

// homesIn returns the homes in a share that have a quota.
func (s *Server) homesIn(m *mount, t *shareFS) (all []quotaRoot) {
	if len(s.cfg.HomeQuotas) == 0 {
		return nil
	}
	add := func(inside string) {
		home, user := s.homeOf(m, inside)
		if limit := s.homeQuota(user); home != "" && limit > 0 {
			all = append(all, newQuotaRoot(t, home, limit))
		}
	}
	add("-") // the share may itself be a home, or be inside one
	parent, ok := strings.CutPrefix(s.cfg.PrincipalBase, m.prefix+"/")
	if !ok {
		return all
	}
	parent = path.Dir(parent + "-")
	_ = t.forEachEntry(parent, func(base string, info fs.FileInfo) error { // a missing directory means that there are no homes yet
		if info.IsDir() && !isReserved(base) {
			add(join(join(parent, base), "-"))
		}
		return nil
	})
	return all
}

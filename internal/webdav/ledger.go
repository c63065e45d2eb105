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
const quotaFile = reserved + "quota"

// usageFile is an open quotaFile. It stays locked until f is closed.
type ledger struct {
	f       *os.File
	used    int64     // bytes in use
	stirred int64     // cumulative bytes added, removed or moved
	counted time.Time // time of the last full scan
	before  int64     // value of used before charge
}

// usageFormat is the format of a quotaFile. Its length is fixed, so one write replaces the whole content.
const ledgerLine = "%019d %019d %019d\n"

// open locks and reads the usage file, waiting until ctx is done. If the file is new or corrupt, open scans the
// directory while other writers wait.
func (a area) open(ctx context.Context) (*ledger, error) {
	f, err := a.tree.openFile(join(a.name, quotaFile), os.O_RDWR|os.O_CREATE, 0o660) // not world-readable: any reader could hold the lock
	if err != nil {
		return nil, err
	}
	l := &ledger{f: f}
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

func (l *ledger) read(ctx context.Context, a area) error {
	text := make([]byte, len(fmt.Sprintf(ledgerLine, 0, 0, 0)))
	if _, err := l.f.ReadAt(text, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	var seconds int64
	if _, err := fmt.Sscanf(string(text), ledgerLine, &l.used, &l.stirred, &seconds); err == nil {
		l.counted = time.Unix(seconds, 0)
		return nil
	}
	used, err := a.tree.measure(ctx, a.name)
	if err != nil {
		return err
	}
	l.used, l.stirred, l.counted = used, 0, time.Now()
	return l.write()
}

func (l *ledger) write() error {
	l.used = max(l.used, 0)
	_, err := l.f.WriteAt(fmt.Appendf(nil, ledgerLine, l.used, l.stirred, l.counted.Unix()), 0)
	return err
}

// charge records a change before it is made, or fails if it would exceed the quota. A change that does not increase
// usage is allowed even above the quota.
func (l *ledger) charge(b bill) error {
	l.before = l.used
	if b.more > b.less && l.used+b.more-b.less > b.limit {
		return overQuota()
	}
	l.stirred += b.more + b.less
	if b.moved {
		l.stirred += l.used
	}
	l.used += b.more - b.less
	return l.write()
}

// restore undoes charge. If the write fails, the next recount corrects the usage.
func (l *ledger) restore() {
	l.used = l.before
	_ = l.write()
}

// recount scans the quota root and corrects the recorded usage, unless the last scan is more recent than after. Writers
// continue during the scan, which may or may not see their changes, so a difference no larger than those changes is
// left uncorrected.
func (a area) recount(ctx context.Context, after time.Duration) error {
	was, err := a.open(ctx)
	if err != nil {
		return err
	}
	was.f.Close()
	if time.Since(was.counted).Abs() < after { // Abs, in case a clock was wrong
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
	now.used = corrected(now.used, found, now.stirred-was.stirred)
	now.counted = time.Now()
	return now.write()
}

// correctedUsage clamps the recorded usage to the range that a scan allows: found plus or minus the bytes that changed
// during the scan.
func corrected(used, found, unsure int64) int64 {
	return min(max(used, found-unsure), found+unsure)
}

// RunMaintenance does the background work of the shares until ctx is canceled. It recounts the usage of every share and
// home with a quota, at startup and then periodically, using at most about 2% of the time. It also finishes deletions
// that canceled requests left behind.
func (s *Server) Count(ctx context.Context) {
	var emptying sync.WaitGroup
	defer emptying.Wait()
	emptying.Go(func() { s.emptyLeft(ctx) })
	for after := time.Duration(0); s.limited && ctx.Err() == nil; {
		began := time.Now()
		for _, a := range s.allAreas() {
			if err := a.recount(ctx, after); err != nil && ctx.Err() == nil {
				s.deps.Log.Warn("failed to recount quota usage", "dir", a.path, "err", err)
			}
		}
		after = max(10*time.Minute, 50*time.Since(began))
		select {
		case <-time.After(after):
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
}

// allQuotaRoots returns every share and home that has a quota.
func (s *Server) allAreas() (all []area) {
	for _, m := range s.mounts {
		t, err := m.open()
		if err != nil {
			continue // the directory may be created later
		}
		if m.quota > 0 {
			all = append(all, newArea(t, root, m.quota))
		}
		all = append(all, s.homesIn(m, t)...)
	}
	return all
}

// homesIn returns the homes in a share that have a quota.
func (s *Server) homesIn(m *mount, t *tree) (all []area) {
	if len(s.cfg.HomeQuotas) == 0 {
		return nil
	}
	add := func(inside string) {
		home, user := s.homeOf(m, inside)
		if limit := s.homeQuota(user); home != "" && limit > 0 {
			all = append(all, newArea(t, home, limit))
		}
	}
	add("-") // the share may itself be a home, or be inside one
	around, ok := strings.CutPrefix(s.cfg.PrincipalBase, m.prefix+"/")
	if !ok {
		return all
	}
	around = path.Dir(around + "-")
	_ = t.entries(around, func(base string, info fs.FileInfo) error { // a missing directory means that there are no homes yet
		if info.IsDir() && !kept(base) {
			add(join(join(around, base), "-"))
		}
		return nil
	})
	return all
}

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

// quotaFile is at the top of each area, and says how much is in it. All who write there lock it (flock) while they change a
// number in it and a name in the area, whichever process and machine they are: so two uploads cannot both take the last room,
// and the number is there after a restart, whatever ended the process. What other programs do, a loss of power has taken
// back, or a share did without a bill (files in .cohort-dav and .cohort-sync), the next count sees.
const quotaFile = reserved + "quota"

// ledger is that file, locked until f is closed.
type ledger struct {
	f       *os.File
	used    int64     // bytes that are in the area
	stirred int64     // bytes that ever came, went, or were moved
	counted time.Time // when all was counted last
	before  int64     // used, before charge
}

// ledgerLine is the whole content. It has the same length always, and is written at once.
const ledgerLine = "%019d %019d %019d\n"

// open waits for the ledger, until ctx ends. The first who opens it counts what is there, while the others wait.
func (a area) open(ctx context.Context) (*ledger, error) {
	f, err := a.tree.openFile(join(a.name, quotaFile), os.O_RDWR|os.O_CREATE, 0o660) // who can open it can keep it locked
	if err != nil {
		return nil, err
	}
	l := &ledger{f: f}
	if err = lockFile(ctx, f); err == nil {
		err = l.read(ctx, a)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("what is used of the quota of %s: %w", a.path, err)
	}
	return l, nil
}

// lockFile asks again and again, as a lock that is waited for cannot be given up.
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

// charge writes down what is about to happen, if there is room for it. What makes an area that is too full less so is fine.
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

// restore takes a charge back. Where that fails the next count does it.
func (l *ledger) restore() {
	l.used = l.before
	_ = l.write()
}

// recount corrects the ledger by what is there, if nobody has done so for a while. The share goes on meanwhile: what clients
// change is in the count or is not, so a number that differs by no more than that stays as it is.
func (a area) recount(ctx context.Context, after time.Duration) error {
	was, err := a.open(ctx)
	if err != nil {
		return err
	}
	was.f.Close()
	if time.Since(was.counted).Abs() < after { // a clock may have been wrong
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

// corrected is what is used where a count has found something else, and unsure is how much was changed while it was made.
func corrected(used, found, unsure int64) int64 {
	return min(max(used, found-unsure), found+unsure)
}

// Count keeps right what is known of how full the shares and homes with a quota are, until ctx ends. It looks at every file of
// them when it begins, and then again and again, in a fiftieth of the time. Meanwhile it removes what was deleted by requests
// that could not wait for it.
func (s *Server) Count(ctx context.Context) {
	var emptying sync.WaitGroup
	defer emptying.Wait()
	emptying.Go(func() { s.emptyLeft(ctx) })
	for after := time.Duration(0); s.limited && ctx.Err() == nil; {
		began := time.Now()
		for _, a := range s.allAreas() {
			if err := a.recount(ctx, after); err != nil && ctx.Err() == nil {
				s.deps.Log.Warn("quota not counted", "dir", a.path, "err", err)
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

// allAreas are the shares and homes that have a quota.
func (s *Server) allAreas() (all []area) {
	for _, m := range s.mounts {
		t, err := m.open()
		if err != nil {
			continue // it may come later
		}
		if m.quota > 0 {
			all = append(all, newArea(t, root, m.quota))
		}
		all = append(all, s.homesIn(m, t)...)
	}
	return all
}

// homesIn are the homes in a share that have a quota.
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
	add("-") // the share is a home itself, or in one
	around, ok := strings.CutPrefix(s.cfg.PrincipalBase, m.prefix+"/")
	if !ok {
		return all
	}
	around = path.Dir(around + "-")
	_ = t.entries(around, func(base string, info fs.FileInfo) error { // without the directory nobody has one yet
		if info.IsDir() && !kept(base) {
			add(join(join(around, base), "-"))
		}
		return nil
	})
	return all
}

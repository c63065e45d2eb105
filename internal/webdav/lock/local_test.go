package lock

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// Locks survive a restart, except for expired and removed ones. An incomplete last line in the journal is ignored.
func TestLocalLocksSurviveRestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "locks")
	ctx := t.Context()
	before := NewLocal(file)
	for token, ttl := range map[string]time.Duration{"short": time.Nanosecond, "long": time.Hour, "gone": time.Hour} {
		if _, err := before.Create(ctx, Lock{Token: token, Path: "/s/" + token, Owner: "<o/>", TTL: ttl}); err != nil {
			t.Fatal(err)
		}
	}

	if err := before.Unlock(ctx, "gone", "/s/gone", ""); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteString(`{"Gone":"lo`); err != nil {
		t.Fatal(err)
	}

	f.Close()
	for range 2 {
		after := NewLocal(file)
		got := after.List("/s", true)
		if len(got) != 1 || got[0].Token != "long" || got[0].Owner != "<o/>" {
			t.Fatalf("locks after a restart: %+v", got)
		}
	}
}

// A partially written journal line must not cause later locks to be lost.
func TestJournalRecoversFromPartialWrite(t *testing.T) {
	file := filepath.Join(t.TempDir(), "locks")
	locks := NewLocal(file)
	create := func(token string) error {
		_, err := locks.Create(t.Context(), Lock{Token: token, Path: "/s/" + token, TTL: time.Hour})
		return err
	}

	if err := create("before"); err != nil {
		t.Fatal(err)
	}
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}

	disk := locks.journal.file
	if _, err := disk.WriteString(`{"Lock":{"Tok`); err != nil {
		t.Fatal(err)
	}

	locks.journal.file = full
	if err := create("lost"); err == nil {
		t.Error("Create succeeded although the lock was not persisted")
	}

	if locks.journal.file == full {
		locks.journal.file = disk
	}
	if err := create("after"); err != nil {
		t.Fatal(err)
	}
	if left := NewLocal(file).List("/s", true); len(left) != 2 {
		t.Errorf("locks after a restart = %+v, want the locks from before and after the disk was full", left)
	}
}

// The journal is compacted, so its size stays bounded.
func TestJournalIsCompacted(t *testing.T) {
	file := filepath.Join(t.TempDir(), "locks")
	locks := NewLocal(file)
	for range 3000 {
		if _, err := locks.Create(t.Context(), Lock{Token: "t", Path: "/s", TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		if err := locks.Unlock(t.Context(), "t", "/s", ""); err != nil {
			t.Fatal(err)
		}
	}

	if info, err := os.Stat(file); err != nil || info.Size() > 200<<10 {
		t.Errorf("journal size = %v, %v", info.Size(), err)
	}
	if left := NewLocal(file).List("/s", true); len(left) > 1 {
		t.Errorf("locks after a restart: %+v", left)
	}
}

// If the journal cannot be read, the existing locks are unknown and all writes must be refused.
func TestAcquireFailsWhenJournalIsUnreadable(t *testing.T) {
	locks := NewLocal(t.TempDir()) // a directory
	if _, _, err := locks.Acquire(t.Context(), Claim{}); err == nil {
		t.Error("Acquire succeeded, want an error")
	}
}

func TestAcquireWaitsForOverlappingLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locks := NewLocal("")
		claim := func(ctx context.Context, targets ...Target) (func(), error) {
			release, _, err := locks.Acquire(ctx, Claim{Targets: targets})
			return release, err
		}

		first, err := claim(t.Context(), Target{"/s/a", true, AccessWrite})
		if err != nil {
			t.Fatal(err)
		}

		for _, free := range []Target{{"/s/ab", true, AccessWrite}, {"/s", false, AccessWrite}, {"/s/a", false, AccessMembers}} {
			release, err := claim(t.Context(), free)
			if err != nil {
				t.Fatal(err)
			}
			release()
		}

		for _, taken := range []Target{{"/s/a", false, AccessLock}, {"/s/a/b/c", false, AccessWrite}, {"/s", true, AccessWrite}} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := claim(ctx, taken); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Acquire(%+v): %v", taken, err)
			}
			cancel()
		}

		lock, err := claim(t.Context(), Target{"/s/c", false, AccessLock})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if _, err := claim(ctx, Target{"/s/c", false, AccessMembers}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a member is added while the collection is being locked: %v", err)
		}

		cancel()
		lock()
		done := make(chan error)
		go func() {
			release, err := claim(t.Context(), Target{"/s/a/b", false, AccessWrite})
			release()
			done <- err
		}()

		synctest.Wait()
		first()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestCreateEnforcesPerPrincipalLimit(t *testing.T) {
	locks := NewLocal("")
	for i := range davlock.MaxLocksPerPrincipal {
		if _, err := locks.Create(t.Context(), Lock{Token: fmt.Sprint(i), Path: fmt.Sprintf("/s/%d", i), TTL: 1e12}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := locks.Create(t.Context(), Lock{Token: "more", Path: "/s/more", TTL: 1e12}); err != ErrTooManyLocks {
		t.Errorf("Create above the limit = %v, want ErrTooManyLocks", err)
	}
}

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

// Locks outlive a restart; what has expired or was unlocked does not, nor does a torn line hurt.
func TestLocksAreKept(t *testing.T) {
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

// A line that the disk took half of takes no later lock with it.
func TestLocksAfterAFullDisk(t *testing.T) {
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
		t.Error("a lock is granted that is not kept")
	}
	if locks.journal.file == full {
		locks.journal.file = disk
	}
	if err := create("after"); err != nil {
		t.Fatal(err)
	}
	if left := NewLocal(file).List("/s", true); len(left) != 2 {
		t.Errorf("after a restart there are %+v, want the locks from before and after the disk was full", left)
	}
}

// The file does not grow without end.
func TestJournalIsRewritten(t *testing.T) {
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
		t.Errorf("%v, %v", info.Size(), err)
	}
	if left := NewLocal(file).List("/s", true); len(left) > 1 {
		t.Errorf("left: %+v", left)
	}
}

// A table that cannot be read lets nobody write: what it locks is not known.
func TestLocksThatCannotBeRead(t *testing.T) {
	locks := NewLocal(t.TempDir()) // a directory
	if _, _, err := locks.Hold(t.Context(), Claim{}); err == nil {
		t.Error("Hold succeeds")
	}
}

func TestHoldWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locks := NewLocal("")
		claim := func(ctx context.Context, targets ...Target) (func(), error) {
			release, _, err := locks.Hold(ctx, Claim{Targets: targets})
			return release, err
		}
		first, err := claim(t.Context(), Target{"/s/a", true, NeedWrite})
		if err != nil {
			t.Fatal(err)
		}
		for _, free := range []Target{{"/s/ab", true, NeedWrite}, {"/s", false, NeedWrite}, {"/s/a", false, NeedMembers}} {
			release, err := claim(t.Context(), free)
			if err != nil {
				t.Fatal(err)
			}
			release()
		}
		for _, taken := range []Target{{"/s/a", false, NeedNothing}, {"/s/a/b/c", false, NeedWrite}, {"/s", true, NeedWrite}} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := claim(ctx, taken); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Hold(%+v): %v", taken, err)
			}
			cancel()
		}
		lock, err := claim(t.Context(), Target{"/s/c", false, NeedNothing})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if _, err := claim(ctx, Target{"/s/c", false, NeedMembers}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a member is added while the collection is being locked: %v", err)
		}
		cancel()
		lock()
		done := make(chan error)
		go func() {
			release, err := claim(t.Context(), Target{"/s/a/b", false, NeedWrite})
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

func TestManyLocks(t *testing.T) {
	locks := NewLocal("")
	for i := range davlock.MostOfPrincipal {
		if _, err := locks.Create(t.Context(), Lock{Token: fmt.Sprint(i), Path: fmt.Sprintf("/s/%d", i), TTL: 1e12}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := locks.Create(t.Context(), Lock{Token: "more", Path: "/s/more", TTL: 1e12}); err != ErrTooManyLocks {
		t.Errorf("one lock too many: %v", err)
	}
}

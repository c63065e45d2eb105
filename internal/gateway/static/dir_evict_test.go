package static

import (
	"errors"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"
)

func TestEvictedDirectoryIsClosedWithoutGarbageCollection(t *testing.T) {
	dir := newRootDir(t.TempDir())
	h, err := dir.open(time.Now())
	if err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(*testing.T) { dir.forget() }) // waits for the goroutines that forget starts
	if _, err := h.root.Stat("."); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("Stat through the handle of an evicted directory = %v, want %v", err, fs.ErrClosed)
	}
}

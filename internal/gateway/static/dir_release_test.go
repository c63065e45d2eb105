package static

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
)

func TestReleasedDirectoryServesWithoutKeepingHandle(t *testing.T) {
	d := &rootDir{path: t.TempDir()}
	if err := os.WriteFile(filepath.Join(d.path, "file"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	d.release()
	f, err := d.openFile("file", nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	if d.handle.Load() != nil {
		t.Error("a request in flight has left the directory open")
	}
}

func TestReleaseFailsNoConcurrentOpen(t *testing.T) {
	dir := t.TempDir()
	for range 500 {
		d := &rootDir{path: dir}
		var wg sync.WaitGroup
		for i := range 20 {
			f, err := d.openFile("", nil, time.Now())
			if err != nil {
				t.Fatal(err)
			}
			f.Close()
			if i == 0 {
				wg.Go(d.release)
			}
		}
		wg.Wait()
	}
}

func TestEvictedDocrootsKeepNoHandle(t *testing.T) {
	_, srv := newSite(t, Config{})
	parent := t.TempDir()
	var roots []*rootDir // as cached files keep them
	for i := range maxDocroots + 10 {
		d := srv.docroot(filepath.Join(parent, strconv.Itoa(i)))
		if err := os.Mkdir(d.path, 0o700); err != nil {
			t.Fatal(err)
		}
		if _, err := d.open(time.Now()); err != nil {
			t.Fatal(err)
		}
		roots = append(roots, d)
	}

	open := slices.DeleteFunc(roots, func(d *rootDir) bool { return d.handle.Load() == nil })
	if len(open) > maxDocroots {
		t.Errorf("%d directories are open, want at most %d", len(open), maxDocroots)
	}
}

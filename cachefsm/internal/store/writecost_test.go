package store

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

// threadWriteBytes returns the bytes that Linux counts as written to storage by the calling thread.
func threadWriteBytes(t *testing.T) (n int) {
	t.Helper()
	b, _ := os.ReadFile("/proc/thread-self/io") // an error leaves nothing to parse
	_, value, _ := strings.Cut(string(b), "\nwrite_bytes:")
	if _, err := fmt.Sscan(value, &n); err != nil {
		t.Skip("the kernel has no I/O accounting")
	}
	return n
}

// requireKnownAccounting skips the test unless the file system of dir charges a thread only for the pages that it changes.
// FUSE counts a page twice, btrfs adds its own trees, tmpfs counts nothing, and an overlay hides what is below it.
func requireKnownAccounting(t *testing.T, dir string) {
	t.Helper()
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		t.Fatal(err)
	}
	if kind := uint32(fs.Type); kind != unix.EXT4_SUPER_MAGIC {
		t.Skipf("needs ext4; the temporary directory is on a file system of type %#x", kind)
	}
}

// Appending a lease renewal writes a leaf, its branch, the list of buckets and a meta page, and sometimes a second leaf.
func TestSmallAppendWritesFourPages(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const history, appends = 800, 16 // history is the longest log of a control group
	dir, last := t.TempDir(), uint64(0)
	requireKnownAccounting(t, dir)

	for _, state := range []string{"new file", "cold page cache"} {
		d, err := openQuietly(dir)
		if err != nil {
			t.Fatal(err)
		}

		store := func(n int) {
			entries := make([]*raft.Log, n)
			for i := range entries {
				last++
				entries[i] = &raft.Log{Index: last, Term: 1, Data: entryWith(make([]byte, 110))}
			}
			if err := d.StoreLogs(entries); err != nil {
				t.Fatal(err)
			}
		}

		if last == 0 {
			store(history)
		}
		pages := make([]int, appends)

		for i := range pages {
			before := threadWriteBytes(t)
			store(1)
			pages[i] = (threadWriteBytes(t) - before) / os.Getpagesize()
		}

		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		// Each of the two syncs may also write the inode, and an append that grows the file writes more.
		if slices.Sort(pages); pages[appends/2] > 4+2 {
			t.Errorf("%s: the appends wrote %v pages, want a median of 4 to 6", state, pages)
		}
		evictFromPageCache(filepath.Join(dir, "log.db"))
	}
}

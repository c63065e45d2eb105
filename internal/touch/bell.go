package touch

import (
	"os"
	"slices"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// bell rings when the kernel tells of something in one of the directories. It watches those rather than the files, which
// editors and programs that install exchange for others.
type bell struct {
	kernel *fsnotify.Watcher // nil: it tells nothing
	dirs   []string
	hung   map[string]os.FileInfo // as they were when they were last watched
	wg     sync.WaitGroup
}

// newBell is a bell for directories, which rings once it hangs there. With an error it never does.
func newBell(dirs []string, ring func()) (*bell, error) {
	b := &bell{dirs: dirs, hung: map[string]os.FileInfo{}}
	kernel, err := fsnotify.NewWatcher()
	if err != nil {
		return b, err
	}
	b.kernel = kernel
	b.wg.Go(func() {
		for {
			select {
			case _, open := <-kernel.Events:
				if !open {
					return
				}
			case _, open := <-kernel.Errors: // more has happened than it could tell, or a directory is gone
				if !open {
					return
				}
			}
			ring()
		}
	})
	return b, nil
}

// hang watches directories that have come, or have come again. Those that are not there, or that the kernel watches no
// more of, are tried again at the next call. It may take for ever, and close with it, where a file system does not answer.
func (b *bell) hang() {
	if b.kernel == nil {
		return
	}
	watched := b.kernel.WatchList()
	for _, dir := range b.dirs {
		info, err := os.Stat(dir)
		was := b.hung[dir]
		if err == nil && was != nil && os.SameFile(was, info) && slices.Contains(watched, dir) {
			continue // else it may be another one with the same inode
		}
		if was != nil {
			b.kernel.Remove(dir) //nolint:errcheck // the kernel may have done so
			delete(b.hung, dir)
		}
		if err == nil && b.kernel.Add(dir) == nil {
			b.hung[dir] = info
		}
	}
}

func (b *bell) close() {
	if b.kernel != nil {
		b.kernel.Close() //nolint:errcheck // there is nothing to lose
	}
	b.wg.Wait()
}

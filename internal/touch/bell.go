package touch

import (
	"os"
	"slices"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// dirNotifier calls a function when inotify reports activity in one of a set of directories. It watches directories
// rather than files, because editors and installers replace files.
type bell struct {
	kernel *fsnotify.Watcher // nil if inotify is unavailable
	dirs   []string
	hung   map[string]os.FileInfo // the watched directories, as they were when their watches were added
	wg     sync.WaitGroup
}

// newDirNotifier returns a notifier for dirs, which becomes active once addWatches is called. If the error is not nil,
// the returned notifier is valid but never fires.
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
			case _, open := <-kernel.Errors: // event queue overflow, or a directory was removed
				if !open {
					return
				}
			}
			ring()
		}
	})
	return b, nil
}

// addWatches adds watches for directories that have been created or replaced. Missing directories and lost watches are
// retried on the next call. On an unresponsive file system it can block indefinitely, and so can close.
func (b *bell) hang() {
	if b.kernel == nil {
		return
	}
	watched := b.kernel.WatchList()
	for _, dir := range b.dirs {
		info, err := os.Stat(dir)
		was := b.hung[dir]
		if err == nil && was != nil && os.SameFile(was, info) && slices.Contains(watched, dir) {
			continue // the watch list is checked too, because a new directory may reuse the inode
		}
		if was != nil {
			b.kernel.Remove(dir) //nolint:errcheck // the kernel may have removed the watch already
			delete(b.hung, dir)
		}
		if err == nil && b.kernel.Add(dir) == nil {
			b.hung[dir] = info
		}
	}
}

func (b *bell) close() {
	if b.kernel != nil {
		b.kernel.Close() //nolint:errcheck // no data can be lost
	}
	b.wg.Wait()
}

package touch

import (
	"os"
	"slices"
	"sync"

	"github.com/fsnotify/fsnotify"
)

// dirNotifier calls a function when inotify reports activity in one of a set of directories. It watches directories
// rather than files, because editors and installers replace files.
type dirNotifier struct {
	watcher *fsnotify.Watcher // nil if inotify is unavailable
	dirs    []string
	watched map[string]os.FileInfo // the watched directories, as they were when their watches were added
	wg      sync.WaitGroup
}

// newDirNotifier returns a notifier for dirs, which becomes active once addWatches is called. If the error is not nil,
// the returned notifier is valid but never fires.
func newDirNotifier(dirs []string, notify func()) (*dirNotifier, error) {
	notifier := &dirNotifier{dirs: dirs, watched: map[string]os.FileInfo{}}
	watcher, err := fsnotify.NewWatcher()
	if err != nil {
		return notifier, err
	}

	notifier.watcher = watcher
	notifier.wg.Go(func() {
		for {
			select {
			case _, open := <-watcher.Events:
				if !open {
					return
				}
			case _, open := <-watcher.Errors: // event queue overflow, or a directory was removed
				if !open {
					return
				}
			}
			notify()
		}
	})
	return notifier, nil
}

// addWatches adds watches for directories that have been created or replaced. Missing directories and lost watches are
// retried on the next call. On an unresponsive file system it can block indefinitely, and so can close.
func (n *dirNotifier) addWatches() {
	if n.watcher == nil {
		return
	}

	watched := n.watcher.WatchList()
	for _, dir := range n.dirs {
		info, err := os.Stat(dir)
		was := n.watched[dir]
		if err == nil && was != nil && os.SameFile(was, info) && slices.Contains(watched, dir) {
			continue // the watch list is checked too, because a new directory may reuse the inode
		}
		if was != nil {
			n.watcher.Remove(dir) // the kernel may have removed the watch already
			delete(n.watched, dir)
		}
		if err == nil && n.watcher.Add(dir) == nil {
			n.watched[dir] = info
		}
	}
}

func (n *dirNotifier) close() {
	if n.watcher != nil {
		n.watcher.Close() // no data can be lost
	}
	n.wg.Wait()
}

// Package touch runs commands when files change.
//
// A Watcher records each file's metadata when its command starts. It scans all files shortly after inotify reports
// activity in one of their directories. It also scans once per second, which covers new directories and file systems
// without inotify. Only the scanned metadata decides whether a command runs, so a change during a command is not lost
// and no change runs a command twice.
//
// Writing a file takes several steps, such as truncating it and filling it again, and a scan can occur between them.
// A change therefore counts only when a later scan finds it too, and the metadata of that later scan is recorded.
package touch

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

const (
	pollInterval    = time.Second            // interval between scans without a notification
	debounceDelay   = 100 * time.Millisecond // delay from a notification to the scan, and from a file's first change to its event
	maxParallelRuns = 16                     // max concurrent runs of one command with Parallel
	fsTimeout       = time.Second            // how long startup and shutdown wait for an unresponsive file system
)

// File is a watched file and the command to run when it changes.
type File struct {
	Path    string
	Command string
	Legion  string // if set, the command runs only while this node is the legion's lord
	Where   string // file:line, for messages
}

// Overlap is the policy for an event that occurs while the file's command is still running.
type Overlap uint8

// The overlap policies.
const (
	Queue    Overlap = iota // run the command once more after it exits, however many events occurred
	Skip                    // ignore the event
	Parallel                // start another run concurrently
)

var overlapNames = [...]string{"queue", "skip", "parallel"}

// String returns the policy's name.
func (o Overlap) String() string {
	if int(o) < len(overlapNames) {
		return overlapNames[o]
	}
	return "unknown"
}

// ParseOverlap returns the policy with the given name.
func ParseOverlap(name string) (o Overlap, ok bool) {
	i := slices.Index(overlapNames[:], name)
	return Overlap(max(i, 0)), i >= 0
}

// Config lists the files to watch and how to run their commands.
type Config struct {
	Files   []File
	Shared  []File // files whose changes on any node run the command on this one; see ClusterRunner
	On      Event  // events that run a command; 0 means Created and Modified
	Overlap Overlap
	Timeout time.Duration // kill a command after this time; 0 means no timeout
}

// Watcher runs commands when local files change. All of its goroutines have exited when Run returns, except for a scan
// that is blocked on an unresponsive file system. Such a scan cannot be interrupted and must not block node startup or
// shutdown.
type Watcher struct {
	cfg Config
	commandRunner
	stamp         func(path string) Stamp // may block indefinitely
	notifications chan struct{}           // signals that a file may have changed
	files         []*fileState
	wg            sync.WaitGroup // running commands

	scans     chan scanResult // receives the result of the scan in progress
	scanning  bool            // a scan is in progress; used by New, then only by Run
	scanTicks int             // poll ticks since the scan in progress started

	mu        sync.Mutex // guards handedOff and the state of the files
	handedOff bool       // a new binary is taking over and will handle the remaining events
}

// fileState tracks one watched file. An event is pending when done and seen differ.
type fileState struct {
	File
	known bool  // false until the first scan; done is valid only if true
	done  Stamp // the file when its command last started or an event was skipped
	seen  Stamp // the file at the end of its last debounce delay
	runs  int

	changedAt time.Time // start of the first scan that found the file different from seen; zero if they are equal
}

// scanResult is the result of one scan of all files.
type scanResult struct {
	files   []Stamp // in the order of Watcher.files
	started time.Time
}

// New returns a Watcher and performs its first scan. After an upgrade, known is the previous binary's result of
// [Watcher.Stamps]; any change since then is an event.
func New(cfg Config, executor Executor, known map[string]Stamp, log *slog.Logger) *Watcher {
	return newWatcher(cfg, stampOf, executor, known, log)
}

func newWatcher(cfg Config, stamp func(string) Stamp, executor Executor, known map[string]Stamp, log *slog.Logger) *Watcher {
	cfg.On = cmp.Or(cfg.On, Created|Modified)
	w := &Watcher{
		cfg: cfg, commandRunner: commandRunner{executor, cfg.Timeout, log}, stamp: stamp,
		notifications: make(chan struct{}, 1), scans: make(chan scanResult, 1),
	}

	for _, f := range cfg.Files {
		was, ok := known[f.key()]
		w.files = append(w.files, &fileState{File: f, known: ok, done: was, seen: was})
	}

	w.startScan(&dirNotifier{})
	select {
	case s := <-w.scans:
		w.recordScan(s)
	case <-time.After(fsTimeout): // Run collects the result later
	}
	return w
}

// key identifies the entry across upgrades and restarts. Its format must not change.
func (f File) key() string { return f.Legion + " " + f.Path + " " + f.Command }

// Stamps returns each file's Stamp from when its command last started, for the new binary in an upgrade. Call it after
// Run has returned.
func (w *Watcher) Stamps() map[string]Stamp {
	w.mu.Lock()
	defer w.mu.Unlock()
	known := map[string]Stamp{}
	for _, file := range w.files {
		if file.known {
			known[file.key()] = file.done
		}
	}
	return known
}

// Run watches the files until ctx is canceled, and then stops any running commands.
func (w *Watcher) Run(ctx context.Context, ready func()) error {
	defer w.wg.Wait()
	notifier, err := newDirNotifier(w.dirs(), w.notify)
	if err != nil {
		w.log.Warn("inotify is unavailable; polling watched files every second", "err", err)
	}
	defer w.closeNotifier(notifier)
	ready()
	return w.watch(ctx, notifier)
}

// closeNotifier closes the notifier once the scan in progress has finished. It waits for at most fsTimeout.
func (w *Watcher) closeNotifier(notifier *dirNotifier) {
	down := make(chan struct{})
	go func() {
		defer close(down)
		if w.scanning {
			<-w.scans
		}
		notifier.close()
	}()
	select {
	case <-down:
	case <-time.After(fsTimeout):
	}
}

// dirs returns the directories that contain the watched files.
func (w *Watcher) dirs() []string {
	dirs := map[string]bool{}
	for _, file := range w.files {
		dirs[filepath.Dir(file.Path)] = true
	}
	return slices.Sorted(maps.Keys(dirs))
}

// notify signals that a file may have changed. It never blocks.
func (w *Watcher) notify() {
	select {
	case w.notifications <- struct{}{}:
	default:
	}
}

func (w *Watcher) watch(ctx context.Context, notifier *dirNotifier) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	var debounced <-chan time.Time // nil unless a notification is pending
	w.startScan(notifier)

	for w.notify(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if w.startScan(notifier) {
				continue
			}
			w.scanTicks++
			if w.scanTicks == 2 { // at the first tick, the scan may have only just started
				w.log.Warn("file system is not responding; changes to watched files are not detected until it recovers", "dirs", w.dirs())
			}
		case <-w.notifications:
			if debounced == nil {
				debounced = time.After(debounceDelay)
			}
		case <-debounced:
			debounced = nil
			if !w.startScan(notifier) { // the scan in progress may have missed the change, so retry
				debounced = time.After(debounceDelay)
			}
		case s := <-w.scans:
			if changing := w.recordScan(s); changing {
				w.notify()
			}
			w.startCommands(ctx)
		}
	}
}

// startScan starts a scan of all files in a new goroutine. It returns false if a scan is already in progress. The scan
// holds no lock and is never waited for indefinitely, because it can block forever on an unreachable network mount.
func (w *Watcher) startScan(notifier *dirNotifier) bool {
	if w.scanning {
		return false
	}

	w.scanning = true
	go func() {
		notifier.addWatches()
		s := scanResult{started: time.Now()}
		for _, file := range w.files {
			s.files = append(s.files, w.stamp(file.Path))
		}
		w.scans <- s
	}()
	return true
}

// recordScan stores the result of a scan and reports whether any file is still within its debounce delay.
// Each file has its own delay, because a notification may concern any file in the directory, such as a busy log.
func (w *Watcher) recordScan(s scanResult) (changing bool) {
	w.scanning = false
	w.scanTicks = 0
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, file := range w.files {
		current := s.files[i]
		switch {
		case !file.known:
			file.known = true
			file.done = current
			file.seen = current
		case current == file.seen:
			file.changedAt = time.Time{}
		case file.changedAt.IsZero():
			file.changedAt = s.started
		case s.started.Sub(file.changedAt) >= debounceDelay:
			file.seen = current
			file.changedAt = time.Time{}
		}
		changing = changing || !file.changedAt.IsZero()
	}
	return changing
}

// startCommands starts the commands of all changed files.
func (w *Watcher) startCommands(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, file := range w.files {
		if event, from, ok := w.claimEvent(file); ok {
			file.runs++
			w.wg.Go(func() { w.runCommands(ctx, file, event, from) })
		}
	}
}

// claimEvent reports whether the file's command should start now, and for which event. If so, it marks the event as
// handled. The caller must hold mu.
func (w *Watcher) claimEvent(file *fileState) (event Event, from Stamp, ok bool) {
	from = file.done
	event = eventBetween(file.done, file.seen)
	switch {
	case event == 0 || w.handedOff:
		return 0, from, false
	case event&w.cfg.On == 0: // this kind of event is not enabled
	case w.mayStart(file):
		file.done = file.seen
		return event, from, true
	case w.cfg.Overlap != Skip:
		return 0, from, false // stays pending until a running command exits
	default:
		w.log.Warn("file touched while its command is still running; skipping the event", "file", file.Path, "event", event.String())
	}

	file.done = file.seen
	return 0, from, false
}

// mayStart reports whether the overlap policy admits another run of the file's command. The caller must hold mu.
func (w *Watcher) mayStart(file *fileState) bool {
	runs := file.runs + w.inheritedRuns(file.File)
	return runs == 0 || (w.cfg.Overlap == Parallel && runs < maxParallelRuns)
}

// runCommands runs the file's command, and repeats it for events that occur in the meantime.
func (w *Watcher) runCommands(ctx context.Context, file *fileState, event Event, from Stamp) {
	for ok := true; ok; {
		started := w.runCommand(ctx, file.File, event.String())
		w.mu.Lock()
		file.runs--
		if !started {
			file.done = from
			w.handedOff = true
		}

		ok = false
		if ctx.Err() == nil {
			if event, from, ok = w.claimEvent(file); ok {
				file.runs++
			}
		}
		w.mu.Unlock()
	}
}

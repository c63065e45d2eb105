// Package touch runs commands when files change.
//
// A Watcher records each file's metadata when its command starts. It scans all files shortly after inotify reports
// activity in one of their directories. It also scans once per second, which covers new directories and file systems
// without inotify. Only the scanned metadata decides whether a command runs, so a change during a command is not lost
// and no change runs a command twice.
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

	"github.com/cohortd/cohort/daemons"
)

const (
	lookEvery  = time.Second            // interval between scans without a notification
	settle     = 100 * time.Millisecond // delay from the first notification to the scan; changes in between count as one event
	mostCopies = 16                     // max concurrent runs of one command with Parallel
	patience   = time.Second            // how long startup and shutdown wait for an unresponsive file system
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
	commands
	stamp func(path string) Stamp // may block indefinitely
	signs chan struct{}           // signals that a file may have changed
	all   []*watch
	wg    sync.WaitGroup // running commands

	found   chan sight // receives the result of the scan in progress
	looking bool       // a scan is in progress; used by New, then only by Run
	late    int        // poll ticks since the scan in progress started

	mu   sync.Mutex // guards handedOff and the state of the files
	over bool       // a new binary is taking over and will handle the remaining events
}

// fileState tracks one watched file. An event is pending when done and seen differ.
type watch struct {
	File
	known bool  // false until the first scan; done is valid only if true
	done  Stamp // the file when its command last started or an event was skipped
	seen  Stamp // the file at the last scan
	runs  int
}

// scanResult is the result of one scan of all files.
type sight struct {
	files   []Stamp // in the order of Watcher.files
	settled bool    // the scan followed the debounce delay, so commands may start
}

// New returns a Watcher and performs its first scan. run must run a command and return when it has exited. After an
// upgrade, known is the previous binary's result of [Watcher.Stamps]; any change since then is an event.
func New(cfg Config, run func(context.Context, daemons.Job) daemons.Outcome, known map[string]Stamp, log *slog.Logger) *Watcher {
	return newWatcher(cfg, stampOf, run, known, log)
}

func newWatcher(cfg Config, stamp func(string) Stamp, run func(context.Context, daemons.Job) daemons.Outcome, known map[string]Stamp, log *slog.Logger) *Watcher {
	cfg.On = cmp.Or(cfg.On, Created|Modified)
	w := &Watcher{
		cfg: cfg, commands: commands{run, cfg.Timeout, log}, stamp: stamp,
		signs: make(chan struct{}, 1), found: make(chan sight, 1),
	}
	for _, f := range cfg.Files {
		was, ok := known[f.key()]
		w.all = append(w.all, &watch{File: f, known: ok, done: was})
	}
	w.look(&bell{}, false)
	select {
	case s := <-w.found:
		w.note(s)
	case <-time.After(patience): // Run collects the result later
	}
	return w
}

// key identifies the entry across upgrades and restarts. Its format must not change.
func (f File) key() string { return f.Legion + " " + f.Path + " " + f.Command }

// Stamps returns each file's Stamp from when its command last started, for the new binary in an upgrade. Call it after
// Run has returned.
func (w *Watcher) Known() map[string]Stamp {
	w.mu.Lock()
	defer w.mu.Unlock()
	known := map[string]Stamp{}
	for _, one := range w.all {
		if one.known {
			known[one.key()] = one.done
		}
	}
	return known
}

// Run watches the files until ctx is canceled, and then stops any running commands.
func (w *Watcher) Run(ctx context.Context, ready func()) error {
	defer w.wg.Wait()
	bell, err := newBell(w.dirs(), w.sign)
	if err != nil {
		w.log.Warn("inotify is unavailable; polling watched files every second", "err", err)
	}
	defer w.takeDown(bell)
	ready()
	return w.watch(ctx, bell)
}

// closeNotifier closes the notifier once the scan in progress has finished. It waits for at most fsTimeout.
func (w *Watcher) takeDown(bell *bell) {
	down := make(chan struct{})
	go func() {
		defer close(down)
		if w.looking {
			<-w.found
		}
		bell.close()
	}()
	select {
	case <-down:
	case <-time.After(patience):
	}
}

// dirs returns the directories that contain the watched files.
func (w *Watcher) dirs() []string {
	dirs := map[string]bool{}
	for _, one := range w.all {
		dirs[filepath.Dir(one.Path)] = true
	}
	return slices.Sorted(maps.Keys(dirs))
}

// notify signals that a file may have changed. It never blocks.
func (w *Watcher) sign() {
	select {
	case w.signs <- struct{}{}:
	default:
	}
}

func (w *Watcher) watch(ctx context.Context, bell *bell) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var settled <-chan time.Time // nil unless a notification is pending
	w.look(bell, false)
	for w.sign(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if w.look(bell, false) {
				continue
			}
			if w.late++; w.late == 2 { // at the first tick, the scan may have only just started
				w.log.Warn("file system is not responding; changes to watched files are not detected until it recovers", "dirs", w.dirs())
			}
		case <-w.signs:
			if settled == nil {
				settled = time.After(settle)
			}
		case <-settled:
			settled = nil
			if !w.look(bell, true) { // the scan in progress may have missed the change, so retry
				settled = time.After(settle)
			}
		case s := <-w.found:
			news := w.note(s)
			if s.settled {
				w.answer(ctx)
			} else if news {
				w.sign()
			}
		}
	}
}

// startScan starts a scan of all files in a new goroutine. It returns false if a scan is already in progress. The scan
// holds no lock and is never waited for indefinitely, because it can block forever on an unreachable network mount.
func (w *Watcher) look(bell *bell, settled bool) bool {
	if w.looking {
		return false
	}
	w.looking = true
	go func() {
		bell.hang()
		s := sight{settled: settled}
		for _, one := range w.all {
			s.files = append(s.files, w.stamp(one.Path))
		}
		w.found <- s
	}()
	return true
}

// recordScan stores the result of a scan and reports whether any event is pending.
func (w *Watcher) note(s sight) (news bool) {
	w.looking, w.late = false, 0
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, one := range w.all {
		one.seen = s.files[i]
		if !one.known {
			one.known, one.done = true, one.seen
		}
		news = news || one.seen != one.done
	}
	return news
}

// startCommands starts the commands of all changed files.
func (w *Watcher) answer(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, one := range w.all {
		if event, from, ok := w.due(one); ok {
			one.runs++
			w.wg.Go(func() { w.serve(ctx, one, event, from) })
		}
	}
}

// claimEvent reports whether the file's command should start now, and for which event. If so, it marks the event as
// handled. The caller must hold mu.
func (w *Watcher) due(one *watch) (event Event, from Stamp, ok bool) {
	from, event = one.done, change(one.done, one.seen)
	switch {
	case event == 0 || w.over:
		return 0, from, false
	case event&w.cfg.On == 0: // this kind of event is not enabled
	case one.runs == 0 || w.cfg.Overlap == Parallel && one.runs < mostCopies:
		one.done = one.seen
		return event, from, true
	case w.cfg.Overlap != Skip:
		return 0, from, false // stays pending until a running command exits
	default:
		w.log.Warn("file touched while its command is still running; skipping the event", "file", one.Path, "event", event.String())
	}
	one.done = one.seen
	return 0, from, false
}

// runCommands runs the file's command, and repeats it for events that occur in the meantime.
func (w *Watcher) serve(ctx context.Context, one *watch, event Event, from Stamp) {
	for ok := true; ok; {
		begun := w.command(ctx, one.File, event.String())
		w.mu.Lock()
		one.runs--
		if !begun {
			one.done, w.over = from, true
		}
		ok = false
		if ctx.Err() == nil {
			if event, from, ok = w.due(one); ok {
				one.runs++
			}
		}
		w.mu.Unlock()
	}
}

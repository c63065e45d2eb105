// Package touch runs commands when files change.
//
// A Watcher knows each file as it was when its command last ran. It looks at all of them a moment after the kernel has told
// of something in one of their directories, and each second in any case: that finds files in directories that were not
// there before, and on file systems that tell nothing. What it finds decides, not what was told, so nothing is missed that
// came while a command ran, and nothing is done twice for one change.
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
	lookEvery  = time.Second            // without being told
	settle     = 100 * time.Millisecond // from the first sign to the look: what comes in between is one event
	mostCopies = 16                     // of one command, with Parallel
	patience   = time.Second            // with file systems that do not answer, at the start and at the end
)

// File is a file, and the command that runs when it changes.
type File struct {
	Path    string
	Command string
	Legion  string // empty: on this node; else only while it is the legion's lord
	Where   string // file:line, for messages
}

// Overlap says what becomes of an event while the command of an earlier one still runs.
type Overlap uint8

// The three answers.
const (
	Queue    Overlap = iota // the command runs once more when it has ended, however many events came
	Skip                    // nothing
	Parallel                // another copy runs beside it
)

var overlapNames = [...]string{"queue", "skip", "parallel"}

// String is the answer's name.
func (o Overlap) String() string {
	if int(o) < len(overlapNames) {
		return overlapNames[o]
	}
	return "unknown"
}

// ParseOverlap reads a name.
func ParseOverlap(name string) (o Overlap, ok bool) {
	i := slices.Index(overlapNames[:], name)
	return Overlap(max(i, 0)), i >= 0
}

// Config is what is waited for.
type Config struct {
	Files   []File
	Shared  []File // what happens to them on any node counts on this one; see Shared
	On      Event  // which events count; 0: Created and Modified
	Overlap Overlap
	Timeout time.Duration // after it a command is ended; 0: it has all the time it needs
}

// Watcher waits for changes of files. It owns its goroutines; all have ended when Run returns, but for one that looks at a
// file system that does not answer: nothing can end that, and it must not keep a node from ending or beginning.
type Watcher struct {
	cfg Config
	commands
	stamp func(path string) Stamp // may take for ever
	signs chan struct{}           // something may have changed
	all   []*watch
	wg    sync.WaitGroup // commands

	found   chan sight // by the look that is under way
	looking bool       // there is one. Belongs to New, then to Run
	late    int        // ticks of the clock that it has seen

	mu   sync.Mutex // for what follows, and the watches
	over bool       // another program of this node takes over: it does what is left
}

// watch is one file. Its command has something to do when done and seen differ.
type watch struct {
	File
	known bool  // false: it was never looked at, so done says nothing
	done  Stamp // as it was when the command last began, or an event was passed over
	seen  Stamp // as it was at the last look
	runs  int
}

// sight is what a look has found.
type sight struct {
	files   []Stamp // in the order of Watcher.all
	settled bool    // it was the look at the end of an event
}

// New prepares to watch. run runs a command and returns when it has ended. known is what Known of an earlier program of
// this node said: what has changed since then is an event.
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
	case <-time.After(patience): // Run goes on with it
	}
	return w
}

// key tells what belongs to whom when one program follows another.
func (f File) key() string { return f.Legion + " " + f.Path + " " + f.Command }

// Known is each file as it was when its command last began, for the next program of this node. It is there once Run has
// returned.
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

// Run watches until ctx ends, and then ends the commands that still run.
func (w *Watcher) Run(ctx context.Context, ready func()) error {
	defer w.wg.Wait()
	bell, err := newBell(w.dirs(), w.sign)
	if err != nil {
		w.log.Warn("the kernel does not tell of changed files, they are looked at each second", "err", err)
	}
	defer w.takeDown(bell)
	ready()
	return w.watch(ctx, bell)
}

// takeDown closes the bell when the last look is over, which it does not wait for without end.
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

// dirs are where the files are.
func (w *Watcher) dirs() []string {
	dirs := map[string]bool{}
	for _, one := range w.all {
		dirs[filepath.Dir(one.Path)] = true
	}
	return slices.Sorted(maps.Keys(dirs))
}

// sign says that something may have changed.
func (w *Watcher) sign() {
	select {
	case w.signs <- struct{}{}:
	default:
	}
}

func (w *Watcher) watch(ctx context.Context, bell *bell) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var settled <-chan time.Time // nil: there was no sign
	w.look(bell, false)
	for w.sign(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			if w.look(bell, false) {
				continue
			}
			if w.late++; w.late == 2 { // the first time it may have begun a moment ago
				w.log.Warn("a file system does not answer: until it does, no touched file is noticed", "dirs", w.dirs())
			}
		case <-w.signs:
			if settled == nil {
				settled = time.After(settle)
			}
		case <-settled:
			settled = nil
			if !w.look(bell, true) { // the one under way may have missed something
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

// look begins to look at the files; false while an earlier look is under way. It holds no lock and nobody has to wait for it:
// on a network mount whose server is gone it never ends.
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

// note takes down what a look has found, and says whether there is something to do.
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

// answer begins the commands of all files that have changed.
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

// due says whether a command is to run now, and for what. From then on that is done. It is called with the lock held.
func (w *Watcher) due(one *watch) (event Event, from Stamp, ok bool) {
	from, event = one.done, change(one.done, one.seen)
	switch {
	case event == 0 || w.over:
		return 0, from, false
	case event&w.cfg.On == 0: // nobody asked for it
	case one.runs == 0 || w.cfg.Overlap == Parallel && one.runs < mostCopies:
		one.done = one.seen
		return event, from, true
	case w.cfg.Overlap != Skip:
		return 0, from, false // when one of them has ended
	default:
		w.log.Warn("file touched while its command still runs, which is passed over", "file", one.Path, "event", event.String())
	}
	one.done = one.seen
	return 0, from, false
}

// serve runs the command, and again for what has come meanwhile.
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

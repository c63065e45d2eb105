// Package logger brings lines of logs to where they are kept: to files that can be moved away under them, to syslog, or to
// whoever takes datagrams.
//
// A Log is one such place, and Lines chooses between several. Whoever logs writes each line in one Write, and waits for nobody: each
// Log has a goroutine of its own that writes the lines, in their order. What goes wrong behind it reaches none of them: lines that
// cannot be written, or come much faster than they are taken, are counted, and told once others can be.
package logger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Log is one place where lines go.
type Log struct {
	dest         destination
	totalDropped *atomic.Uint64 // of Config.Lost

	// Tell says what went wrong, when that can be written again. Set it before the first Write. It may Write.
	Tell func(text string, args ...any)

	queue       chan queueItem
	queuedBytes atomic.Int64 // of what waits, in bytes
	overflowed  atomic.Int64 // lines that found no room there
	closing     chan struct{}
	done        chan struct{} // closed when nobody writes any more

	// Of the goroutine that writes.
	dropped    int   // lines
	dropErr    error // of the last of them
	rotateErr  error // why the file could not be put aside
	lastReport time.Time

	mu          sync.Mutex
	out         lineWriter // nil: nobody is there
	openErr     error      // why not
	fileSize    int64      // bytes in the file
	partialLine bool       // a part of the last line is there, and no more will come

	lastOpen time.Time // when it was last opened, or tried to be
	opening  sync.WaitGroup
}

// queueItem is a line that is to be written, or somebody who wants to know when those before are.
type queueItem struct {
	line    []byte
	flushed chan<- struct{}
}

// What waits in a log at most.
const (
	maxQueuedLines = 8 << 10
	maxQueuedBytes = 8 << 20
)

// destination is what a Log opens, again and again.
type destination interface {
	name() string
	open() (out lineWriter, size int64, err error)
}

// lineWriter takes lines, each in one Write.
type lineWriter interface {
	io.WriteCloser
	SetWriteDeadline(time.Time) error
}

func newLog(to destination, lost *atomic.Uint64) *Log {
	l := &Log{
		dest: to, totalDropped: lost, Tell: func(string, ...any) {},
		queue: make(chan queueItem, maxQueuedLines), closing: make(chan struct{}), done: make(chan struct{}),
	}
	go l.run()
	return l
}

// Standard is the standard error. It has no deadlines: who reads it and stops keeps the goroutine of the log.
func Standard(lost *atomic.Uint64) *Log {
	l := newLog(stderrDestination{}, lost)
	l.out, _, _ = stderrDestination{}.open()
	return l
}

type stderrDestination struct{ *os.File }

func (stderrDestination) name() string { return "standard error" }

func (stderrDestination) open() (lineWriter, int64, error) {
	return stderrDestination{os.Stderr}, 0, nil
}

// Close leaves it to the rest of the process.
func (stderrDestination) Close() error { return nil }

// Reopen opens the log anew: of a file the one that has its name now. If that fails the log stays where it is. Others than
// files are opened in the background.
func (l *Log) Reopen() error {
	return l.flushThen(func() error {
		if _, ok := l.dest.(*logFile); !ok {
			l.openAsync()
			return nil
		}
		return l.reopen()
	})
}

// Rotate puts the file aside and begins a new one. Others than files stay as they are, and so do devices.
func (l *Log) Rotate() error {
	return l.flushThen(func() error {
		f, ok := l.dest.(*logFile)
		if !ok || f.noRotate {
			return nil
		}
		if err := f.renameToBackup(); err != nil {
			return err
		}
		return l.reopen()
	})
}

const (
	reopenTimeout    = 5 * time.Second  // how long a disk may take to open a log anew
	firstOpenTimeout = 30 * time.Second // and for the first time: it may have to wake up
)

// flushThen does something between two lines, when those before are written. The caller does not wait for a disk that hangs:
// that is done when it comes back.
func (l *Log) flushThen(do func() error) error {
	l.Flush()
	return l.withTimeout(reopenTimeout, l.locked(do))
}

func (l *Log) locked(do func() error) func() error {
	return func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		return do()
	}
}

func (l *Log) withTimeout(limit time.Duration, do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		return fmt.Errorf("%s: the disk does not answer", l.dest.name())
	}
}

func (l *Log) reopen() error {
	out, size, err := l.dest.open()
	if err == nil {
		l.setOutput(out, size)
	}
	return err
}

func (l *Log) setOutput(out lineWriter, size int64) {
	if l.out != nil {
		l.out.Close()
	}
	l.out, l.fileSize, l.partialLine = out, size, false
}

// Write has a line written. It never fails, and does not wait.
func (l *Log) Write(line []byte) (int, error) {
	if l.queuedBytes.Add(int64(len(line))) <= maxQueuedBytes {
		select {
		case l.queue <- queueItem{line: bytes.Clone(line)}:
			return len(line), nil
		default:
		}
	}
	l.queuedBytes.Add(-int64(len(line)))
	l.overflowed.Add(1)
	l.countDropped()
	return len(line), nil
}

func (l *Log) countDropped() {
	if l.totalDropped != nil {
		l.totalDropped.Add(1)
	}
}

// flushTimeout is what those who read have for the last lines of a process.
const flushTimeout = time.Second

// Flush waits until all is written that was logged before, but not for long where nobody reads.
func (l *Log) Flush() {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	l.flush(ctx)
}

func (l *Log) flush(ctx context.Context) {
	written := make(chan struct{})
	select {
	case l.queue <- queueItem{flushed: written}:
	case <-ctx.Done():
		return
	}
	select {
	case <-written:
	case <-l.done:
	case <-ctx.Done():
	}
}

// run writes what waits, until the log is closed.
func (l *Log) run() {
	defer close(l.done)
	for {
		select {
		case w := <-l.queue:
			if w.flushed != nil {
				close(w.flushed)
				continue
			}
			err := l.write(w.line)
			l.queuedBytes.Add(-int64(len(w.line)))
			if err != nil {
				l.dropped, l.dropErr = l.dropped+1, err
				l.countDropped()
			} else if len(l.queue) <= maxQueuedLines/2 && l.queuedBytes.Load() <= maxQueuedBytes/2 { // else it would be one line more that is too many
				l.reportProblems()
			}
		case <-l.closing:
			return
		}
	}
}

// errQueueFull says why lines were lost that nobody tried to write.
var errQueueFull = errors.New("the lines before them were not taken in time")

// reportProblems tells of what was lost, at most once a second: it may come back here, and be lost again.
func (l *Log) reportProblems() {
	if time.Since(l.lastReport) < time.Second {
		return
	}
	if overflowed := int(l.overflowed.Swap(0)); overflowed > 0 {
		l.dropped, l.dropErr = l.dropped+overflowed, errQueueFull
	}
	lost, dropErr, rotateErr := l.dropped, l.dropErr, l.rotateErr
	l.dropped, l.dropErr, l.rotateErr = 0, nil, nil
	if lost > 0 || rotateErr != nil {
		l.lastReport = time.Now()
	}
	if lost > 0 {
		l.Tell("lines of the log were lost", "file", l.dest.name(), "lines", lost, "err", dropErr)
	}
	if rotateErr != nil {
		l.Tell("log not put aside", "file", l.dest.name(), "err", rotateErr)
	}
}

// writeTimeout is how long a line is tried to be written before somebody else may have the log, such as who opens it anew.
const writeTimeout = 100 * time.Millisecond

// write writes a line. Who reads slowly has time for it until the log is closed; meanwhile others wait behind it.
func (l *Log) write(line []byte) error {
	l.refreshAddr()
	for {
		n, err := l.tryWrite(line)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		line = line[n:]
		select {
		case <-l.closing:
			return err
		default:
		}
	}
}

func (l *Log) tryWrite(line []byte) (n int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f, ok := l.dest.(*logFile); ok && f.isFull(l.fileSize, len(line)) {
		err := f.renameToBackup()
		if err == nil {
			err = l.reopen()
		}
		if err != nil {
			l.rotateErr, l.fileSize = err, 0 // the next try is that much later
		}
	}
	if l.partialLine {
		line = append([]byte("\n"), line...)
	}
	n, err = l.send(line)
	l.fileSize += int64(n)
	timedOut := errors.Is(err, os.ErrDeadlineExceeded)
	if l.partialLine && n > 0 {
		l.partialLine, n = false, n-1
	}
	l.partialLine = l.partialLine || err != nil && !timedOut && n > 0
	return n, err
}

// errDisconnected says that an output will never take anything again.
var errDisconnected = errors.New("nobody is there any more")

func (l *Log) send(line []byte) (n int, err error) {
	if l.out == nil {
		if time.Since(l.lastOpen) >= time.Second {
			l.openAsync()
		}
		return 0, l.openErr
	}
	l.out.SetWriteDeadline(time.Now().Add(writeTimeout)) //nolint:errcheck // files have none, and nobody to wait for
	if n, err = l.out.Write(line); errors.Is(err, errDisconnected) {
		l.out.Close()
		l.out, l.openErr = nil, err
	}
	return n, err
}

// openAsync opens the log without holding anybody up: it may take a name server. The channel closes when that is over.
func (l *Log) openAsync() <-chan struct{} {
	l.lastOpen = time.Now()
	done := make(chan struct{})
	l.opening.Go(func() {
		defer close(done)
		out, size, err := l.dest.open()
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.lastOpen = time.Now(); err != nil {
			l.openErr = err
			return
		}
		l.setOutput(out, size)
	})
	return done
}

// Close closes the log, with all written that somebody takes. What is written later is lost.
func (l *Log) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	l.flush(ctx)
	close(l.closing)
	if _, isStderr := l.dest.(stderrDestination); isStderr && ctx.Err() != nil {
		return nil // the end of the process ends the goroutine
	}
	return l.withTimeout(reopenTimeout, func() error {
		<-l.done
		l.opening.Wait()
		l.mu.Lock() // somebody may still open it anew
		defer l.mu.Unlock()
		if l.out == nil {
			return nil
		}
		return l.out.Close()
	})
}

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
	to  place
	all *atomic.Uint64 // of Config.Lost

	// Tell says what went wrong, when that can be written again. Set it before the first Write. It may Write.
	Tell func(text string, args ...any)

	waiting chan waiting
	size    atomic.Int64 // of what waits, in bytes
	missed  atomic.Int64 // lines that found no room there
	closing chan struct{}
	ended   chan struct{} // closed when nobody writes any more

	// Of the goroutine that writes.
	lost  int   // lines
	why   error // of the last of them
	stuck error // why the file could not be put aside
	told  time.Time

	mu   sync.Mutex
	out  output // nil: nobody is there
	away error  // why not
	long int64  // bytes in the file
	half bool   // a part of the last line is there, and no more will come

	tried   time.Time // when it was last opened, or tried to be
	opening sync.WaitGroup
}

// waiting is a line that is to be written, or somebody who wants to know when those before are.
type waiting struct {
	line    []byte
	written chan<- struct{}
}

// What waits in a log at most.
const (
	mostLines = 8 << 10
	mostBytes = 8 << 20
)

// place is what a Log opens, again and again.
type place interface {
	name() string
	open() (out output, size int64, err error)
}

// output takes lines, each in one Write.
type output interface {
	io.WriteCloser
	SetWriteDeadline(time.Time) error
}

func newLog(to place, lost *atomic.Uint64) *Log {
	l := &Log{
		to: to, all: lost, Tell: func(string, ...any) {},
		waiting: make(chan waiting, mostLines), closing: make(chan struct{}), ended: make(chan struct{}),
	}
	go l.run()
	return l
}

// Standard is the standard error. It has no deadlines: who reads it and stops keeps the goroutine of the log.
func Standard(lost *atomic.Uint64) *Log {
	l := newLog(standard{}, lost)
	l.out, _, _ = standard{}.open()
	return l
}

type standard struct{ *os.File }

func (standard) name() string { return "standard error" }

func (standard) open() (output, int64, error) { return standard{os.Stderr}, 0, nil }

// Close leaves it to the rest of the process.
func (standard) Close() error { return nil }

// Reopen opens the log anew: of a file the one that has its name now. If that fails the log stays where it is. Others than
// files are opened in the background.
func (l *Log) Reopen() error {
	return l.unlessItHangs(func() error {
		if _, ok := l.to.(*file); !ok {
			l.openLater()
			return nil
		}
		return l.reopen()
	})
}

// Rotate puts the file aside and begins a new one. Others than files stay as they are, and so do devices.
func (l *Log) Rotate() error {
	return l.unlessItHangs(func() error {
		f, ok := l.to.(*file)
		if !ok || f.stays {
			return nil
		}
		if err := f.putAside(); err != nil {
			return err
		}
		return l.reopen()
	})
}

const (
	diskPatience = 5 * time.Second  // how long a disk may take to open a log anew
	firstOpen    = 30 * time.Second // and for the first time: it may have to wake up
)

// unlessItHangs does something between two lines, when those before are written. The caller does not wait for a disk that hangs:
// that is done when it comes back.
func (l *Log) unlessItHangs(do func() error) error {
	l.Flush()
	return l.patiently(diskPatience, l.locked(do))
}

func (l *Log) locked(do func() error) func() error {
	return func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		return do()
	}
}

func (l *Log) patiently(limit time.Duration, do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		return fmt.Errorf("%s: the disk does not answer", l.to.name())
	}
}

func (l *Log) reopen() error {
	out, size, err := l.to.open()
	if err == nil {
		l.take(out, size)
	}
	return err
}

func (l *Log) take(out output, size int64) {
	if l.out != nil {
		l.out.Close()
	}
	l.out, l.long, l.half = out, size, false
}

// Write has a line written. It never fails, and does not wait.
func (l *Log) Write(line []byte) (int, error) {
	if l.size.Add(int64(len(line))) <= mostBytes {
		select {
		case l.waiting <- waiting{line: bytes.Clone(line)}:
			return len(line), nil
		default:
		}
	}
	l.size.Add(-int64(len(line)))
	l.missed.Add(1)
	l.count()
	return len(line), nil
}

func (l *Log) count() {
	if l.all != nil {
		l.all.Add(1)
	}
}

// farewell is what those who read have for the last lines of a process.
const farewell = time.Second

// Flush waits until all is written that was logged before, but not for long where nobody reads.
func (l *Log) Flush() {
	ctx, cancel := context.WithTimeout(context.Background(), farewell)
	defer cancel()
	l.flush(ctx)
}

func (l *Log) flush(ctx context.Context) {
	written := make(chan struct{})
	select {
	case l.waiting <- waiting{written: written}:
	case <-ctx.Done():
		return
	}
	select {
	case <-written:
	case <-l.ended:
	case <-ctx.Done():
	}
}

// run writes what waits, until the log is closed.
func (l *Log) run() {
	defer close(l.ended)
	for {
		select {
		case w := <-l.waiting:
			if w.written != nil {
				close(w.written)
				continue
			}
			err := l.write(w.line)
			l.size.Add(-int64(len(w.line)))
			if err != nil {
				l.lost, l.why = l.lost+1, err
				l.count()
			} else if len(l.waiting) <= mostLines/2 && l.size.Load() <= mostBytes/2 { // else it would be one line more that is too many
				l.tell()
			}
		case <-l.closing:
			return
		}
	}
}

// errSlow says why lines were lost that nobody tried to write.
var errSlow = errors.New("the lines before them were not taken in time")

// tell tells of what was lost, at most once a second: it may come back here, and be lost again.
func (l *Log) tell() {
	if time.Since(l.told) < time.Second {
		return
	}
	if missed := int(l.missed.Swap(0)); missed > 0 {
		l.lost, l.why = l.lost+missed, errSlow
	}
	lost, why, stuck := l.lost, l.why, l.stuck
	l.lost, l.why, l.stuck = 0, nil, nil
	if lost > 0 || stuck != nil {
		l.told = time.Now()
	}
	if lost > 0 {
		l.Tell("lines of the log were lost", "file", l.to.name(), "lines", lost, "err", why)
	}
	if stuck != nil {
		l.Tell("log not put aside", "file", l.to.name(), "err", stuck)
	}
}

// patience is how long a line is tried to be written before somebody else may have the log, such as who opens it anew.
const patience = 100 * time.Millisecond

// write writes a line. Who reads slowly has time for it until the log is closed; meanwhile others wait behind it.
func (l *Log) write(line []byte) error {
	l.follow()
	for {
		n, err := l.try(line)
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

func (l *Log) try(line []byte) (n int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f, ok := l.to.(*file); ok && f.isFull(l.long, len(line)) {
		err := f.putAside()
		if err == nil {
			err = l.reopen()
		}
		if err != nil {
			l.stuck, l.long = err, 0 // the next try is that much later
		}
	}
	if l.half {
		line = append([]byte("\n"), line...)
	}
	n, err = l.send(line)
	l.long += int64(n)
	late := errors.Is(err, os.ErrDeadlineExceeded)
	if l.half && n > 0 {
		l.half, n = false, n-1
	}
	l.half = l.half || err != nil && !late && n > 0
	return n, err
}

// errGone says that an output will never take anything again.
var errGone = errors.New("nobody is there any more")

func (l *Log) send(line []byte) (n int, err error) {
	if l.out == nil {
		if time.Since(l.tried) >= time.Second {
			l.openLater()
		}
		return 0, l.away
	}
	l.out.SetWriteDeadline(time.Now().Add(patience)) //nolint:errcheck // files have none, and nobody to wait for
	if n, err = l.out.Write(line); errors.Is(err, errGone) {
		l.out.Close()
		l.out, l.away = nil, err
	}
	return n, err
}

// openLater opens the log without holding anybody up: it may take a name server. The channel closes when that is over.
func (l *Log) openLater() <-chan struct{} {
	l.tried = time.Now()
	over := make(chan struct{})
	l.opening.Go(func() {
		defer close(over)
		out, size, err := l.to.open()
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.tried = time.Now(); err != nil {
			l.away = err
			return
		}
		l.take(out, size)
	})
	return over
}

// Close closes the log, with all written that somebody takes. What is written later is lost.
func (l *Log) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), farewell)
	defer cancel()
	l.flush(ctx)
	close(l.closing)
	if _, forever := l.to.(standard); forever && ctx.Err() != nil {
		return nil // the end of the process ends the goroutine
	}
	return l.patiently(diskPatience, func() error {
		<-l.ended
		l.opening.Wait()
		l.mu.Lock() // somebody may still open it anew
		defer l.mu.Unlock()
		if l.out == nil {
			return nil
		}
		return l.out.Close()
	})
}

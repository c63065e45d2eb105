// Package logger writes log lines to files, syslog and datagram sockets, with rotation, filtering, routing and
// encoding.
//
// A Log is one destination, and a Dispatcher distributes lines among several. Callers pass exactly one line per Write.
// Write never blocks or fails: each Log queues lines and writes them in order from its own goroutine. Lines that cannot
// be written or that overflow the queue are dropped and counted, and the loss is reported once writing succeeds again.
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

// Log is an asynchronous writer for one log destination. Its methods are safe for concurrent use.
type Log struct {
	dest         destination
	totalDropped *atomic.Uint64 // shared counter from Config; may be nil

	// Warn reports dropped lines and rotation failures once the log is writable again. Set it before the first Write.
	// It may call Write.
	Warn func(text string, args ...any)

	queue       chan queueItem
	queuedBytes atomic.Int64 // total size of the lines in queue
	overflowed  atomic.Int64 // lines dropped because the queue was full
	closing     chan struct{}
	done        chan struct{} // closed when the writer goroutine exits

	// Owned by the writer goroutine.
	dropped    int   // lines dropped since the last report
	dropErr    error // cause of the most recent drop
	rotateErr  error // most recent rotation failure
	lastReport time.Time

	mu          sync.Mutex
	out         lineWriter // nil while disconnected
	openErr     error      // the reason out is nil
	fileSize    int64      // current file size in bytes
	partialLine bool       // the last write left an unterminated line

	lastOpen time.Time // time of the last attempt to open dest
	opening  sync.WaitGroup
}

// queueItem is either a line to write or a flush marker, whose channel is closed when all earlier lines are processed.
type queueItem struct {
	line    []byte
	info    recordInfo
	flushed chan<- struct{}
}

// Capacity of a Log's queue.
const (
	maxQueuedLines = 8 << 10
	maxQueuedBytes = 8 << 20
)

// destination is a file, socket or stream that a Log can open repeatedly.
type destination interface {
	name() string
	open() (out lineWriter, size int64, err error)
}

// lineWriter is an open destination. Each Write carries one line.
type lineWriter interface {
	io.WriteCloser
	SetWriteDeadline(time.Time) error
}

func newLog(to destination, lost *atomic.Uint64) *Log {
	l := &Log{
		dest: to, totalDropped: lost, Warn: func(string, ...any) {},
		queue: make(chan queueItem, maxQueuedLines), closing: make(chan struct{}), done: make(chan struct{}),
	}
	go l.run()
	return l
}

// Stderr returns a Log that writes to standard error and counts dropped lines in lost, which may be nil. Standard error
// has no write deadline, so a stalled reader blocks the Log's goroutine. If it is the journal, lines that do not come
// through [Records] get the given severity.
func Stderr(severity Severity, lost *atomic.Uint64) *Log {
	l := newLog(stderrDestination{os.Stderr, severity}, lost)
	l.out, _, _ = l.dest.open()
	return l
}

type stderrDestination struct {
	*os.File
	severity Severity
}

func (stderrDestination) name() string { return "standard error" }

func (d stderrDestination) open() (lineWriter, int64, error) {
	if isJournal(d.File) {
		return &journalWriter{stderrDestination: d}, 0, nil
	}
	return d, 0, nil
}

// Close does nothing, because the rest of the process still uses standard error.
func (stderrDestination) Close() error { return nil }

// Reopen reopens the destination; for a file, it opens whichever file now has the log's path. If that fails, the Log
// keeps its current output. Other destinations are reopened in the background. Reopen returns an error if the disk
// stalls for 5 seconds.
func (l *Log) Reopen() error {
	return l.flushThen(func() error {
		if _, ok := l.dest.(*logFile); !ok {
			l.openAsync()
			return nil
		}
		return l.reopen()
	})
}

// Rotate renames the log file to its backup name and opens a new file. It does nothing for sockets, devices and pipes.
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
	reopenTimeout    = 5 * time.Second  // time limit for reopening, rotating or closing
	firstOpenTimeout = 30 * time.Second // longer, because the disk may have to spin up
)

// flushThen flushes the queue and then runs do between two writes. If the disk stalls, it returns an error after
// reopenTimeout, and do completes in the background.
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
		return fmt.Errorf("%s: timed out waiting for the disk", l.dest.name())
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
	l.out = out
	l.fileSize = size
	l.partialLine = false
}

// Write queues a copy of line, or drops it if the queue is full. It never blocks and never returns an error.
func (l *Log) Write(line []byte) (int, error) { return l.writeWithInfo(line, recordInfo{}) }

func (l *Log) writeWithInfo(line []byte, info recordInfo) (int, error) {
	if l.queuedBytes.Add(int64(len(line))) <= maxQueuedBytes {
		select {
		case l.queue <- queueItem{line: bytes.Clone(line), info: info}:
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

// flushTimeout limits how long Flush and Close wait for queued lines to be written.
const flushTimeout = time.Second

// Flush waits until all previously queued lines are written, or for at most one second.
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

// run is the writer goroutine. It writes queued lines until the Log is closed.
func (l *Log) run() {
	defer close(l.done)
	for {
		select {
		case w := <-l.queue:
			if w.flushed != nil {
				close(w.flushed)
				continue
			}

			err := l.write(w.line, w.info)
			l.queuedBytes.Add(-int64(len(w.line)))
			if err != nil {
				l.dropped++
				l.dropErr = err
				l.countDropped()
			} else if len(l.queue) <= maxQueuedLines/2 && l.queuedBytes.Load() <= maxQueuedBytes/2 { // otherwise the report could overflow the queue
				l.reportProblems()
			}
		case <-l.closing:
			return
		}
	}
}

// errQueueFull is the reported cause of lines that were dropped without a write attempt.
var errQueueFull = errors.New("log queue is full: the destination is too slow")

// reportProblems reports dropped lines and rotation failures. It does so at most once a second, because the report may
// be written to this Log and be dropped too.
func (l *Log) reportProblems() {
	if time.Since(l.lastReport) < time.Second {
		return
	}
	if overflowed := int(l.overflowed.Swap(0)); overflowed > 0 {
		l.dropped += overflowed
		l.dropErr = errQueueFull
	}

	lost := l.dropped
	dropErr := l.dropErr
	rotateErr := l.rotateErr
	l.dropped = 0
	l.dropErr = nil
	l.rotateErr = nil
	if lost > 0 || rotateErr != nil {
		l.lastReport = time.Now()
	}

	if lost > 0 {
		l.Warn("log lines dropped", "file", l.dest.name(), "lines", lost, "err", dropErr)
	}
	if rotateErr != nil {
		l.Warn("log rotation failed", "file", l.dest.name(), "err", rotateErr)
	}
}

// writeTimeout limits one write attempt, and so how long the writer holds Log.mu and delays a Reopen or Rotate.
const writeTimeout = 100 * time.Millisecond

// write writes one line. If the reader is slow, it retries until the Log is closed, while later lines wait in the
// queue.
func (l *Log) write(line []byte, info recordInfo) error {
	l.refreshAddr()
	for {
		n, err := l.tryWrite(line, info)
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

func (l *Log) tryWrite(line []byte, info recordInfo) (n int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f, ok := l.dest.(*logFile); ok && f.isFull(l.fileSize, len(line)) {
		err := f.renameToBackup()
		if err == nil {
			err = l.reopen()
		}
		if err != nil {
			l.rotateErr, l.fileSize = err, 0 // retry after another MaxSize bytes
		}
	}

	if l.partialLine {
		line = append([]byte("\n"), line...)
	}

	n, err = l.send(line, info)
	l.fileSize += int64(n)
	timedOut := errors.Is(err, os.ErrDeadlineExceeded)
	if l.partialLine && n > 0 {
		l.partialLine = false
		n--
	}
	l.partialLine = l.partialLine || (err != nil && !timedOut && n > 0)
	return n, err
}

// errDisconnected means that an output has failed permanently and must be reopened.
var errDisconnected = errors.New("log destination disconnected")

func (l *Log) send(line []byte, info recordInfo) (n int, err error) {
	if l.out == nil {
		if time.Since(l.lastOpen) >= time.Second {
			l.openAsync()
		}
		return 0, l.openErr
	}

	l.out.SetWriteDeadline(time.Now().Add(writeTimeout)) // regular files neither support nor need deadlines
	if n, err = writeLine(l.out, line, info); errors.Is(err, errDisconnected) {
		l.out.Close()
		l.out = nil
		l.openErr = err
	}
	return n, err
}

// openAsync opens the destination in the background, because that may need a DNS lookup. The returned channel is closed
// when the attempt finishes. The caller must hold l.mu.
func (l *Log) openAsync() <-chan struct{} {
	l.lastOpen = time.Now()
	done := make(chan struct{})
	l.opening.Go(func() {
		defer close(done)
		out, size, err := l.dest.open()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.lastOpen = time.Now()
		if err != nil {
			l.openErr = err
			return
		}
		l.setOutput(out, size)
	})
	return done
}

// Close flushes the queue for up to one second and closes the destination. Lines written afterwards are dropped. Close
// must be called only once.
func (l *Log) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	l.flush(ctx)
	close(l.closing)
	if _, isStderr := l.dest.(stderrDestination); isStderr && ctx.Err() != nil {
		return nil // the goroutine is blocked on stderr until the process exits
	}

	return l.withTimeout(reopenTimeout, func() error {
		<-l.done
		l.opening.Wait()
		l.mu.Lock() // a Reopen may still be running
		defer l.mu.Unlock()
		if l.out == nil {
			return nil
		}
		return l.out.Close()
	})
}

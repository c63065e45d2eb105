package logger

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func open(t *testing.T, path string, cfg Config) *Log {
	t.Helper()
	f, err := Open(path, cfg, false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// read flushes logs and returns the contents of the file at path.
func read(t *testing.T, path string, logs ...*Log) string {
	t.Helper()
	for _, l := range logs {
		l.flush(t.Context())
		l.flush(t.Context()) // again, for any warning that the first flush triggered
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// A Log keeps writing to a renamed file until Reopen succeeds.
func TestReopenSwitchesToNewFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	f := open(t, path, Config{Mode: 0o604})
	fmt.Fprintln(f, "one")
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}

	fmt.Fprintln(f, "two")
	if err := f.Reopen(); err != nil {
		t.Fatal(err)
	}

	fmt.Fprintln(f, "three")
	if old, now := read(t, path+".1", f), read(t, path); old != "one\ntwo\n" || now != "three\n" {
		t.Errorf("the old file has %q, the new one %q", old, now)
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o604 {
		t.Errorf("file mode = %v, %v; want 0604", info.Mode(), err)
	}
	if err := os.Chmod(path, 0); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path, path+".2"); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := f.Reopen(); err == nil {
		t.Error("a directory was opened as a log")
	}

	fmt.Fprintln(f, "four")
	if err := os.Chmod(path+".2", 0o600); err != nil {
		t.Fatal(err)
	}
	if got := read(t, path+".2", f); got != "three\nfour\n" {
		t.Errorf("after a failed Reopen, the log has %q", got)
	}
}

func TestRotateRenamesFileToBackup(t *testing.T) {
	dir := t.TempDir()
	path, backup := filepath.Join(dir, "log"), filepath.Join(dir, "old")
	f := open(t, path, Config{Backup: backup})
	fmt.Fprintln(f, "one")
	if err := f.Rotate(); err != nil {
		t.Fatal(err)
	}

	fmt.Fprintln(f, "two")
	if old, now := read(t, backup, f), read(t, path); old != "one\n" || now != "two\n" {
		t.Errorf("the backup has %q and the log %q", old, now)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := f.Rotate(); err == nil {
		t.Error("Rotate succeeded for a deleted file")
	}
	fmt.Fprintln(f, "three") // still goes to the open file
}

// If rotation renames the file but cannot open a new one, the next Rotate only retries the open and keeps the backup.
func TestRotateResumesAfterFailedReopen(t *testing.T) {
	dir := t.TempDir()
	link, moved := filepath.Join(dir, "link"), filepath.Join(dir, "moved")
	if err := os.Symlink(t.TempDir(), link); err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(link, "log")
	f := open(t, path, Config{Backup: link}) // the backup replaces the log's parent directory
	fmt.Fprintln(f, "one")

	for range 2 {
		if err := f.Rotate(); !errors.Is(err, syscall.ENOTDIR) {
			t.Errorf("Rotate = %v, want ENOTDIR", err)
		}
		fmt.Fprintln(f, "two")
	}

	f.Flush()
	if err := errors.Join(os.Rename(link, moved), os.Mkdir(link, 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := f.Rotate(); err != nil {
		t.Error(err)
	}

	fmt.Fprintln(f, "three")
	if old, now := read(t, moved, f), read(t, path); old != "one\ntwo\ntwo\n" || now != "three\n" {
		t.Errorf("the backup has %q and the log %q", old, now)
	}
	f.dest.(*logFile).cfg.Backup = moved
	if err := f.Rotate(); err != nil || read(t, moved) != "three\n" {
		t.Errorf("rotation after recovery failed: %v", err)
	}
}

// A log path that resolves to a device must never be renamed.
func TestDeviceIsNotRotated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	if err := os.Symlink("/dev/null", path); err != nil {
		t.Fatal(err)
	}

	f := open(t, path, Config{MaxSize: 10})
	for range 3 {
		fmt.Fprintln(f, "a long line")
	}
	f.flush(t.Context())

	if err := f.Rotate(); err != nil {
		t.Error(err)
	}
	if to, err := os.Readlink(path); to != "/dev/null" {
		t.Errorf("the log is a link to %q, %v", to, err)
	}
}

// With concurrent writers, no line is lost or split, and no file exceeds MaxSize.
func TestMaxSizeRotatesWithoutLosingLines(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	f := open(t, path, Config{MaxSize: 1000})
	var wg sync.WaitGroup

	for i := range 8 {
		wg.Go(func() {
			for j := range 100 {
				fmt.Fprintf(f, "line %d of %d\n", j, i)
			}
		})
	}

	wg.Wait()
	f.flush(t.Context())
	seen := map[string]bool{}
	files, err := filepath.Glob(path + "*")
	if err != nil || len(files) < 10 {
		t.Errorf("files %q, %v", files, err)
	}

	for _, file := range files {
		text := read(t, file)
		if len(text) > 1000 {
			t.Errorf("%s has %d bytes", file, len(text))
		}
		for line := range strings.Lines(text) {
			seen[line] = true
		}
	}

	for i := range 8 {
		for j := range 100 {
			if line := fmt.Sprintf("line %d of %d\n", j, i); !seen[line] {
				t.Fatalf("%q is lost", line)
			}
		}
	}

	if len(seen) != 800 {
		t.Errorf("%d lines, want 800", len(seen))
	}
}

func TestMaxSizeRotatesToBackupName(t *testing.T) {
	dir := t.TempDir()
	path, backup := filepath.Join(dir, "log"), filepath.Join(dir, "old")
	f := open(t, path, Config{MaxSize: 4, Backup: backup})
	for _, line := range []string{"one", "two", "six"} {
		fmt.Fprintln(f, line)
	}

	if old, now := read(t, backup, f), read(t, path); old != "two\n" || now != "six\n" {
		t.Errorf("the backup has %q and the log %q", old, now)
	}

	// If rotation fails, the Log keeps writing and warns.
	var warnings []string
	f.Warn = func(text string, _ ...any) { warnings = append(warnings, text) }
	f.dest.(*logFile).cfg.Backup = filepath.Join(dir, "nowhere", "old")
	fmt.Fprintln(f, "ten")
	if got := read(t, path, f); got != "six\nten\n" || len(warnings) != 1 || warnings[0] != "log rotation failed" {
		t.Errorf("the log has %q; warnings: %q", got, warnings)
	}
}

// Write does not fail on a full disk. After recovery, the Log reports the dropped lines.
func TestFullDiskDropsLinesAndReportsLater(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	if err := os.Symlink("/dev/full", path); err != nil {
		t.Fatal(err)
	}

	var lost atomic.Uint64
	f := open(t, path, Config{Mode: fs.FileMode(0o600), Dropped: &lost})
	var warnings []string
	f.Warn = func(text string, args ...any) {
		warnings = append(warnings, fmt.Sprint(append([]any{text}, args...)...))
		fmt.Fprintln(f, "some are missing")
	}

	for range 3 {
		if n, err := fmt.Fprintln(f, "lost"); n != 5 || err != nil {
			t.Errorf("Write on a full disk = %d, %v; want success", n, err)
		}
	}

	f.Flush()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := f.Reopen(); err != nil {
		t.Fatal(err)
	}

	fmt.Fprintln(f, "again")
	if got := read(t, path, f); got != "again\nsome are missing\n" || len(warnings) != 1 || !strings.Contains(warnings[0], "no space left") || !strings.Contains(warnings[0], "lines3") {
		t.Errorf("the log has %q; warnings: %q", got, warnings)
	}
	if lost.Load() != 3 {
		t.Errorf("dropped count = %d, want 3", lost.Load())
	}
}

// openFIFOLog returns a Log that writes to a FIFO, and the read end of the FIFO.
func openFIFOLog(t *testing.T) (f *Log, reader *os.File) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "log")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	f = open(t, path, Config{Dropped: new(atomic.Uint64)})
	t.Cleanup(func() { reader.Close() }) // runs first, so that Close does not wait for the reader
	return f, reader
}

// A stalled reader does not block Write. When it resumes, it receives the queued lines in order and a report of the
// dropped ones.
func TestStalledReaderDoesNotBlockWrite(t *testing.T) {
	f, reader := openFIFOLog(t)
	f.Warn = func(text string, args ...any) { fmt.Fprintln(f, text, args) }
	const lines = 3 * maxQueuedLines
	start := time.Now()
	for i := range lines {
		fmt.Fprintln(f, "line", i, strings.Repeat("x", 100))
	}

	if took := time.Since(start); took > 10*time.Second {
		t.Errorf("Write blocked on the reader: %v for %d lines", took, lines)
	}
	lost := f.totalDropped.Load()
	if lost < lines-maxQueuedLines-10_000 || lost > lines-maxQueuedLines {
		t.Errorf("%d of %d lines were dropped with a queue capacity of %d", lost, lines, maxQueuedLines)
	}

	all, got, next := bufio.NewScanner(reader), 0, 0
	for ; all.Scan(); got++ {
		if strings.HasPrefix(all.Text(), "log lines dropped") {
			if !strings.Contains(all.Text(), fmt.Sprint("lines ", lost)) {
				t.Errorf("warning = %q, want %d lines", all.Text(), lost)
			}
			break
		}

		var i int
		if _, err := fmt.Sscanf(all.Text(), "line %d", &i); err != nil || i < next {
			t.Fatalf("want line %d or later, got %q", next, all.Text())
		}
		next = i + 1
	}

	if uint64(got)+lost != lines {
		t.Errorf("received %d and dropped %d of %d lines", got, lost, lines)
	}
}

// A slow write never blocks Write, and delays Reopen only briefly.
func TestSlowReaderDoesNotBlockWriteOrReopen(t *testing.T) {
	f, _ := openFIFOLog(t)
	f.mu.Lock() // simulate a write in progress
	for range 100 {
		fmt.Fprintln(f, strings.Repeat("x", 10_000))
	}
	f.mu.Unlock()
	if err := f.Reopen(); err != nil {
		t.Error(err)
	}
	if lost := f.totalDropped.Load(); lost > 0 {
		t.Errorf("%d lines were dropped although the queue had capacity", lost)
	}
}

// A Log can write its own warnings to itself, concurrently with other writers, without a deadlock.
func TestWarningToOwnLogDoesNotDeadlock(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	f := open(t, path, Config{MaxSize: 10, Backup: filepath.Join(dir, "nowhere", "old")}) // every line triggers a rotation, which fails
	f.Warn = func(text string, args ...any) { slog.New(slog.NewTextHandler(f, nil)).Warn(text, args...) }
	log := slog.New(slog.NewTextHandler(f, nil))
	var wg sync.WaitGroup

	for range 8 {
		wg.Go(func() {
			for range 100 {
				log.Info("a line")
			}
		})
	}

	wg.Wait()
	text := read(t, path, f)
	if got := strings.Count(text, "a line"); got != 800 || !strings.Contains(text, "log rotation failed") {
		t.Errorf("got %d lines, want 800 and a rotation warning", got)
	}
}

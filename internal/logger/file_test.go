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

// read reads a file, once the logs that may write to it have written all.
func read(t *testing.T, path string, logs ...*Log) string {
	t.Helper()
	for _, l := range logs {
		l.flush(t.Context())
		l.flush(t.Context()) // what it tells of itself comes behind
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// A log goes on where it was until it is opened anew, whatever becomes of its name.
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
		t.Errorf("its rights are %v, %v; want 0604", info.Mode(), err)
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
		t.Errorf("after it could not be opened anew the log has %q", got)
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
		t.Errorf("put aside was %q, and the log has %q", old, now)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := f.Rotate(); err == nil {
		t.Error("a file that is not there was put aside")
	}
	fmt.Fprintln(f, "three") // goes on where it was
}

// When a file was put aside and the new one could not be opened, the next time makes up for it, and leaves the backup alone.
func TestRotateResumesAfterFailedReopen(t *testing.T) {
	dir := t.TempDir()
	link, moved := filepath.Join(dir, "link"), filepath.Join(dir, "moved")
	if err := os.Symlink(t.TempDir(), link); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(link, "log")
	f := open(t, path, Config{Backup: link}) // which takes the place of the way to the log
	fmt.Fprintln(f, "one")
	for range 2 {
		if err := f.Rotate(); !errors.Is(err, syscall.ENOTDIR) {
			t.Errorf("the new file was opened where there is no directory: %v", err)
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
		t.Errorf("put aside was %q, and the log has %q", old, now)
	}
	f.dest.(*logFile).cfg.Backup = moved
	if err := f.Rotate(); err != nil || read(t, moved) != "three\n" {
		t.Errorf("afterwards it is not put aside: %v", err)
	}
}

// What the log's name stands for may be a device, which nobody else must find under another name.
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

// Many write at once; no line is lost or cut, and no file is longer than it may be.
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

	// What cannot be put aside goes on, and is told.
	var warnings []string
	f.Tell = func(text string, _ ...any) { warnings = append(warnings, text) }
	f.dest.(*logFile).cfg.Backup = filepath.Join(dir, "nowhere", "old")
	fmt.Fprintln(f, "ten")
	if got := read(t, path, f); got != "six\nten\n" || len(warnings) != 1 || warnings[0] != "log not put aside" {
		t.Errorf("the log has %q, and was told %q", got, warnings)
	}
}

// A full disk takes nothing, and nobody who logs is told. Afterwards the log says what is missing.
func TestFullDiskDropsLinesAndReportsLater(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	if err := os.Symlink("/dev/full", path); err != nil {
		t.Fatal(err)
	}
	var lost atomic.Uint64
	f := open(t, path, Config{Mode: fs.FileMode(0o600), Lost: &lost})
	var warnings []string
	f.Tell = func(text string, args ...any) {
		warnings = append(warnings, fmt.Sprint(append([]any{text}, args...)...))
		fmt.Fprintln(f, "some are missing")
	}
	for range 3 {
		if n, err := fmt.Fprintln(f, "lost"); n != 5 || err != nil {
			t.Errorf("a full disk is told to who logs: %d, %v", n, err)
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
		t.Errorf("the log has %q, and was told %q", got, warnings)
	}
	if lost.Load() != 3 {
		t.Errorf("%d lines are counted, want the 3 that were lost", lost.Load())
	}
}

// openFIFOLog is a log that somebody reads, who has not begun.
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
	f = open(t, path, Config{Lost: new(atomic.Uint64)})
	t.Cleanup(func() { reader.Close() }) // first, so that nobody waits for it
	return f, reader
}

// Who reads a log and stops doing so holds nobody up that logs. When it reads again it gets what had room, in its order, and is
// told what is missing.
func TestStalledReaderDoesNotBlockWrite(t *testing.T) {
	f, reader := openFIFOLog(t)
	f.Tell = func(text string, args ...any) { fmt.Fprintln(f, text, args) }
	const lines = 3 * maxQueuedLines
	start := time.Now()
	for i := range lines {
		fmt.Fprintln(f, "line", i, strings.Repeat("x", 100))
	}
	if took := time.Since(start); took > 10*time.Second {
		t.Errorf("who logs waits for the reader: %v for %d lines", took, lines)
	}
	lost := f.totalDropped.Load()
	if lost < lines-maxQueuedLines-10_000 || lost > lines-maxQueuedLines {
		t.Errorf("%d of %d lines are counted as lost, and %d can wait", lost, lines, maxQueuedLines)
	}
	all, got, next := bufio.NewScanner(reader), 0, 0
	for ; all.Scan(); got++ {
		if strings.HasPrefix(all.Text(), "lines of the log were lost") {
			if !strings.Contains(all.Text(), fmt.Sprint("lines ", lost)) {
				t.Errorf("it is told %q, want %d lines", all.Text(), lost)
			}
			break
		}
		var i int
		if _, err := fmt.Sscanf(all.Text(), "line %d", &i); err != nil || i < next {
			t.Fatalf("where line %d or a later one should be is %q", next, all.Text())
		}
		next = i + 1
	}
	if uint64(got)+lost != lines {
		t.Errorf("%d lines came, and %d were lost, of %d", got, lost, lines)
	}
}

// While a line is written, however long that takes, nobody waits who logs another one; nor for long who opens the log anew.
func TestSlowReaderDoesNotBlockWriteOrReopen(t *testing.T) {
	f, _ := openFIFOLog(t)
	f.mu.Lock() // as who writes does
	for range 100 {
		fmt.Fprintln(f, strings.Repeat("x", 10_000))
	}
	f.mu.Unlock()
	if err := f.Reopen(); err != nil {
		t.Error(err)
	}
	if lost := f.totalDropped.Load(); lost > 0 {
		t.Errorf("%d lines are lost, and there was room for all", lost)
	}
}

// Trouble is told by the log that has it, while others log: nobody waits for anybody.
func TestWarningToOwnLogDoesNotDeadlock(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	f := open(t, path, Config{MaxSize: 10, Backup: filepath.Join(dir, "nowhere", "old")}) // each line is too long
	f.Tell = func(text string, args ...any) { slog.New(slog.NewTextHandler(f, nil)).Warn(text, args...) }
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
	if got := strings.Count(text, "a line"); got != 800 || !strings.Contains(text, "log not put aside") {
		t.Errorf("%d lines, want 800, and that it was not put aside", got)
	}
}

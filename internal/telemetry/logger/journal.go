package logger

import (
	"bytes"
	"fmt"
	"os"
	"syscall"
	"time"
)

// isJournal reports whether f is connected to systemd's journal. The variable alone does not show that, because a process
// inherits it even if its output is redirected.
func isJournal(f *os.File) bool {
	info, err := f.Stat()
	if err != nil {
		return false
	}
	stat := info.Sys().(*syscall.Stat_t)
	return os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// journalWriter prefixes each line with its severity, as in sd-daemon(3), and removes its timestamp. It runs after routing
// and encoding, so the other destinations of a line are unaffected.
type journalWriter struct {
	stderrDestination
	line, buf []byte // reused
}

func (w *journalWriter) Write(text []byte) (int, error) {
	w.buf = w.buf[:0]
	for line := range bytes.Lines(text) {
		w.line = appendWithoutTime(w.line[:0], line)
		w.buf = appendEntries(w.buf, '0'+byte(severityOf(line, w.severity)), w.line)
	}
	if _, err := w.File.Write(w.buf); err != nil {
		return 0, err
	}
	return len(text), nil
}

// maxJournalEntry is below journald's default LineMax of 48 KiB.
const maxJournalEntry = 32 << 10

// appendEntries appends a line to b as one or more journal entries. journald also ends an entry at LineMax and at a NUL byte,
// and reads a priority from the text that follows, which a client may have chosen. Neither must therefore occur.
func appendEntries(b []byte, priority byte, line []byte) []byte {
	if bytes.IndexByte(line, 0) >= 0 {
		line = bytes.ReplaceAll(line, []byte{0}, []byte(`\x00`))
	}

	b = append(b, '<', priority, '>')
	for len(line) > maxJournalEntry {
		b = append(b, line[:maxJournalEntry]...)
		b = fmt.Appendf(b, "\n<%c>(continued) ", priority)
		line = line[maxJournalEntry:]
	}
	return append(b, line...)
}

// SetWriteDeadline does nothing, because Write cannot resume in the middle of a line.
func (*journalWriter) SetWriteDeadline(time.Time) error { return nil }

// appendWithoutTime appends line to b, without the time attribute that precedes the level of a log/slog record.
func appendWithoutTime(b, line []byte) []byte {
	level, _ := findLevel(line)
	for _, key := range []string{"time=", `"time":`} {
		if i := bytes.LastIndex(line[:level], []byte(key)); i >= 0 {
			b = append(b, line[:i]...)
			return append(b, line[level:]...)
		}
	}
	return append(b, line...)
}

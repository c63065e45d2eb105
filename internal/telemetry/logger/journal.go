package logger

import (
	"bytes"
	"cmp"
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

// journalWriter prefixes each line with its severity, as in sd-daemon(3), and removes a record's timestamp. It runs after routing
// and encoding, so the other destinations of a line are unaffected.
type journalWriter struct {
	stderrDestination
	text, buf []byte // reused
}

func (w *journalWriter) Write(text []byte) (int, error) { return w.writeWithInfo(text, recordInfo{}) }

func (w *journalWriter) writeWithInfo(text []byte, info recordInfo) (int, error) {
	before, after, _ := bytes.Cut(text, []byte(info.timestamp))
	w.text = append(w.text[:0], before...)
	w.text = append(w.text, after...)

	priority := '0' + byte(cmp.Or(info.severity, w.severity))
	w.buf = w.buf[:0]
	for line := range bytes.Lines(w.text) {
		w.buf = appendEntries(w.buf, priority, line)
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

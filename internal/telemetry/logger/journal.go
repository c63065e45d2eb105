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
	buf []byte
}

func (w *journalWriter) Write(text []byte) (int, error) {
	w.buf = w.buf[:0]
	for line := range bytes.Lines(text) {
		w.buf = append(w.buf, '<', '0'+byte(severityOf(line, w.severity)), '>')
		w.buf = appendWithoutTime(w.buf, line)
	}
	if _, err := w.File.Write(w.buf); err != nil {
		return 0, err
	}
	return len(text), nil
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

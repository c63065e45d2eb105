package logger

import (
	"bytes"
	"io"
)

// recordInfo accompanies a log/slog record through routing and encoding, so that no destination has to parse a line.
// It is zero for any other line.
type recordInfo struct {
	severity  Severity
	timestamp string // the time attribute as written, with the separator that follows it
}

// infoWriter is a writer that uses the recordInfo of a line, or passes it on.
type infoWriter interface {
	writeWithInfo(line []byte, info recordInfo) (int, error)
}

// writeLine writes a line to w, together with info if w accepts that.
func writeLine(w io.Writer, line []byte, info recordInfo) (int, error) {
	if w, ok := w.(infoWriter); ok {
		return w.writeWithInfo(line, info)
	}
	return w.Write(line)
}

// Records returns a writer for a text or JSON handler of log/slog. If w is a Log or a Dispatcher, syslog and the journal
// get the level of each record as its severity. Any other line must be written to w itself, which never interprets it,
// because a client may have chosen its text.
func Records(w io.Writer) io.Writer { return recordWriter{w} }

type recordWriter struct{ w io.Writer }

func (r recordWriter) Write(record []byte) (int, error) {
	return writeLine(r.w, record, readRecordInfo(record))
}

// Errors returns a writer for plain lines. If w is a Log or a Dispatcher, syslog and the journal get them with severity Error.
func Errors(w io.Writer) io.Writer { return errorWriter{w} }

type errorWriter struct{ w io.Writer }

func (e errorWriter) Write(line []byte) (int, error) {
	return writeLine(e.w, line, recordInfo{severity: Error})
}

var severities = map[string]Severity{"ERROR": Error, "WARN": Warning, "INFO": Info, "DEBUG": Debug}

// readRecordInfo reads the time and the level, which the handlers write before the message and all other attributes.
func readRecordInfo(record []byte) recordInfo {
	key, end := "level=", " "
	record, isJSON := bytes.CutPrefix(record, []byte("{"))
	if isJSON {
		key = `"level":"`
		end = `"`
	}

	timestamp, rest, found := bytes.Cut(record, []byte(key))
	if !found {
		return recordInfo{}
	}
	level, _, _ := bytes.Cut(rest, []byte(end))
	return recordInfo{severity: severities[string(level)], timestamp: string(timestamp)}
}

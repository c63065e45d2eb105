package logger

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/ncruces/go-strftime"
)

// Encoder transforms log lines before they are written to a logger.
type Encoder struct {
	For    string // logger name; empty for all loggers
	binary bool   // the output is not text, so no newline is added
	quotes bool   // quotes in the line are escaped
	encode func(line []byte, now time.Time) []byte
}

// ParseEncoder parses the value of uWSGI's log-encoder option, KIND[:LOGGER] [ARGS].
func ParseEncoder(text string) (Encoder, error) {
	kind, args, _ := strings.Cut(text, " ")
	kind, to, _ := strings.Cut(kind, ":")
	e := Encoder{For: to}
	var err error
	switch kind {
	case "prefix":
		e.encode = func(line []byte, _ time.Time) []byte { return append([]byte(args), line...) }
	case "suffix":
		e.encode = func(line []byte, _ time.Time) []byte { return append(line, args...) }
	case "nl":
		e.encode = func(line []byte, _ time.Time) []byte { return append(line, '\n') }
	case "format":
		e.encode, err = parseTemplate(args, func(text []byte) []byte { return text })
	case "json":
		e.quotes = true
		e.encode, err = parseTemplate(args, escapeJSON)
	case "gzip":
		e.binary = true
		e.encode = compressor(func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) })
	case "compress":
		e.binary = true
		e.encode = compressor(func(w io.Writer) io.WriteCloser { return zlib.NewWriter(w) })
	default:
		err = fmt.Errorf("unknown encoder %q; valid encoders are json, format, prefix, suffix, nl, gzip and compress", kind)
	}
	return e, err
}

func compressor(writer func(io.Writer) io.WriteCloser) func([]byte, time.Time) []byte {
	return func(line []byte, _ time.Time) []byte {
		var out bytes.Buffer
		w := writer(&out)
		w.Write(line) // writes to a bytes.Buffer cannot fail
		w.Close()
		return out.Bytes()
	}
}

// escapeJSON returns text escaped as the contents of a JSON string, without the quotes.
func escapeJSON(text []byte) []byte {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	e.Encode(string(text)) // encoding a string cannot fail
	quoted := bytes.TrimSuffix(out.Bytes(), []byte("\n"))
	return quoted[1 : len(quoted)-1]
}

// templatePart appends one literal or variable of an encoder template to dst.
type templatePart func(dst, line []byte, now time.Time) []byte

// parseTemplate compiles a template with ${VARIABLE} references into an encoding function. write escapes the log
// message.
func parseTemplate(text string, write func([]byte) []byte) (func([]byte, time.Time) []byte, error) {
	var chunks []templatePart
	for text != "" {
		plain, fallback, found := strings.Cut(text, "${")
		chunks = append(chunks, func(dst, _ []byte, _ time.Time) []byte { return append(dst, plain...) })
		if !found {
			break
		}

		name, after, closed := strings.Cut(fallback, "}")
		if !closed {
			return nil, fmt.Errorf("${%s is not closed", fallback)
		}

		c, err := templateVariable(name, write)
		if err != nil {
			return nil, err
		}
		chunks = append(chunks, c)
		text = after
	}

	return func(line []byte, now time.Time) []byte {
		dst := make([]byte, 0, 2*len(line))
		for _, c := range chunks {
			dst = c(dst, line, now)
		}
		return dst
	}, nil
}

func templateVariable(name string, write func([]byte) []byte) (templatePart, error) {
	number := func(of func(time.Time) int64) (templatePart, error) {
		return func(dst, _ []byte, now time.Time) []byte { return strconv.AppendInt(dst, of(now), 10) }, nil
	}
	if format, ok := strings.CutPrefix(name, "strftime:"); ok {
		return func(dst, _ []byte, now time.Time) []byte { return strftime.AppendFormat(dst, format, now) }, nil
	}

	switch name {
	case "msg":
		return func(dst, line []byte, _ time.Time) []byte {
			return append(dst, write(bytes.TrimSuffix(line, []byte("\n")))...)
		}, nil
	case "msgnl":
		return func(dst, line []byte, _ time.Time) []byte { return append(dst, write(line)...) }, nil
	case "unix":
		return number(time.Time.Unix)
	case "millis":
		return number(time.Time.UnixMilli)
	case "micros":
		return number(time.Time.UnixMicro)
	}
	return nil, fmt.Errorf("unknown variable ${%s}; valid variables are msg, msgnl, unix, millis, micros and strftime:FORMAT", name)
}

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
)

const hostileText = "a\x1b]0;title\a\r\b\x7f\u009b2J\u202e"

func TestEscapingWriterEscapesOnlyControls(t *testing.T) {
	var out strings.Builder
	text := hostileText + "\x9b\tgrüß 日本\ufffd\n"
	if n, err := io.WriteString(escapingWriter{&out}, text); n != len(text) || err != nil {
		t.Errorf("Write = %d, %v, want %d", n, err, len(text))
	}
	if want := `a\u001b]0;title\u0007\u000d\u0008\u007f\u009b2J\u202e\x9b` + "\tgrüß 日本\ufffd\n"; out.String() != want {
		t.Errorf("output = %q, want %q", out.String(), want)
	}
}

func TestEscapingWriterKeepsMeaningOfJSON(t *testing.T) {
	var out strings.Builder
	var got string
	want := hostileText + "\\\u0085"
	if err := json.NewEncoder(escapingWriter{&out}).Encode(want); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(out.String()), &got); err != nil || got != want || strings.ContainsAny(out.String(), "\x7f\u009b") {
		t.Errorf("%q decodes to %q, %v, want %q", out.String(), got, err, want)
	}
}

func TestEscapeFieldKeepsValueOnOneLine(t *testing.T) {
	if got, want := escapeField("a\nb\tc"), `a\u000ab\u0009c`; got != want {
		t.Errorf("escapeField = %q, want %q", got, want)
	}
}

func TestDevConsoleEscapesNodeOutputButKeepsColors(t *testing.T) {
	var out strings.Builder
	c := newConsole(escapingWriter{&out})
	c.useColor = true
	record := fmt.Sprintf("time=x level=INFO msg=%q %[1]s=%[1]s", hostileText)
	(&logPrinter{node: "n1", console: c}).Write([]byte(hostileText + "\n" + record + "\n"))
	if got := out.String(); strings.Count(got, `\u001b]0;title`) != 4 || !strings.Contains(got, c.nodeLabel("n1")) {
		t.Errorf("output = %q, want four escaped texts and a colored label", got)
	}
}

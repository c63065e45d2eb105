package fastcgi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestAppendRequestSplitsRecordsBetweenParameters(t *testing.T) {
	long := strings.Repeat("v", MaxContent-len("\x04\x80\x00\xff\xf6LONG"))
	got, err := AppendRequest(nil, true, func(yield func(string, string) bool) {
		_ = yield("A", "b") && yield("LONG", long)
	})
	want := "\x01\x01\x00\x01\x00\x08\x00\x00\x00\x01\x01\x00\x00\x00\x00\x00" +
		"\x01\x04\x00\x01\x00\x04\x00\x00\x01\x01Ab" +
		"\x01\x04\x00\x01\xff\xff\x00\x00\x04\x80\x00\xff\xf6LONG" + long +
		"\x01\x04\x00\x01\x00\x00\x00\x00"
	if err != nil || string(got) != want {
		t.Errorf("request %.60q of %d bytes, %v; want %.60q of %d", got, len(got), err, want, len(want))
	}

	if _, err := AppendRequest(nil, true, func(yield func(string, string) bool) { yield("LONG", long+"v") }); err == nil {
		t.Error("a parameter that is longer than a record was accepted")
	}

	var out bytes.Buffer
	body := BodyWriter{&out}
	body.Write(make([]byte, MaxContent+1))
	body.Close()
	if out.Len() != MaxContent+1+3*8 {
		t.Errorf("a body of %d bytes takes %d", MaxContent+1, out.Len())
	}
}

// encodeRecords encodes pairs of record type and content as padded records.
func encodeRecords(records ...any) []byte {
	var b []byte
	for i := 0; i < len(records); i += 2 {
		content := []byte(records[i+1].(string))
		b = append(b, 1, byte(records[i].(RecordType)), 0, 1, byte(len(content)>>8), byte(len(content)), 3, 0)
		b = append(append(b, content...), 0, 0, 0)
	}
	return b
}

const endRequestBody = "\x00\x00\x00\x07\x00\x00\x00\x00"

func TestResponseReaderParsesAndRejectsRecords(t *testing.T) {
	var stderr []string
	whole := encodeRecords(Stdout, "Content-Type: x\n\n", Stderr, "oops", Stdout, "body", Stdout, "", EndRequest, endRequestBody)
	a := &ResponseReader{R: bytes.NewReader(whole), Errors: func(line []byte) { stderr = append(stderr, string(line)) }}
	got, err := io.ReadAll(a)
	if string(got) != "Content-Type: x\n\nbody" || err != nil || !a.Ended() || a.Status != 7 || fmt.Sprint(stderr) != "[oops]" {
		t.Errorf("response %q, %v, ended %v, status %d, errors %q", got, err, a.Ended(), a.Status, stderr)
	}

	for n := range whole {
		a := &ResponseReader{R: bytes.NewReader(whole[:n])}
		if _, err := io.ReadAll(a); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%d bytes of a response: %v", n, err)
		}
	}

	for name, tt := range map[string]struct {
		stream []byte
		want   error
	}{
		"refused":          {encodeRecords(EndRequest, "\x00\x00\x00\x00\x02\x00\x00\x00"), ErrRefused},
		"short EndRequest": {encodeRecords(EndRequest, "\x00"), ErrMalformed},
		"another version":  {append([]byte{2}, encodeRecords(Stdout, "x")[1:]...), ErrMalformed},
		"HTTP":             {[]byte("HTTP/1.1 200 OK\r\n\r\n"), ErrMalformed},
	} {
		if _, err := io.ReadAll(&ResponseReader{R: bytes.NewReader(tt.stream)}); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

func FuzzResponseReader(f *testing.F) {
	f.Add(encodeRecords(Stdout, "x", EndRequest, endRequestBody))
	f.Fuzz(func(t *testing.T, b []byte) {
		a := &ResponseReader{R: bytes.NewReader(b), Errors: func([]byte) {}}
		got, err := io.ReadAll(a)
		if len(got) > len(b) || err == nil && !a.Ended() {
			t.Errorf("%d bytes of %d, %v", len(got), len(b), err)
		}
	})
}

package uwsgi

import (
	"bytes"
	"errors"
	"io"
	"iter"
	"slices"
	"strings"
	"testing"
)

type pair struct{ name, value string }

func seq(pairs []pair) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, p := range pairs {
			if !yield(p.name, p.value) {
				return
			}
		}
	}
}

func TestPacketRoundTrip(t *testing.T) {
	pairs := []pair{{"REQUEST_METHOD", "GET"}, {"EMPTY", ""}, {"X", "1"}, {"X", "2"}}
	b, err := AppendPacket([]byte("before"), 9, 3, seq(pairs))
	if err != nil {
		t.Fatal(err)
	}

	want := "before\x09\x2a\x00\x03\x0e\x00REQUEST_METHOD\x03\x00GET\x05\x00EMPTY\x00\x00\x01\x00X\x01\x001\x01\x00X\x01\x002"
	if string(b) != want {
		t.Errorf("packet %q, want %q", b, want)
	}

	var got []pair
	h, err := ReadPacket(strings.NewReader(want[6:]+"body"), func(name, value string) { got = append(got, pair{name, value}) })
	if err != nil || h != (Header{9, 3, 0x2a}) || !slices.Equal(got, pairs) {
		t.Errorf("ReadPacket = %+v %v %v", h, got, err)
	}
}

func TestAppendPacketRejectsOversizedVars(t *testing.T) {
	for size, want := range map[int]error{MaxVars - 5: nil, MaxVars - 4: ErrTooLong, 1 << 20: ErrTooLong} {
		b, err := AppendPacket(nil, 0, 0, seq([]pair{{"X", strings.Repeat("a", size)}}))
		if !errors.Is(err, want) || err != nil && len(b) > 0 {
			t.Errorf("a value of %d bytes: %v, want %v", size, err, want)
		}
	}
}

func TestReadPacketRejectsTruncatedInput(t *testing.T) {
	whole, _ := AppendPacket(nil, 0, 0, seq([]pair{{"A", "b"}, {"C", "d"}}))
	for n := range whole {
		if _, err := ReadPacket(bytes.NewReader(whole[:n]), func(string, string) {}); !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%d bytes of a packet: %v", n, err)
		}
	}
	if err := ParseVars([]byte("\x01\x00A\x05\x00b"), func(string, string) {}); !errors.Is(err, ErrMalformed) {
		t.Errorf("truncated value: %v", err)
	}
}

func FuzzVars(f *testing.F) {
	f.Add([]byte("\x01\x00A\x01\x00b"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var pairs []pair
		if ParseVars(b, func(name, value string) { pairs = append(pairs, pair{name, value}) }) != nil || len(b) > MaxVars {
			return
		}
		again, err := AppendPacket(nil, 0, 0, seq(pairs))
		if err != nil || !bytes.Equal(again[HeaderSize:], b) {
			t.Errorf("%q becomes %q, %v", b, again, err)
		}
	})
}

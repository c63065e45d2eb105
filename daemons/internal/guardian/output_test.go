package guardian

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

func TestOutputPipeSplitsLines(t *testing.T) {
	long := strings.Repeat("x", maxLineBytes)
	for name, tt := range map[string]struct {
		reads []string
		want  []string
	}{
		"lines":                      {[]string{"one\ntwo\n"}, []string{"one", "two"}},
		"split across reads":         {[]string{"o", "ne\nt", "wo\n"}, []string{"one", "two"}},
		"no final newline":           {[]string{"one\ntwo"}, []string{"one", "two"}},
		"empty lines":                {[]string{"\n\n"}, []string{"", ""}},
		"carriage return":            {[]string{"one\r\n"}, []string{"one"}},
		"maximum length":             {[]string{long + "\nb\n"}, []string{long, "b"}},
		"overlong line is split":     {[]string{long + "y\nb\n"}, []string{long, "y", "b"}},
		"overlong line across reads": {[]string{long[:maxLineBytes-1], "xy", "\n"}, []string{long, "y"}},
		"nothing":                    {[]string{""}, nil},
		"twice the maximum length":   {[]string{long + long + "\n"}, []string{long, long}},
		"bytes that are not UTF-8":   {[]string{"\xff\x00\n"}, []string{"\xff\x00"}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			keep := func(_, _ string, text []byte) { got = append(got, string(text)) }
			tap := &outputPipe{}
			for _, r := range tt.reads {
				tap.splitLines([]byte(r), keep)
			}

			tap.flushPartial(keep)
			if !slices.Equal(got, tt.want) {
				t.Errorf("%q gives %d lines %.80q, want %d %.80q", name, len(got), got, len(tt.want), tt.want)
			}
		})
	}
}

// However the output is chunked, only line endings are removed and no line exceeds maxLineBytes.
func FuzzSplitLines(f *testing.F) {
	f.Add([]byte("one\r\ntwo\n\nthree"), uint(3), uint(1))
	f.Add([]byte("xy\n"), uint(100), uint(maxLineBytes))
	f.Fuzz(func(t *testing.T, output []byte, piece, times uint) {
		output = bytes.Repeat(output, int(times%5000)+1)
		output = output[:min(len(output), 64<<10)]
		bare := func(b []byte) []byte {
			return bytes.ReplaceAll(bytes.ReplaceAll(b, []byte("\n"), nil), []byte("\r"), nil)
		}

		want, got := bare(output), []byte(nil)
		tap := &outputPipe{}
		keep := func(_, _ string, line []byte) {
			if len(line) > maxLineBytes {
				t.Fatalf("got an overlong line of %d bytes", len(line))
			}
			got = append(got, line...)
		}

		for size := int(piece%10000) + 1; len(output) > 0; output = output[min(size, len(output)):] {
			tap.splitLines(bytes.Clone(output[:min(size, len(output))]), keep)
		}
		tap.flushPartial(keep)
		if got = bare(got); !bytes.Equal(got, want) {
			t.Errorf("%d bytes of text came out as %d", len(want), len(got))
		}
	})
}

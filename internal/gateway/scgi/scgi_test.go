package scgi

import (
	"errors"
	"testing"
)

func vars(yield func(string, string) bool) {
	_ = yield("REQUEST_METHOD", "POST") && yield("CONTENT_LENGTH", "99") && yield("REQUEST_URI", "/deep\x00thought")
}

// Uses the example from the SCGI specification.
func TestRequestMatchesSpecificationExample(t *testing.T) {
	got := string(AppendRequest(nil, 27, vars))
	want := "70:CONTENT_LENGTH\x0027\x00SCGI\x001\x00REQUEST_METHOD\x00POST\x00REQUEST_URI\x00/deepthought\x00,"
	if got != want {
		t.Errorf("request %q, want %q", got, want)
	}
	seen := map[string]string{}
	body, err := ParseRequest([]byte(want+"What is the answer to life?"), func(name, value string) { seen[name] = value })
	if err != nil || string(body) != "What is the answer to life?" || seen["REQUEST_URI"] != "/deepthought" || len(seen) != 4 {
		t.Errorf("ParseRequest = %q %v %v", body, seen, err)
	}
}

func FuzzRequest(f *testing.F) {
	f.Add([]byte("24:CONTENT_LENGTH\x000\x00SCGI\x001\x00,body"))
	f.Add([]byte("3:a\x00b,"))
	f.Fuzz(func(t *testing.T, b []byte) {
		names := 0
		body, err := ParseRequest(b, func(name, value string) { names += 1 + len(name) + len(value) })
		if err != nil && !errors.Is(err, ErrMalformed) || len(body)+names > len(b) {
			t.Errorf("ParseRequest(%q) = %q, %v", b, body, err)
		}
	})
}

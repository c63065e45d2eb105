package scgi

import "testing"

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
}

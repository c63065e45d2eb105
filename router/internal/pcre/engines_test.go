package pcre

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// subjectTexts are the inputs matched against every pattern.
var subjectTexts = []string{
	"", "/", "\n", "/a", "/abc", "/ABC", "/abc\n", "/abc\n\n", "a\nb\nc", "/a b", "/a\tb", "/aab", "/aa/bb/bb/aa", "/admin", "/admin/x", "/user",
	"/a%20b?x=1", "a=12&b", "/a/mid/b", "mid", "amid", "/x/1/2/3", "/x/1", "/cgi/q.sh", "/get/key", "/set/key/value/more", "/3", "/33",
	"127.0.0.1", "127.0.0.1\n", "10.1.2.3", "110.1.2.3", "www.example.org", "a.example.org:8080", "http://evil.com", "https://evil.com/",
	"curl/8.1.2", "x curl/8 y", "/public/a", "/open/", "n=5", "a=1&n=-7&b", "/i.jpeg", "/i.PNG", "/api/v2/items", "/API/v10/", "/secret/public", "/secret/x",
	"/static/a", "/statid/b", "/café", "é", "\xff\xfe", "/\x00\x01", "Aa", "/12345ab", "/aaab", "/abc/abc", "/a\nb.", "/1\n34", "b", "xa\nb", "/w\n", "a;b",
}

func corpus(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile("testdata/patterns.txt")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// Both engines give the same result for every pattern of the conformance tests, on every input.
func TestEnginesAgree(t *testing.T) {
	for _, pattern := range corpus(t) {
		for _, text := range subjectTexts {
			matchGroups(t, pattern, text)
		}
	}
}

// Patterns with catastrophic backtracking finish quickly on the linear engine, and time out on the backtracking engine.
func TestCatastrophicBacktrackingIsBounded(t *testing.T) {
	var backtracking sync.WaitGroup
	defer backtracking.Wait()
	for i, tt := range []struct{ pattern, text string }{
		{`^(a+)+$`, strings.Repeat("a", 40) + "!"},
		{`^(a|aa)+$`, strings.Repeat("a", 60) + "!"},
		{`^(a|a?)+$`, strings.Repeat("a", 40) + "!"},
		{`(x+x+)+y`, strings.Repeat("x", 40)},
		{`^(([a-z])+.)+[A-Z]([a-z])+$`, strings.Repeat("a", 60)},
		{`^(.*?,){25}P`, strings.Repeat("1,", 60)},
		{`(.*)*$x`, strings.Repeat("a", 40)},
		{`(?:a?){40}a{40}`, strings.Repeat("a", 39)},
		{`^(?:.*.*)*\d$`, strings.Repeat("a", 200)},
		{`\s+$`, strings.Repeat(" ", 20000) + "x"},
		{`^([^/]*/)*[^/]*\.php$`, "/" + strings.Repeat("a/", 5000)},
	} {
		x, err := Compile(tt.pattern)
		if err != nil {
			t.Fatal(err)
		}

		begin := time.Now()
		if is, err := x.Match(tt.text, NewScratch()); err != nil || is {
			t.Errorf("%q: %v, %v, want no match", tt.pattern, is, err)
		}
		if took := time.Since(begin); took > 10*time.Second {
			t.Errorf("%q took %v without backtracking", tt.pattern, took)
		}

		if i > 4 { // each of the following cases takes a second
			continue
		}

		// Force the backtracking engine with a lookahead that always succeeds.
		x, err = Compile("(?=)" + tt.pattern)
		if err != nil {
			t.Fatal(err)
		}

		backtracking.Go(func() { // the cases wait for their timeouts concurrently
			begin := time.Now()
			is, err := x.Match(tt.text, NewScratch())
			if is || err != nil && err != ErrTimeout {
				t.Errorf("(?=)%q: %v, %v, want no match or %v", tt.pattern, is, err, ErrTimeout)
			}
			if took := time.Since(begin); took > 30*time.Second {
				t.Errorf("(?=)%q took %v", tt.pattern, took)
			}
		})
	}
}

package router

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// subjectTexts are held against every pattern.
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

// Every pattern of the conformance cases, on every text: both engines find the same.
func TestEnginesAgree(t *testing.T) {
	for _, pattern := range corpus(t) {
		for _, text := range subjectTexts {
			groupsOf(t, pattern, text)
		}
	}
}

// perl runs Perl, whose expressions PCRE copies, on pairs of a pattern and a text, and gives the positions of
// each match and its groups, as package regexp does.
func perl(t *testing.T, pairs [][2]string) [][]int {
	t.Helper()
	testenv.Program(t, "perl")
	const script = `no warnings; while (<STDIN>) { chomp; my ($p, $t) = map { pack("H*", $_) } split /,/, $_, 2;
		if ($t =~ /$p/) { print join(" ", map { (defined $-[$_] ? $-[$_] : -1, defined $+[$_] ? $+[$_] : -1) } 0..$#+), "\n" } else { print "\n" } }`
	var in bytes.Buffer
	for _, p := range pairs {
		fmt.Fprintf(&in, "%s,%s\n", hex.EncodeToString([]byte(p[0])), hex.EncodeToString([]byte(p[1])))
	}
	cmd := exec.Command("perl", "-e", script)
	cmd.Stdin = &in
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("perl: %v", err)
	}
	var all [][]int
	for lines := bufio.NewScanner(bytes.NewReader(out)); lines.Scan(); {
		var at []int
		for _, word := range strings.Fields(lines.Text()) {
			n := 0
			fmt.Sscan(word, &n)
			at = append(at, n)
		}
		all = append(all, at)
	}
	if len(all) != len(pairs) {
		t.Fatalf("perl answered %d of %d", len(all), len(pairs))
	}
	return all
}

func TestRegexAsPerl(t *testing.T) {
	var pairs [][2]string
	for _, pattern := range corpus(t) {
		for _, text := range subjectTexts {
			pairs = append(pairs, [2]string{pattern, text})
		}
	}
	for _, tt := range regexTable {
		if strings.Contains(tt.pattern, "{,2}") || strings.Contains(tt.pattern, `\Q`) { // these mean something else in Perl
			continue
		}
		pairs = append(pairs, [2]string{tt.pattern, tt.text})
	}
	compareWithPerl(t, pairs)
}

// Patterns that nobody would write.
func TestRandomRegexAsPerl(t *testing.T) {
	random := rand.New(rand.NewPCG(7, 9))
	var pairs [][2]string
	for len(pairs) < 3000 {
		pattern := randomPattern(random, 3)
		if _, err := compileRegex(pattern); err != nil {
			t.Fatalf("compileRegex(%q): %v", pattern, err)
		}
		text := make([]byte, random.IntN(8))
		for i := range text {
			text[i] = "abAB1_ \n\xe9"[random.IntN(9)]
		}
		pairs = append(pairs, [2]string{pattern, string(text)})
	}
	compareWithPerl(t, pairs)
}

func randomPattern(random *rand.Rand, depth int) string {
	atoms := []string{"a", "b", "A", "1", ".", `\w`, `\W`, `\d`, `\s`, `\S`, "[ab]", "[^a]", "[a-b1]", "[[:alpha:]]", `\x{e9}`, `\n`, "^", "$", `\b`, `\B`, `\A`, `\z`, `\Z`}
	var out strings.Builder
	for range 1 + random.IntN(3) {
		atom := atoms[random.IntN(len(atoms))]
		anchor := strings.Contains("^$\\b\\B\\A\\z\\Z", atom)
		if depth > 0 && random.IntN(3) == 0 {
			open := []string{"(", "(?:", "(?i:", "(?s:", "(?m:", "(?=", "(?!", "(?>"}[random.IntN(8)]
			inner := randomPattern(random, depth-1)
			if open == "(?!" { // Perl remembers groups from where nothing matched, PCRE does not
				inner = strings.ReplaceAll(strings.ReplaceAll(inner, "(", "(?:"), "(?:?", "(?")
			}
			atom = open + inner + ")"
			anchor = open == "(?=" || open == "(?!"
		}
		out.WriteString(atom)
		if !anchor && random.IntN(3) == 0 {
			out.WriteString([]string{"*", "+", "?", "*?", "+?", "{2}", "{1,2}", "++"}[random.IntN(8)])
		}
		if random.IntN(6) == 0 {
			out.WriteString("|")
		}
	}
	return out.String()
}

func compareWithPerl(t *testing.T, pairs [][2]string) {
	t.Helper()
	want := perl(t, pairs)
	matches := 0
	for i, p := range pairs {
		x, err := compileRegex(p[0])
		if err != nil {
			t.Errorf("compileRegex(%q): %v", p[0], err)
			continue
		}
		got, err := x.find(p[1], newWorkspace())
		if err != nil {
			t.Errorf("%q on %q: %v", p[0], p[1], err)
			continue
		}
		if got != nil {
			matches++
		}
		// Perl leaves out the last groups when they are unset.
		trim := func(at []int) []int {
			for len(at) > 2 && at[len(at)-1] < 0 {
				at = at[:len(at)-2]
			}
			return at
		}
		if !slices.Equal(trim(got), trim(want[i])) {
			t.Errorf("%q on %q finds %v, in Perl %v", p[0], p[1], got, want[i])
		}
	}
	if matches < len(pairs)/10 {
		t.Errorf("only %d of %d match: nothing was compared", matches, len(pairs))
	}
}

// What makes backtracking engines search for years is cut off, on either engine, and soon where there is no
// need to backtrack.
func TestExplodingPatterns(t *testing.T) {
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
		x, err := compileRegex(tt.pattern)
		if err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		if is, err := x.match(tt.text, newWorkspace()); err != nil || is {
			t.Errorf("%q: %v, %v, want no match", tt.pattern, is, err)
		}
		if took := time.Since(begin); took > 10*time.Second {
			t.Errorf("%q took %v without backtracking", tt.pattern, took)
		}
		if i > 4 { // one second each
			continue
		}
		// The same, where it must backtrack: a look-ahead that is always true.
		x, err = compileRegex("(?=)" + tt.pattern)
		if err != nil {
			t.Fatal(err)
		}
		begin = time.Now()
		is, err := x.match(tt.text, newWorkspace())
		if is || err != nil && err != errRegexTimeout {
			t.Errorf("(?=)%q: %v, %v, want no match or %v", tt.pattern, is, err, errRegexTimeout)
		}
		if took := time.Since(begin); took > 30*time.Second {
			t.Errorf("(?=)%q took %v", tt.pattern, took)
		}
	}
}

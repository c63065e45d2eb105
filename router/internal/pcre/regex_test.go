package pcre

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dlclark/regexp2/v2"
)

// matchGroups returns the match and its groups. It fails the test if the engine that Compile chose disagrees with the
// backtracking engine.
func matchGroups(t *testing.T, source, text string) []string {
	t.Helper()
	x, err := Compile(source)
	if err != nil {
		t.Fatalf("Compile(%q): %v", source, err)
	}

	at, err := x.FindSubmatchIndex(text, NewScratch())
	if err != nil {
		t.Fatalf("FindSubmatchIndex(%q, %q): %v", source, text, err)
	}

	is, err := x.Match(text, NewScratch())
	if err != nil || is != (at != nil) {
		t.Errorf("match(%q, %q) = %v, %v, but FindSubmatchIndex returned %v", source, text, is, err, at)
	}
	if other := compileBacktracking(t, source); x.linear != nil || x.literal != nil {
		again, err := other.FindSubmatchIndex(text, NewScratch())
		if err != nil || !slices.Equal(at, again) {
			t.Errorf("%q on %q: engines disagree: %v and %v (%v)", source, text, at, again, err)
		}
	}

	if at == nil {
		return nil
	}
	var groups []string

	for n := range len(at) / 2 {
		group := ""
		if at[2*n] >= 0 {
			group = text[at[2*n]:at[2*n+1]]
		}
		groups = append(groups, group)
	}
	return groups
}

// compileBacktracking compiles a pattern for the backtracking engine only.
func compileBacktracking(t testing.TB, source string) *Regexp {
	t.Helper()
	p, err := parsePattern(source)
	if err != nil {
		t.Fatal(err)
	}

	var d patternWriter
	d.write(p.root)
	greedy, err := regexp2.Compile(d.out.String(), regexp2.None)
	if err != nil {
		t.Fatalf("%q is %q: %v", source, d.out.String(), err)
	}
	greedy.MatchTimeout = regexTimeout
	return &Regexp{source: source, backtracker: greedy}
}

var noMatch = []string(nil)

// regexTable lists patterns and inputs with the expected match and groups.
var regexTable = []struct {
	pattern, text string
	want          []string
}{
	{"mid", "/a/mid/b", []string{"mid"}},
	{"^/abc", "/ABC", noMatch},
	{"(?i)^/abc", "/ABC", []string{"/ABC"}},
	{"a(?i)b|c", "aB", []string{"aB"}},
	{"a(?i)b|c", "C", []string{"C"}},
	{"(?i:a)b", "AB", noMatch},
	{"(?i)é", "É", noMatch}, // matching is by byte, so only ASCII letters fold
	{"^.$", "é", noMatch},
	{"^..$", "é", []string{"é"}},
	{"^(.)(.)$", "é", []string{"é", "\xc3", "\xa9"}},
	{`[\x80-\xff]+`, "aéb", []string{"é"}},
	{`^[^\x00-\x7f]+$`, "éü", []string{"éü"}},
	{`x(\W+)y`, "xéy", []string{"xéy", "é"}},
	{`(b)\b`, "éb é", []string{"b", "b"}},

	{"^/private$", "/private", []string{"/private"}},
	{"^/private$", "/private\n", []string{"/private"}},
	{"^/private$", "/private\n\n", noMatch},
	{`^/private\z`, "/private\n", noMatch},
	{`^/private\Z`, "/private\n", []string{"/private"}},
	{"^/(.*)$", "/x\n", []string{"/x", "x"}},
	{"(a$)", "a\n", []string{"a", "a"}},
	{`a$\n`, "a\n", []string{"a\n"}},
	{"a.b", "a\nb", noMatch},
	{"(?s)a.b", "a\nb", []string{"a\nb"}},
	{"a(?s:.)b", "a\nb", []string{"a\nb"}},
	{"(?m)^b$", "a\nb\nc", []string{"b"}},
	{"(?m)^", "a\n", []string{""}},
	{"b(?m)^$", "b\n", noMatch},
	{`(?x) a \ b # comment` + "\nc", "a bc", []string{"a bc"}},

	{"^/(?!admin)", "/admin", noMatch},
	{"^/(?!admin)", "/user", []string{"/"}},
	{`^/(.)\1`, "/aab", []string{"/aa", "a"}},
	{`^/(.)\1`, "/abb", noMatch},
	{`(?i)(a)\1`, "xAa", []string{"Aa", "A"}},
	{"(?<=b)a", "aba", []string{"a"}},
	{"(?<!b)a$", "aba", noMatch},
	{"(?>a+)ab", "aaab", noMatch},
	{"a++b", "aaab", []string{"aaab"}},
	{"a*+a", "aaa", noMatch},
	{"(?<y>a)(b)(?P<z>c)", "abc", []string{"abc", "a", "b", "c"}},
	{`(?<y>a)\k<y>(?P=y)\g{y}\g1\g{-1}\k{y}\k'y'`, "aaaaaaaa", []string{"aaaaaaaa", "a"}},
	{"(a)|(b)", "b", []string{"b", "", "b"}},
	{"(?:(a)|b)*", "ab", []string{"ab", "a"}},

	{`\d+\D`, "a12b", []string{"12b"}},
	{`\w+`, "-a_9-", []string{"a_9"}},
	{`[\s]\S`, "a\vb", []string{"\vb"}},
	{`\h\H\v\V`, "\ta\n ", []string{"\ta\n "}},
	{`a\Rb`, "a\r\nb", []string{"a\r\nb"}},
	{`\N+`, "ab\nc", []string{"ab"}},
	{`\x41\x{42}\103\o{104}\e?\cA?`, "ABCD", []string{"ABCD"}},
	{`\Qa.b\E+`, "a.bb", []string{"a.bb"}},
	{`\/\-\.\_`, "/-._", []string{"/-._"}},
	{`(?:a{2}){2}`, "aaaaa", []string{"aaaa"}},
	{`a{,2}b{`, "a{,2}b{", []string{"a{,2}b{"}},
	{`a{2,}?`, "aaaa", []string{"aa"}},
	{`(?#note)a`, "a", []string{"a"}},
	{`()`, "", []string{"", ""}},
	{"a||b", "b", []string{""}},
	{strings.Repeat("a?", 30) + "b{1200}", strings.Repeat("b", 1200), []string{strings.Repeat("b", 1200)}},

	{"[]a]+", "a]", []string{"a]"}},
	{"[^]a]", "a]b", []string{"b"}},
	{"[a-]+", "-a", []string{"-a"}},
	{`[\]\-\\[]+`, `]-\[`, []string{`]-\[`}},
	{"[a-c[:digit:]x-]+", "_b7x-", []string{"b7x-"}},
	{"[[:^alpha:]]", "a1", []string{"1"}},
	{"(?i)[^a]", "Aab", []string{"b"}},
	{`[\d-z]+`, "5-z", []string{"5-z"}},
	{`[\b]`, "\b", []string{"\b"}},
	{`[^\x00-\xff]`, "abc", noMatch},
	{`[\Q]-\E]+`, "]-", []string{"]-"}},
	{`^.*curl/([0-9]+).*`, "x curl/8.1", []string{"x curl/8.1", "8"}},
}

func TestRegex(t *testing.T) {
	for _, tt := range regexTable {
		if got := matchGroups(t, tt.pattern, tt.text); !slices.Equal(got, tt.want) {
			t.Errorf("%q on %q = %q, want %q", tt.pattern, tt.text, got, tt.want)
		}
	}
}

func TestCompileRejectsInvalidPatterns(t *testing.T) {
	for pattern, want := range map[string]string{
		"(a":                       "missing closing )",
		"a)":                       "unmatched )",
		"*a":                       "nothing to repeat",
		"a**":                      "nothing to repeat",
		"a{2}{3}":                  "nothing to repeat",
		"[[.a.]]":                  "[. and [= are not supported",
		"[a":                       "missing closing ]",
		"[b-a]":                    "out of order",
		"a{3,1}":                   "out of order",
		"a{70000}":                 "too large",
		`\`:                        "trailing backslash",
		`\y`:                       `\y is not supported`,
		`\1`:                       "does not exist",
		`(?P=x)`:                   "does not exist",
		`\pL`:                      `\p is not supported`,
		`\x{100}`:                  "is not a byte",
		"(?R)":                     "(?R is not supported",
		"(*UTF8)a":                 "verbs",
		"[[:nope:]]":               "unknown POSIX class [:nope:]",
		"(?<1a>x)":                 "invalid group name",
		"(?<a>x)(?<a>y)":           "duplicate group name a",
		strings.Repeat("(", 300):   "nested too deeply",
		`[\R]`:                     "not supported in a character class",
		`(?i`:                      "missing closing )",
		`\g`:                       "needs a group",
		"[[:alpha:]-z](?#":         "missing '",
		"a\\c":                     "needs a letter",
		"(?'n>a)" + "[a-\\d](?<n>": "missing '",
	} {
		_, err := Compile(pattern)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Compile(%q) = %v, want ...%s", pattern, err, want)
		}
	}
}

// A pathological pattern can slow a request down only until the timeout.
func TestRegexTimeout(t *testing.T) {
	x, err := Compile(`(?=a)^(a+)+$`)
	if err != nil {
		t.Fatal(err)
	}
	begin := time.Now()
	if _, err = x.Match(strings.Repeat("a", 60)+"!", NewScratch()); err != ErrTimeout {
		t.Errorf("match = %v, want %v", err, ErrTimeout)
	}
	if took := time.Since(begin); took > 30*time.Second {
		t.Errorf("match took %v", took)
	}
}

// Patterns without lookaround run on package regexp, regardless of their anchors.
func TestLinearWhenPossible(t *testing.T) {
	for pattern, want := range map[string]bool{`^/(.*)$`: true, `(?i)^/a\sb$`: true, `(?m)^a`: true, `\Aa+\Z`: true, `(?=a)`: false, `(a)\1`: false, `a++`: false} {
		x, err := Compile(pattern)
		if err != nil || (x.linear != nil) != want {
			t.Errorf("%q is linear: %v (%v), want %v", pattern, x.linear != nil, err, want)
		}
	}
}

// Both engines accept the same patterns and agree on the result.
func FuzzRegex(f *testing.F) {
	f.Add(`^/(.*)$`, "/a\n")
	f.Add(`(?i)[^a-c\d]\b(x|y)*?$`, "Aéxy")
	f.Add(`(a|ab)(c|bcd)(d*)`, "abcd")
	f.Add(`^/api`, "/apia")
	f.Add(`\.php$`, "/.php.php\n")
	f.Add("\n$", "\n\n")
	f.Add(`^/\z`, "/\n")
	f.Add(``, "a")

	f.Fuzz(func(t *testing.T, source, text string) {
		if len(source) > 60 || len(text) > 60 {
			return
		}
		x, err := Compile(source)
		if err != nil {
			return
		}

		is, err := x.Match(text, NewScratch())
		if err != nil || x.linear == nil && x.literal == nil {
			return
		}
		again, err := compileBacktracking(t, source).Match(text, NewScratch())
		if err == nil && is != again {
			t.Errorf("%q on %q: engines disagree: %v and %v", source, text, is, again)
		}
	})
}

// Literal patterns are matched without a regexp engine.
func TestLiteralPatterns(t *testing.T) {
	for pattern, want := range map[string]bool{
		`^/api/`: true, `\.php$`: true, `^/$`: true, `bot`: true, ``: true, `\Q.*\E`: true, `^/[a]\z`: true,
		`^/(api)`: false, `(?i)bot`: false, `a|b`: false, `^/a.`: false, `a^b`: false, `(?m)^a`: false, `a$b`: false,
	} {
		x, err := Compile(pattern)
		if err != nil || (x.literal != nil) != want {
			t.Errorf("%q is a literal: %v (%v), want %v", pattern, x.literal != nil, err, want)
		}
	}
}

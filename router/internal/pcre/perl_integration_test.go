//go:build integration

package pcre

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// perl matches pattern-text pairs with Perl, whose syntax PCRE follows. It returns the index pairs of each match and
// its groups, like package regexp.
func perl(t *testing.T, pairs [][2]string) [][]int {
	t.Helper()
	testenv.RequireProgram(t, "perl")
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
		for word := range strings.FieldsSeq(lines.Text()) {
			n := 0
			fmt.Sscan(word, &n)
			at = append(at, n)
		}
		all = append(all, at)
	}

	if len(all) != len(pairs) {
		t.Fatalf("perl returned %d results, want %d", len(all), len(pairs))
	}
	return all
}

func TestMatchesAgreeWithPerl(t *testing.T) {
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

// Randomly generated patterns match as they do in Perl.
func TestRandomPatternsAgreeWithPerl(t *testing.T) {
	random := rand.New(rand.NewPCG(7, 9))
	var pairs [][2]string
	for len(pairs) < 3000 {
		pattern := randomPattern(random, 3)
		if _, err := Compile(pattern); err != nil {
			t.Fatalf("Compile(%q): %v", pattern, err)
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
			if open == "(?!" { // Perl keeps captures from a failed lookahead; PCRE does not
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
		x, err := Compile(p[0])
		if err != nil {
			t.Errorf("Compile(%q): %v", p[0], err)
			continue
		}

		got, err := x.FindSubmatchIndex(p[1], NewScratch())
		if err != nil {
			t.Errorf("%q on %q: %v", p[0], p[1], err)
			continue
		}

		if got != nil {
			matches++
		}

		// Perl omits trailing groups that are unset.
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
		t.Errorf("only %d of %d pairs match, too few for a meaningful comparison", matches, len(pairs))
	}
}

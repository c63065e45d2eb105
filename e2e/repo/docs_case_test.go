package repo

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ruleStart and restrictingAction match what precedes and follows the test of a rule, in a file or on a command line.
const (
	ruleStart         = `["']?(?: *[=:>] *| +)["']?`
	restrictingAction = ` +(?:(?:limit|basicauth|ldapauth|radius|spnego|jwt|access)(?:-next)?:|(?:return|break):[45])`
)

var (
	// patternRule matches a restricting rule that tests the path with a regular expression, which is its group.
	patternRule = regexp.MustCompile(`\broute(?:(?:-uri)?` + ruleStart + `|-if` + ruleStart +
		`(?:regexp|re):\$\{(?:PATH_INFO|REQUEST_URI)\};)([^\s=]\S*)` + restrictingAction)

	// comparisonRule matches a restricting rule that compares the path with a text, which is its group. It does not
	// match route-if-not, whose text is an exemption.
	comparisonRule = regexp.MustCompile(`\broute-if` + ruleStart +
		`(?:equal|isequal|eq|==|startswith|endswith|contains|contain):\$\{(?:PATH_INFO|REQUEST_URI)\};(\S+)` + restrictingAction)

	// caseNeutral matches the parts of a pattern that need no (?i): an escape, a group that has the flag, a negative
	// lookahead, which is an exemption that the flag would widen, and the word that stands for any pattern.
	caseNeutral = regexp.MustCompile(`\\.|\(\?(?:i:|!)(?:[^()]|\([^()]*\))*\)|^REGEX$`)

	asciiLetter = regexp.MustCompile(`[A-Za-z]`)
)

// caseSensitiveRules returns the restricting path rules in text that a client can bypass by changing case.
func caseSensitiveRules(text string) (rules []string) {
	for _, m := range patternRule.FindAllStringSubmatch(text, -1) {
		if !strings.HasPrefix(m[1], "(?i)") && asciiLetter.MatchString(caseNeutral.ReplaceAllString(m[1], "")) {
			rules = append(rules, m[0])
		}
	}

	for _, m := range comparisonRule.FindAllStringSubmatch(text, -1) {
		if asciiLetter.MatchString(m[1]) {
			rules = append(rules, m[0])
		}
	}
	return rules
}

func TestCaseSensitiveRulesFindsRestrictionsButNotExemptions(t *testing.T) {
	for rule, want := range map[string]bool{
		`route = ^/api/ limit:api`:                              true,
		`;route   = \.bak$   return:404`:                        true,
		`--route '^/staff basicauth-next:Staff,users'`:          true,
		`route-uri: ^/admin break:403`:                          true,
		`route-if = regexp:${PATH_INFO};^/api jwt:aud=shop`:     true,
		`route-if = startswith:${PATH_INFO};/admin return:403`:  true,
		`route = (?i)^/api/ limit:api`:                          false,
		`route = ^/public/ last:`:                               false,
		`route = /\.(?!well-known/) return:404`:                 false,
		`route-if-not = startswith:${PATH_INFO};/v2/ limit:web`: false,
	} {
		if got := len(caseSensitiveRules(rule)) > 0; got != want {
			t.Errorf("%s: reported = %v, want %v", rule, got, want)
		}
	}
}

// Many frameworks ignore case in paths, so an example without (?i) would teach a rule that /Admin bypasses. The test
// reads the source files too, because they contain help texts and the templates of generated files.
func TestDocumentedAccessRulesIgnoreCase(t *testing.T) {
	skippedDirs := []string{".git", "e2e", "testdata", "bin", "dist"}
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains(skippedDirs, d.Name()):
			return fs.SkipDir
		case !d.Type().IsRegular(), strings.HasSuffix(path, "_test.go"):
			return nil
		}

		content, err := os.ReadFile(path)
		if err != nil || slices.Contains(content, 0) { // a binary file
			return err
		}

		for _, rule := range caseSensitiveRules(string(content)) {
			t.Errorf("%s: the rule needs a pattern that starts with (?i): %s", path, rule)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

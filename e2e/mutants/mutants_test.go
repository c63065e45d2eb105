package main

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestMutantsMatchSource checks that every mutant still applies and names existing tests. Run make mutants to check
// that the tests detect them.
func TestMutantsMatchSource(t *testing.T) {
	root, err := moduleRoot()
	if err != nil {
		t.Fatal(err)
	}

	rules := map[string]bool{}
	for _, m := range mutants() {
		if rules[m.rule] {
			t.Errorf("duplicate mutant name %q", m.rule)
		}
		rules[m.rule] = true
		changed, err := m.apply(root)
		if err != nil {
			t.Errorf("%s: %v", m.rule, err)
		}

		for file, text := range changed {
			if _, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution); err != nil {
				t.Errorf("%s: the mutated source does not parse: %v", m.rule, err)
			}
		}

		for _, name := range m.killedBy.tests() {
			if !hasTest(t, filepath.Join(root, m.killedBy.pkg), name) {
				t.Errorf("%s: %s has no test %s", m.rule, m.killedBy.pkg, name)
			}
		}
	}

	text := readTestSources(t, filepath.Join(root, "legion"))
	for _, rule := range simulatedRules() {
		if row := regexp.MustCompile(`\{"` + regexp.QuoteMeta(rule) + `", "[^"]*", (wantUnsafe|wantSlow), `); !row.MatchString(text) {
			t.Errorf("the lease simulation has no row %q that expects a violation", rule)
		}
	}
}

// hasTest reports whether the package in dir has a test with the given name.
func hasTest(t *testing.T, dir, name string) bool {
	t.Helper()
	top, _, _ := strings.Cut(name, "/")
	text := readTestSources(t, dir) // a fuzz target also counts, because go test runs its seeds
	return strings.Contains(text, "\nfunc "+top+"(t *testing.T)") || strings.Contains(text, "\nfunc "+top+"(f *testing.F)")
}

// readTestSources returns the concatenated test files of a package.
func readTestSources(t *testing.T, dir string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}

	var text strings.Builder
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		text.Write(b)
	}
	return text.String()
}

func TestParseFailures(t *testing.T) {
	for output, want := range map[string]string{
		"=== RUN   TestA\n--- FAIL: TestA (0.00s)\nFAIL\n": "TestA",
		"panic: test timed out after 4m0s\n":               "panic: test timed out",
		"fatal error: all goroutines are asleep\nFAIL\n":   "fatal error: all goroutines are asleep",
		"exit status 2\nFAIL\tx\n":                         "unexpected exit",
	} {
		if got := parseFailures(output); len(got) != 1 || got[0] != want {
			t.Errorf("parseFailures(%q) = %q, want %q", output, got, want)
		}
	}
}

func TestAnchored(t *testing.T) {
	if got, want := anchored("TestA|TestB/one_2.5_s"), `^TestA$|^TestB$/^one_2\.5_s$`; got != want {
		t.Errorf("anchored = %q, want %q", got, want)
	}
}

func TestApplyRequiresExactlyOneMatch(t *testing.T) {
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "x.go"), []byte("one two two"), 0o600); err != nil {
		t.Fatal(err)
	}
	for old, ok := range map[string]bool{"one": true, "two": false, "three": false} {
		if _, err := (mutant{edits: one("x.go", old, "new")}).apply(root); (err == nil) != ok {
			t.Errorf("apply with old text %q: %v", old, err)
		}
	}
}

func TestApplyIgnoresWhiteSpace(t *testing.T) {
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "x.go"), []byte("first\n\tif a+b > 0 &&\n\t\tc {\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	files, err := mutant{edits: one("x.go", "if a + b>0 && c", "if true")}.apply(root)
	if want := "first\n\tif true {\n"; err != nil || files["x.go"] != want {
		t.Errorf("got %q, %v; want %q", files["x.go"], err, want)
	}
}

func TestMutantsAreSelectedByPackage(t *testing.T) {
	m := mutant{edits: one("cachefsm/lord/fsm.go", "a", "b")}
	for dir, want := range map[string]bool{"": true, "./cachefsm": true, "cachefsm/lord/": true, "./cachefsm/...": true, "./cache": false, "./legion": false} {
		if got := m.changes(dir); got != want {
			t.Errorf("changes(%q) = %t, want %t", dir, got, want)
		}
	}
}

func TestTimeoutKillsOnlyMutantThatIsDeclaredToHang(t *testing.T) {
	const timeout = "panic: test timed out after 4m0s\n"
	for _, tt := range []struct {
		output string
		suite  suite
		killed bool
	}{
		{timeout, suite{}, false},
		{timeout, hanging(suite{}), true},
		{"--- FAIL: TestA (0.00s)\n" + timeout, suite{}, true},
	} {
		if problem := (testResult{failed: parseFailures(tt.output)}).mutantProblem(tt.suite); (problem == "") != tt.killed {
			t.Errorf("%q with %+v: problem = %q, want killed = %t", tt.output, tt.suite, problem, tt.killed)
		}
	}
}

func TestBaselineRejectsNameThatMatchesNoTest(t *testing.T) {
	r := testResult{output: "--- PASS: TestA (0.00s)\nPASS\n"}
	if r.baselineProblem([]string{"TestA"}) != "" || r.baselineProblem([]string{"TestA", "TestA/moved"}) == "" {
		t.Error("want a problem only for the subtest that did not run")
	}
}

func TestCompileErrorInBuiltBinaryKillsNoMutant(t *testing.T) {
	for output, want := range map[string]bool{
		"FAIL\texample.com/a [build failed]\n": true,
		"    main.go:62: build ./cmd: exit status 1\n        # example.com/a\n        ../a/a.go:7:2: declared and not used: x\n--- FAIL: TestA\n": true,
		"    a_test.go:9: two lords\n--- FAIL: TestA\n": false,
	} {
		if got := buildFailure.MatchString(output); got != want {
			t.Errorf("build failure = %v, want %v for:\n%s", got, want, output)
		}
	}
}

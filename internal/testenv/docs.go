package testenv

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// DocExample returns an example from a page in docs/, so that a test can run it. The example is the code span at the
// start of a line that begins with prefix. The replacements are old, new pairs that substitute the test's addresses and
// files. The test fails if the example or an old string is not found.
func DocExample(t testing.TB, page, prefix string, replacements ...string) string {
	t.Helper()
	root, err := ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, example, ok := strings.Cut("\n"+string(text), "\n`"+prefix)
	if !ok {
		t.Fatalf("%s has no line that starts with `%s", page, prefix)
	}
	example, _, _ = strings.Cut(example, "`")
	example = prefix + example
	for i := 0; i+1 < len(replacements); i += 2 {
		if !strings.Contains(example, replacements[i]) {
			t.Errorf("%s: example %s does not contain %s", page, example, replacements[i])
		}
		example = strings.ReplaceAll(example, replacements[i], replacements[i+1])
	}
	return example
}

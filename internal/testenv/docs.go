package testenv

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// DocExample returns an example from a page in docs/, so that a test can run it. The example begins with prefix, and
// is the action of a route line or a code span at the start of a line. The replacements are old, new pairs that
// substitute the test's addresses and files. The test fails if the example or an old string is not found.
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

	m := regexp.MustCompile("(?m)^(?:`|route += \\S+ )(" + regexp.QuoteMeta(prefix) + "[^`\n]*)").FindSubmatch(text)
	if m == nil {
		t.Fatalf("%s has no example that starts with %s", page, prefix)
	}

	example := string(m[1])
	for i := 0; i+1 < len(replacements); i += 2 {
		if !strings.Contains(example, replacements[i]) {
			t.Errorf("%s: example %s does not contain %s", page, example, replacements[i])
		}
		example = strings.ReplaceAll(example, replacements[i], replacements[i+1])
	}
	return example
}

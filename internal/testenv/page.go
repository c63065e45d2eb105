package testenv

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Example is the line of a page of docs/ that begins so and stands in backticks, for a test that runs it. Of each pair in
// fill the first is exchanged for the second: the page's addresses and files for those that are here. All must be there.
func Example(t testing.TB, page, begins string, fill ...string) string {
	t.Helper()
	root, err := ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, example, ok := strings.Cut("\n"+string(text), "\n`"+begins)
	if !ok {
		t.Fatalf("%s has no line that begins with `%s", page, begins)
	}
	example, _, _ = strings.Cut(example, "`")
	example = begins + example
	for i := 0; i+1 < len(fill); i += 2 {
		if !strings.Contains(example, fill[i]) {
			t.Errorf("%s: the example %s has no %s", page, example, fill[i])
		}
		example = strings.ReplaceAll(example, fill[i], fill[i+1])
	}
	return example
}

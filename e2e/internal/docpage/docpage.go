// Package docpage reads the pages and examples of the repository, so that tests run what the documentation shows.
package docpage

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Read returns the contents of a file, given its path from the root of the repository.
func Read(t *testing.T, name string) string {
	t.Helper()
	root, err := testenv.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Example returns a file from examples/ with the given old, new string pairs replaced. It removes http-socket
// lines, because each test node has its own address.
func Example(t *testing.T, name string, replace ...string) string {
	t.Helper()
	b := Read(t, "examples/"+name)
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(b, replace[i]) {
			t.Fatalf("examples/%s does not contain %q, to be replaced by %q", name, replace[i], replace[i+1])
		}
	}

	var lines []string
	for line := range strings.SplitSeq(strings.NewReplacer(replace...).Replace(b), "\n") {
		if !strings.HasPrefix(strings.TrimSpace(line), "http-socket") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}

// Block returns the first code block of a language in a section of a page in docs.
func Block(t *testing.T, name, section, language string) string {
	t.Helper()
	page := Read(t, "docs/"+name)
	_, text, _ := strings.Cut(page, "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	_, text, _ = strings.Cut(text, "```"+language+"\n")
	text, _, found := strings.Cut(text, "```")
	if !found {
		t.Fatalf("docs/%s has no %s block in the section %q", name, language, section)
	}
	return text
}

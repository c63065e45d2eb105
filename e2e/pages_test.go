package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The pages name tests as their proof, so each of these has to be there.
func TestPagesNameTestsThatExist(t *testing.T) {
	there := map[string]bool{}
	walk(t, "_test.go", func(text string) {
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllStringSubmatch(text, -1) {
			there[m[1]] = true
		}
	})
	named := 0
	walk(t, ".md", func(text string) {
		for _, name := range regexp.MustCompile(`\bTest[A-Z]\w+`).FindAllString(text, -1) {
			named++
			if !there[name] {
				t.Errorf("a page names %s, which is not there", name)
			}
		}
	})
	if named < 50 {
		t.Errorf("the pages name %d tests: they were not found", named)
	}
}

// walk calls do with the text of each file of the tree whose name ends so.
func walk(t *testing.T, ending string, do func(text string)) {
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, ending) {
			return err
		}
		text, err := os.ReadFile(path)
		do(string(text))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// Each line of the release 1.9.9 has a test that shows what became of it, or is open and says so.
func TestEachLineOfTheReleaseIsShown(t *testing.T) {
	page, err := os.ReadFile("../docs/parity.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(page), "\n## uWSGI 1.9.9 release notes\n")
	table, _, _ := strings.Cut(rest, "\n## ")
	rows := 0
	for line := range strings.Lines(table) {
		cells := strings.Split(line, " | ")
		if !strings.HasPrefix(line, "| ") || len(cells) != 3 || strings.HasPrefix(line, "| Release note") || strings.HasPrefix(line, "| ---") {
			continue
		}
		rows++
		if !strings.Contains(cells[2], "Test") && !strings.HasPrefix(cells[1], "open") {
			t.Errorf("nothing shows this, and it does not say that it is open: %s", line)
		}
	}
	if want := 30; rows != want { // one change, nine mended bugs, twenty new things
		t.Errorf("the table has %d rows, and the release %d lines", rows, want)
	}
}

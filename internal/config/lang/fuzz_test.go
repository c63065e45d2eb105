package lang

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// FuzzMagicVariables checks that magic variable expansion accepts any text.
func FuzzMagicVariables(f *testing.F) {
	scripts, err := filepath.Glob("testdata/*.txtar")
	if err != nil || len(scripts) == 0 {
		f.Fatalf("no scripts: %v", err)
	}

	for _, script := range scripts {
		text, err := os.ReadFile(script)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(string(text))
	}

	f.Add("[x\n=\n%\n[]\r\n a = %(b) %%( $(")
	f.Fuzz(func(_ *testing.T, text string) {
		m := newPreprocessor(vocabulary, nil).magicFor(&File{Name: "node.ini", Path: "/a/node.ini", Format: syntax.INI})
		m.expandText(text)
	})
}

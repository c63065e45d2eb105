package api

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"strings"
	"testing"
)

// A type check takes seconds, whereas a build would compile the standard library for each system.
func TestClientTypeChecksForMacOSAndWindows(t *testing.T) {
	root, err := exec.Command("go", "env", "GOROOT").Output() // a binary built with -trimpath has no default
	if err != nil {
		t.Fatal(err)
	}
	original := build.Default // the source importer accepts no other context
	defer func() { build.Default = original }()
	build.Default.GOROOT = strings.TrimSpace(string(root))
	build.Default.CgoEnabled = false

	for _, system := range []string{"darwin", "windows"} {
		build.Default.GOOS = system
		pkg, err := build.ImportDir(".", 0)
		if err != nil {
			t.Fatal(err)
		}

		positions := token.NewFileSet()
		var files []*ast.File
		for _, name := range pkg.GoFiles {
			file, err := parser.ParseFile(positions, name, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}

		checker := types.Config{Importer: importer.ForCompiler(positions, "source", nil)}
		if _, err := checker.Check(pkg.Name, positions, files, nil); err != nil {
			t.Errorf("%s: %v", system, err)
		}
	}
}

// Command statements reports statements in product code that are hard to check one line at a time:
//
//   - an assignment of three or more separate values;
//   - a change of a field, element or pointer target in the header of an if or switch statement;
//   - && mixed with || without parentheses.
//
// It checks the Go files below the working directory, except tests and e2e, and exits with code 1 if it finds any.
// gofumpt, go vet and staticcheck have no such rules, and none of them can be configured with new ones.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	found := false
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == "e2e", entry.Name() == "testdata", entry.IsDir() && entry.Name() == ".git":
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go"), strings.HasSuffix(path, "_test.go"):
			return nil
		}

		findings, err := checkFile(path, nil)
		for _, finding := range findings {
			fmt.Println(finding)
			found = true
		}
		return err
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "statements:", err)
	}
	if found || err != nil {
		os.Exit(1)
	}
}

// checkFile returns the findings in one file, each with its position. The arguments are those of [parser.ParseFile].
func checkFile(path string, source any) ([]string, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}

	var findings []string
	for node := range ast.Preorder(file) {
		if advice := checkNode(node); advice != "" {
			findings = append(findings, fmt.Sprintf("%s: %s", files.Position(node.Pos()), advice))
		}
	}
	return findings, nil
}

// checkNode returns how to fix a node that violates a rule, or "".
func checkNode(node ast.Node) string {
	switch n := node.(type) {
	case *ast.AssignStmt:
		if len(n.Rhs) > 2 {
			return "assign these values in separate statements"
		}
	case *ast.ValueSpec:
		if len(n.Values) > 2 {
			return "declare these values separately"
		}
	case *ast.IfStmt:
		if changesState(n.Init) {
			return "move the change out of the if header"
		}
	case *ast.SwitchStmt:
		if changesState(n.Init) {
			return "move the change out of the switch header"
		}
	case *ast.BinaryExpr:
		if n.Op == token.LOR && (isAnd(n.X) || isAnd(n.Y)) {
			return "add parentheses where && meets ||"
		}
	}
	return ""
}

// changesState reports whether a statement changes anything but plain variables.
func changesState(statement ast.Stmt) bool {
	switch s := statement.(type) {
	case *ast.AssignStmt:
		return slices.ContainsFunc(s.Lhs, isIndirect)
	case *ast.IncDecStmt:
		return isIndirect(s.X)
	case *ast.ExprStmt: // such as delete(m, key)
		return true
	}
	return false
}

func isIndirect(target ast.Expr) bool {
	_, isVariable := target.(*ast.Ident)
	return !isVariable
}

func isAnd(operand ast.Expr) bool {
	binary, ok := operand.(*ast.BinaryExpr)
	return ok && binary.Op == token.LAND
}

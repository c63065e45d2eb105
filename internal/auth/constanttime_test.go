package auth_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"testing"

	"golang.org/x/tools/go/packages"
)

// A byte-wise comparison of a password or a derived value leaks through its timing how much of a guess is correct. That
// cannot be measured reliably, so this test inspects the source: all backends must compare bytes only with
// crypto/subtle, hmac or bcrypt.
func TestSecretsAreComparedInConstantTime(t *testing.T) {
	all, err := packages.Load(&packages.Config{Mode: packages.LoadSyntax}, "./...")
	if err != nil {
		t.Fatal(err)
	}

	constant := 0
	for _, p := range all {
		if len(p.Errors) > 0 {
			t.Fatal(p.Errors)
		}
		for _, file := range p.Syntax {
			ast.Inspect(file, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.BinaryExpr:
					if x, y := p.TypesInfo.Types[n.X], p.TypesInfo.Types[n.Y]; (n.Op == token.EQL || n.Op == token.NEQ) && x.Value == nil && y.Value == nil && !x.IsNil() && !y.IsNil() &&
						(isBytes(x.Type) || isText(x.Type) && secretNamePattern.MatchString(types.ExprString(n))) {
						t.Errorf("%s: %s", p.Fset.Position(n.Pos()), types.ExprString(n))
					}
				case *ast.CallExpr:
					switch name := types.ExprString(n.Fun); name {
					case "subtle.ConstantTimeCompare", "hmac.Equal":
						constant++
					case "bytes.Equal", "bytes.Compare", "slices.Equal", "slices.Compare", "reflect.DeepEqual":
						if isBytes(p.TypesInfo.TypeOf(n.Args[0])) {
							t.Errorf("%s: %s", p.Fset.Position(n.Pos()), types.ExprString(n))
						}
					}
				}
				return true
			})
		}
	}

	if constant < 8 {
		t.Errorf("found only %d constant-time comparisons, want at least 8", constant)
	}
}

// secretNamePattern matches the names of variables that hold secrets.
var secretNamePattern = regexp.MustCompile(`(?i)password|secret|digest|hash|mac\b`)

func isBytes(t types.Type) bool {
	switch t := t.Underlying().(type) {
	case *types.Array:
		return types.Identical(t.Elem(), types.Typ[types.Byte])
	case *types.Slice:
		return types.Identical(t.Elem(), types.Typ[types.Byte])
	}
	return false
}

func isText(t types.Type) bool { return types.Identical(t.Underlying(), types.Typ[types.String]) }

package auth_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"testing"

	"golang.org/x/tools/go/packages"
)

// Who compares a password, or what is made of one, byte by byte tells by the time how much of a guess is right. No run shows
// that reliably, so the source is read: in all back ends bytes are compared by crypto/subtle, hmac and bcrypt alone.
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
		t.Errorf("%d comparisons in constant time were found; there are more", constant)
	}
}

// secretNamePattern is what variables are called that hold one.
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

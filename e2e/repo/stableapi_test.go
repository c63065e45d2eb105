package repo

import (
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite "+stableAPIFile)

const stableAPIFile = "testdata/stable-api.txt"

// unstableMark matches the doc comment of a declaration that can change in any release.
var unstableMark = regexp.MustCompile(`(?m)^(Unstable:|\w+ is experimental\b)`)

// Within version 1, the golden file may gain lines. A removed or changed line can break a program that imports cohort.
func TestStableAPIMatchesGoldenFile(t *testing.T) {
	var got []string
	for _, d := range publicDeclarations(t) {
		if d.stable {
			got = append(got, d.lines...)
		}
	}

	if *update {
		if err := os.WriteFile(stableAPIFile, []byte(strings.Join(got, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	golden, err := os.ReadFile(stableAPIFile)
	if err != nil {
		t.Fatal(err)
	}

	want := strings.Split(strings.TrimSpace(string(golden)), "\n")
	for _, line := range want {
		if !slices.Contains(got, line) {
			t.Errorf("removed: %s", line)
		}
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			t.Errorf("added: %s", line)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the stable API differs from %s; if that is intended, run: go test ./e2e/repo -run %s -update", stableAPIFile, t.Name())
	}
}

// A method counts only if its receiver is used, so a type does not become stable through its own methods.
func TestTypeIsStableExactlyIfStableFunctionUsesIt(t *testing.T) {
	all := publicDeclarations(t)
	used := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if used[name] {
			return
		}
		used[name] = true

		for _, d := range all {
			if d.name == name || (d.receiver == name && d.stable) {
				for _, next := range d.uses {
					visit(next)
				}
			}
		}
	}

	visit("api.Error") // the methods of api.Client return it as an error
	for _, d := range all {
		if d.kind == token.FUNC && d.receiver == "" && d.stable {
			visit(d.name)
		}
	}

	for _, d := range all {
		switch {
		case d.kind != token.TYPE:
		case d.stable && !used[d.name]:
			t.Errorf(`no stable function uses %s; add a paragraph that starts with "Unstable:" to its comment`, d.name)
		case !d.stable && used[d.name]:
			t.Errorf("%s is marked as unstable, but a stable function uses it", d.name)
		}
	}
}

// declaration is an exported constant, variable, type, function or method. All names include their package.
type declaration struct {
	kind     token.Token
	name     string
	receiver string // empty unless it is a method
	stable   bool
	lines    []string // in the golden file
	uses     []string // the types in its signature or exported fields
}

// publicDeclarations returns the declarations of the root package and api, sorted by name.
func publicDeclarations(t *testing.T) (all []declaration) {
	for _, pattern := range []string{"../../*.go", "../../api/*.go"} {
		paths, _ := filepath.Glob(pattern) // the pattern is valid
		for _, path := range paths {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, fileDeclarations(file)...)
		}
	}

	// A method is stable only if its receiver is exported and stable.
	for i, method := range all {
		if method.receiver != "" && method.stable {
			all[i].stable = slices.ContainsFunc(all, func(d declaration) bool { return d.name == method.receiver && d.stable })
		}
	}

	slices.SortFunc(all, func(a, b declaration) int { return strings.Compare(a.name, b.name) })
	return all
}

func fileDeclarations(file *ast.File) (all []declaration) {
	add := func(d declaration, comment string) {
		d.stable = !unstableMark.MatchString(comment)
		all = append(all, d)
	}

	ast.FileExports(file)
	pkg := file.Name.Name
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			add(funcDeclaration(pkg, decl), decl.Doc.Text())
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					add(typeDeclaration(pkg, spec), decl.Doc.Text()+spec.Doc.Text())
				case *ast.ValueSpec:
					for i := range spec.Names {
						add(valueDeclaration(pkg, decl.Tok, spec, i), decl.Doc.Text()+spec.Doc.Text())
					}
				}
			}
		}
	}
	return all
}

func funcDeclaration(pkg string, f *ast.FuncDecl) declaration {
	d := declaration{kind: token.FUNC, name: pkg + "." + f.Name.Name, uses: typeNames(pkg, f.Type)}
	title := d.name
	if f.Recv != nil {
		receiver := types.ExprString(f.Recv.List[0].Type)
		d.receiver = pkg + "." + strings.TrimPrefix(receiver, "*")
		d.name = d.receiver + "." + f.Name.Name
		title = pkg + ".(" + receiver + ")." + f.Name.Name
	}
	d.lines = []string{"func " + title + strings.TrimPrefix(types.ExprString(f.Type), "func")}
	return d
}

func typeDeclaration(pkg string, spec *ast.TypeSpec) declaration {
	d := declaration{kind: token.TYPE, name: pkg + "." + spec.Name.Name, uses: typeNames(pkg, spec.Type)}
	title := "type " + d.name
	if spec.Assign.IsValid() {
		title += " ="
	}
	structType, ok := spec.Type.(*ast.StructType)
	if !ok {
		d.lines = []string{title + " " + types.ExprString(spec.Type)}
		return d
	}

	d.lines = []string{title + " struct"}
	for _, field := range structType.Fields.List {
		definition := types.ExprString(field.Type)
		if field.Tag != nil {
			definition += " " + field.Tag.Value
		}
		if len(field.Names) == 0 {
			d.lines = append(d.lines, "\t"+d.name+" embeds "+definition)
		}
		for _, name := range field.Names {
			d.lines = append(d.lines, "\t"+d.name+"."+name.Name+" "+definition)
		}
	}
	return d
}

// valueDeclaration describes the constant or variable at index i of spec.
func valueDeclaration(pkg string, kind token.Token, spec *ast.ValueSpec, i int) declaration {
	name := pkg + "." + spec.Names[i].Name
	line := kind.String() + " " + name
	if spec.Type != nil {
		line += " " + types.ExprString(spec.Type)
	}
	if i < len(spec.Values) {
		line += " = " + types.ExprString(spec.Values[i])
	}
	return declaration{kind: kind, name: name, lines: []string{line}}
}

// typeNames returns the names of the types in a type expression of the package pkg.
func typeNames(pkg string, expr ast.Expr) (names []string) {
	ast.Inspect(expr, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field: // skip its name, which may equal that of a type
			names = append(names, typeNames(pkg, n.Type)...)
		case *ast.SelectorExpr:
			names = append(names, types.ExprString(n))
		case *ast.Ident:
			names = append(names, pkg+"."+n.Name)
		default:
			return true
		}
		return false
	})
	return names
}

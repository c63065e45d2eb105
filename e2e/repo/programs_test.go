package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// directStarts lists the functions that may start a program without capability.Start.
var directStarts = map[string]string{
	"internal/sys/headroom/start.go:Start":                     "implements capability.Start",
	"internal/sys/headroom/start.go:launch":                    "implements capability.Start",
	"internal/sys/headroom/start.go:insertLauncher":            "implements capability.Start",
	"internal/sys/headroom/start.go:execProgram":               "implements capability.Start",
	"internal/sys/headroom/start.go:Launch":                    "implements capability.Launch",
	"internal/sys/capability/capability.go:Launch":             "always uses the launcher of capability.Start",
	"internal/sys/capability/capability.go:startConfined":      "implements capability.Start",
	"internal/sys/session/session.go:Prepare":                  "implements capability.Start",
	"daemons/start.go:fork":                                    "starts a guardian",
	"daemons/internal/guardian/namespace.go:ProbePIDNamespace": "tests the privileges of a guardian",
	"daemons/internal/guardian/visibility.go:ProbeVisibility":  "tests what /proc shows of a guardian",
	"daemons/internal/guardian/namespace.go:forkInit":          "runs in a guardian",
	"daemons/internal/guardian/spawn.go:forkHelper":            "runs in a guardian",
	"daemons/internal/guardian/exechelper.go:execWithPermit":   "runs in a guardian's exec helper",
	"internal/gateway/cgi/watchdog.go:start":                   "starts the watchdog of CGI scripts",
	"node/upgrade/binary.go:run":                               "checks the binary of an upgrade",
	"node/upgrade/binary.go:runProbe":                          "checks the binary of an upgrade",
	"node/upgrade/handoff.go:exec":                             "replaces the node in an upgrade",
	"cmd/cohort/devnode.go:runNodeOnce":                        "starts the nodes of cohort dev",
}

// A program that is started in another way inherits the node's capabilities and its protection from the OOM killer.
func TestProgramsAreStartedWithoutPrivileges(t *testing.T) {
	files := map[string]bool{}
	for _, imp := range productImports(t) {
		if layerOf(imp.from) > 0 { // only tests use the first layer
			files[imp.file] = true
		}
	}

	unused := maps.Clone(directStarts)
	for name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for _, decl := range file.Decls {
			where := name
			if function, ok := decl.(*ast.FuncDecl); ok {
				where += ":" + function.Name.Name
			}
			if !startsDirectly(file, decl) {
				continue
			}

			delete(unused, where)
			if directStarts[where] == "" {
				t.Errorf("%s starts a program directly; create the command and pass it to capability.Start in one function", where)
			}
		}
	}

	for where := range unused {
		t.Errorf("%s no longer starts a program; remove it from directStarts", where)
	}
}

// startsDirectly reports whether decl uses a system call that starts a program, runs an exec.Cmd itself, or has an
// exec.Cmd that it does not pass to capability.Start.
func startsDirectly(file *ast.File, decl ast.Decl) bool {
	packages := map[string]string{} // by local name
	for _, spec := range file.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value) // the parser has checked it
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		packages[name] = path.Base(imported)
	}

	var used []string // package.Name, or .Name for a method or field
	ast.Inspect(decl, func(n ast.Node) bool {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			owner := ""
			if ident, ok := selector.X.(*ast.Ident); ok {
				owner = packages[ident.Name]
			}
			used = append(used, owner+"."+selector.Sel.Name)
		}
		return true
	})
	uses := func(names string) bool {
		return slices.ContainsFunc(strings.Fields(names), func(name string) bool { return slices.Contains(used, name) })
	}

	if uses("os.StartProcess syscall.StartProcess syscall.ForkExec syscall.Exec unix.Exec") {
		return true
	}

	_, isFunction := decl.(*ast.FuncDecl)
	creates := uses("exec.Command exec.CommandContext")
	hasCommand := creates || (isFunction && uses("exec.Cmd"))
	runs := uses(".Start .Run .Output .CombinedOutput")
	return hasCommand && (runs || !uses("capability.Start headroom.Start"))
}

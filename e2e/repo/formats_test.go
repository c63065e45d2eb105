package repo

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// stateSamples maps the name of each handoff state to its stored sample. An asterisk is a variable part of the name.
var stateSamples = map[string]string{
	"address_wait":     "node/testdata/state-address-wait",
	"alarms":           "internal/telemetry/alarm/testdata/state",
	"client-joining":   "node/testdata/state-client-joining",
	"cluster_health":   "node/testdata/state-cluster-health",
	"counters":         "node/upgrade/testdata/counters",
	"daemon_output":    "node/testdata/state-daemon-output",
	"events":           "node/testdata/state-events",
	"foreign_clusters": "node/testdata/state-foreign-clusters",
	"health":           "internal/health/testdata/snapshot",
	"jwks":             "internal/auth/jwt/testdata/state",
	"legion_moves":     "legion/moves/testdata/state-legion-moves",
	"limiter":          "internal/limiter/testdata/handoff-stream",
	"lock-activity":    "legion/lock/testdata/state-lock-activity",
	"lock-drain-wait":  "legion/lock/testdata/state-lock-drain-wait",
	"lock-holds":       "legion/lock/testdata/state-lock-holds",
	"member_addresses": "node/testdata/state-member-addresses",
	"memcached *":      "internal/cache/memcached/testdata/state",
	"metrics":          "node/testdata/state-metrics",
	"mule_messages":    "node/testdata/state-mule-messages",
	"notice_*":         "internal/host/testdata/state-notice",
	"rollout":          "internal/rollout/testdata/state",
	"touch_actions":    "node/testdata/state-touch",
	"touch_commands":   "node/testdata/state-touch",
	"uwsgi_legion/*":   "legion/uwsgilegion/testdata/state",
}

// The test reads the source, because a node registers some formats only in certain configurations. The stored list also
// detects a registration that is removed, or that exports another type than its sample has.
func TestEveryHandoffStateAndPeerRPCHasSample(t *testing.T) {
	root := os.DirFS("../..")
	var registered []string
	require := func(what, sample, remedy string) {
		registered = append(registered, what)
		if found, _ := fs.Glob(root, sample+".golden.*"); len(found) == 0 {
			t.Errorf("%s has no stored sample: %s\n%s", what, remedy, testenv.FormatAdvice)
		}
	}

	inspect := func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		if entry.Name() == "testdata" {
			return fs.SkipDir
		}

		for _, file := range parseSources(t, token.NewFileSet(), dir) {
			for node := range ast.Preorder(file) {
				if name, export := registeredState(node); name != "" {
					require("state "+name+" from "+export, stateSamples[name], "call testenv.GoldenJSON, and add the file to stateSamples")
				}
				if name := declaredRPC(node); name != "" {
					require("RPC "+name, dir+"/testdata/rpc-"+name, "call testenv.GoldenRPC in "+dir)
				}
			}
		}
		return nil
	}
	for _, folder := range []string{"cmd", "internal", "legion", "node"} { // the engines cannot import host
		if err := fs.WalkDir(root, folder, inspect); err != nil {
			t.Fatal(err)
		}
	}

	slices.Sort(registered)
	testenv.GoldenText(t, "registered-formats", registered...)
}

// A sample has one value of each field, so it does not detect a constant that is added or renumbered.
func TestEncodedConstantsMatchGolden(t *testing.T) {
	var lines []string
	for dir, typeNames := range map[string][]string{
		"cachefsm/op":               {"Code"},
		"daemons/deadline":          {"Reason"},
		"daemons/internal/protocol": {"Kind", "State", "Isolation"},
		"internal/cluster":          {"FrameKind", "frameType"},
		"legion":                    {"announcementFlags", "Verdict", "DaemonHealth"},
	} {
		// These constants depend on no import, so the errors about missing packages are irrelevant.
		config := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
		files := token.NewFileSet()
		pkg, _ := config.Check(dir, files, parseSources(t, files, dir), nil)

		for _, name := range pkg.Scope().Names() {
			c, ok := pkg.Scope().Lookup(name).(*types.Const)
			if ok && slices.Contains(typeNames, types.TypeString(c.Type(), types.RelativeTo(pkg))) {
				lines = append(lines, fmt.Sprintf("%s %s = %s", c.Type(), name, c.Val()))
			}
		}
	}

	slices.Sort(lines)
	testenv.GoldenText(t, "encoded-constants", lines...)
}

// parseSources parses the Go files in a directory of the repository, except for tests.
func parseSources(t *testing.T, files *token.FileSet, dir string) (parsed []*ast.File) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join("../..", dir, "*.go")) // the pattern is valid
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		parsed = append(parsed, file)
	}
	return parsed
}

// registeredState returns the name of the handoff state that node registers, if any, and describes its export function.
func registeredState(node ast.Node) (name, export string) {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return "", ""
	}

	callee, _, _ := strings.Cut(types.ExprString(call.Fun), "[")
	switch function := callee[strings.LastIndex(callee, ".")+1:]; {
	case function == "State" && len(call.Args) == 3:
		name = namePattern(call.Args[1])
	case function == "Stream" && len(call.Args) == 3, function == "PutStream", function == "PutState":
		name = namePattern(call.Args[0])
	default:
		return "", ""
	}
	if name == "*" && strings.HasPrefix(callee, "next.Put") { // the implementations of State and Stream
		return "", ""
	}

	last := call.Args[len(call.Args)-1]
	if literal, ok := last.(*ast.FuncLit); ok {
		last = literal.Type
	}
	return name, types.ExprString(last)
}

// declaredRPC returns the name of the peer RPC that node declares, if any.
func declaredRPC(node ast.Node) string {
	literal, ok := node.(*ast.CompositeLit)
	if !ok || literal.Type == nil || !strings.HasPrefix(types.ExprString(literal.Type), "host.Method[") {
		return ""
	}
	for _, element := range literal.Elts {
		if field, ok := element.(*ast.KeyValueExpr); ok && types.ExprString(field.Key) == "Name" {
			return namePattern(field.Value)
		}
	}
	return "*"
}

// namePattern returns the value of a string expression, with an asterisk for each part that is not a literal.
func namePattern(expr ast.Expr) string {
	switch e := expr.(type) {
	case *ast.BasicLit:
		return e.Value[1 : len(e.Value)-1]
	case *ast.BinaryExpr:
		return namePattern(e.X) + namePattern(e.Y)
	}
	return "*"
}

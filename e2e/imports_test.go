// Package e2e tests cohort as a whole, with real processes and real clients, and checks the import rules of the
// repository.
package e2e

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/cohortd/cohort"

// layers maps each package to the packages of this module that it may import. Components do not import each other; node
// connects them. Every new package needs an entry.
var layers = map[string][]string{
	// The command: arguments, signals and exit codes.
	"cmd/cohort": {"internal/atomicfile", "internal/pyclient", "node", "internal/config", "api", "internal/cluster", "daemons", "legion", "internal/logger", "internal/backup", "internal/procsetup", "internal/upgrade"},
	// The embedding API. Its tests run three nodes in one process.
	".":              {"node", "internal/config", "api", "daemons", "internal/mule", "legion", "router", "internal/cluster", "internal/clock", "internal/procsetup"},
	"examples/hello": {"."},
	"examples/shop":  {"."},
	// The only package that imports every component.
	"node": {"internal/gateway/pathutil", "internal/dashboard", "internal/damage", "internal/connlimit", "internal/uwsgigate", "internal/uwsgilegion", "internal/apigate", "internal/wsgi", "internal/events", "cachefsm/history", "internal/localsecret", "internal/membersvc", "internal/readiness", "internal/health", "internal/daemonsvc", "internal/tcpforward", "internal/limiter", "internal/statedigest", "internal/alarm", "internal/alarm/report", "internal/config", "internal/cluster", "internal/clusterhealth", "cachefsm", "cachefsm/cache", "cachefsm/davlock", "cachefsm/ratelimit", "cachefsm/lord", "cachefsm/op", "legion", "internal/atomicfile", "daemons", "internal/cron", "internal/mule", "internal/hooks", "internal/touch", "router", "internal/auth", "internal/auth/ldap", "internal/auth/radius", "internal/auth/spnego", "internal/actions/cache", "internal/actions/remote", "internal/actions/transform", "internal/gateway", "internal/gateway/subscription", "internal/gateway/uwsgi", "internal/webdav", "internal/webdav/lock", "internal/stats", "api", "internal/clock", "internal/gateway/proxy", "internal/backup", "internal/bootstrap", "internal/cachesvc", "internal/monitor", "internal/procsetup", "internal/upgrade", "internal/forwarded", "internal/memcached"},
	// Features that combine several components on behalf of node.
	"internal/backup":    {"cachefsm/history", "api", "cachefsm", "cachefsm/cache", "cachefsm/davlock", "cachefsm/ratelimit", "cachefsm/lord", "internal/atomicfile", "internal/bootstrap", "internal/cachesvc", "internal/cluster"},
	"internal/bootstrap": {"cachefsm", "internal/atomicfile", "internal/cluster"},
	"internal/cachesvc":  {"api", "cachefsm", "cachefsm/cache", "cachefsm/davlock", "cachefsm/ratelimit", "cachefsm/op", "internal/actions/cache", "internal/auth", "internal/clock", "internal/config", "internal/gateway", "internal/gateway/uwsgi", "internal/touch", "router"},
	"internal/events":    {"api", "cachefsm/history", "cachefsm/op", "internal/atomicfile"},
	"internal/daemonsvc": {"api"},
	"internal/apigate":   {"api"},
	"internal/membersvc": {"api", "cachefsm", "internal/atomicfile", "internal/cluster"},
	"internal/readiness": {"cachefsm"},
	"internal/monitor":   {"api", "daemons", "internal/alarm", "internal/alarm/report", "internal/gateway"},
	"internal/limiter":   {"cachefsm/op", "cachefsm/ratelimit", "internal/clock", "internal/suggest", "router"},
	"internal/procsetup": {"internal/capability", "daemons", "internal/config", "internal/gateway", "internal/hooks"},
	"internal/uwsgigate": {"internal/clock", "internal/uwsgilegion", "legion"},
	"internal/upgrade":   {"internal/capability", "internal/uwsgilegion", "internal/stats", "cachefsm/history", "internal/health", "api", "internal/daemonsvc", "cachefsm/lord", "daemons", "internal/clock", "internal/cluster", "internal/clusterhealth", "internal/config", "internal/gateway", "internal/gateway/subscription", "internal/procsetup", "internal/touch", "legion"},

	"internal/clusterhealth": {"api", "cachefsm"},
	"internal/localsecret":   {"internal/atomicfile", "internal/cluster"},
	// Fills in each component's Config and has the component validate it.
	"internal/config":        {"internal/wsgi", "internal/uwsgigate", "internal/uwsgilegion", "internal/health", "internal/vip", "internal/tcpforward", "api", "internal/limiter", "internal/config/syntax", "internal/alarm", "internal/cluster", "cachefsm", "cachefsm/cache", "cachefsm/lord", "legion", "daemons", "internal/cron", "internal/hooks", "internal/touch", "router", "internal/auth", "internal/actions/cache", "internal/gateway", "internal/gateway/subscription", "internal/webdav", "internal/stats", "internal/logger", "internal/suggest", "internal/gateway/cgi", "internal/gateway/proxy", "internal/gateway/static", "internal/forwarded", "internal/memcached"},
	"internal/config/syntax": {},
	// The components.
	"internal/alarm":   {"internal/capability", "internal/alarm/report"},
	"api":              {},
	"internal/cluster": {"internal/damage", "internal/atomicfile"},
	"cachefsm":         {"cachefsm/op", "cachefsm/cache", "cachefsm/davlock", "internal/clock", "internal/atomicfile", "internal/damage", "cachefsm/internal/filecheck"},
	"legion":           {"cachefsm/history", "cachefsm/lord", "cachefsm/op", "internal/clock"}, // its tests may also import daemons/deadline
	"daemons":          {"internal/capability", "internal/vip", "daemons/deadline", "daemons/internal/guardian", "daemons/internal/proc", "daemons/internal/protocol", "daemons/internal/fakevoter", "internal/clock", "internal/atomicfile"},
	"internal/gateway": {"internal/connlimit", "router", "internal/gateway/subscription", "internal/gateway/uwsgi", "internal/gateway/fastcgi", "internal/gateway/scgi", "internal/gateway/cgi", "internal/gateway/gatewaytest", "internal/gateway/httpmsg", "internal/gateway/pathutil", "internal/gateway/proxy", "internal/gateway/relay", "internal/gateway/spool", "internal/gateway/static"},
	"internal/webdav":  {"internal/webdav/davxml", "internal/webdav/lock", "internal/webdav/vobject", "cachefsm/davlock"},
	"internal/stats":   {"internal/connlimit"},
	// Packages that the components use.
	"internal/alarm/report":         {},
	"internal/actions/cache":        {"router"},
	"internal/webdav/davxml":        {},
	"internal/webdav/lock":          {"cachefsm/davlock", "cachefsm/op", "internal/clock"},
	"internal/webdav/vobject":       {},
	"internal/actions/transform":    {"router"},
	"internal/cron":                 {"internal/atomicfile"},
	"daemons/deadline":              {"internal/clock"},
	"daemons/internal/guardian":     {"internal/capability", "internal/vip", "daemons/deadline", "daemons/internal/proc", "daemons/internal/protocol", "daemons/internal/fakevoter", "internal/clock"},
	"daemons/internal/protocol":     {"internal/vip", "daemons/deadline", "internal/clock"},
	"daemons/internal/proc":         {},
	"daemons/internal/fakevoter":    {},
	"internal/wsgi":                 {"internal/pyclient", "internal/atomicfile"},
	"internal/mule":                 {},
	"internal/health":               {"daemons"},
	"internal/hooks":                {"daemons"},
	"internal/touch":                {"daemons", "internal/atomicfile"},
	"internal/gateway/static":       {"router", "internal/gateway/gatewaytest", "internal/gateway/pathutil"},
	"internal/gateway/proxy":        {"router", "internal/gateway/fastcgi", "internal/gateway/gatewaytest", "internal/gateway/httpmsg", "internal/gateway/relay", "internal/gateway/scgi", "internal/gateway/spool", "internal/gateway/uwsgi"},
	"internal/gateway/cgi":          {"internal/capability", "router", "internal/gateway/gatewaytest", "internal/gateway/httpmsg", "internal/gateway/pathutil", "internal/gateway/relay", "internal/gateway/spool"},
	"internal/gateway/relay":        {"router", "internal/gateway/httpmsg", "internal/gateway/spool"},
	"internal/gateway/spool":        {"router"},
	"internal/gateway/httpmsg":      {},
	"internal/gateway/pathutil":     {"router"},
	"internal/gateway/gatewaytest":  {"router"},
	"internal/gateway/uwsgi":        {},
	"internal/gateway/subscription": {"internal/gateway/uwsgi"},
	"internal/gateway/fastcgi":      {},
	"internal/gateway/scgi":         {},
	"internal/auth":                 {"router", "internal/suggest"},
	"internal/auth/krb5":            {"router"},
	"internal/auth/ldap":            {"router", "internal/auth", "internal/auth/krb5"},
	"internal/auth/radius":          {"router", "internal/auth"},
	"internal/auth/spnego":          {"router", "internal/auth"},
	"internal/actions/remote":       {"router"},
	"router":                        {"internal/forwarded", "internal/suggest", "router/internal/pcre"},
	"router/internal/pcre":          {},
	"cachefsm/cache":                {"cachefsm/op"},
	"cachefsm/davlock":              {"cachefsm/op"},
	"cachefsm/ratelimit":            {"cachefsm/op"},
	"cachefsm/lord":                 {"cachefsm/op"},
	"cachefsm/history":              {"cachefsm/lord", "cachefsm/op"},
	"cachefsm/op":                   {},
	"internal/capability":           {},
	"internal/clock":                {},
	"internal/statedigest":          {},
	"internal/vip":                  {},
	"internal/pyclient":             {},
	"internal/dashboard":            {},
	"internal/connlimit":            {},
	"internal/suggest":              {},
	"internal/forwarded":            {},
	"internal/memcached":            {"internal/connlimit", "cachefsm/cache", "cachefsm/op"},
	"internal/tcpforward":           {"internal/connlimit"},
	"internal/uwsgilegion":          {"internal/clock"},
	"internal/damage":               {},
	"cachefsm/internal/filecheck":   {"internal/damage"},
	"internal/atomicfile":           {},
	"internal/logger":               {},
	// Tests and test support.
	"e2e":                  {"internal/cluster", "cachefsm", "cachefsm/cache", "cachefsm/lord", "cachefsm/op", "api", "node", "internal/config", "internal/memnet", "e2e/heartbeat", "internal/clock"},
	"internal/memnet":      {"internal/clock"},
	"e2e/benchreport":      {},
	"e2e/conformance":      {},
	"e2e/heartbeat":        {},
	"e2e/slowest":          {},
	"internal/testenv":     {},
	"internal/testservers": {"internal/testenv"},
	"e2e/peers":            {"e2e/heartbeat"},
	"e2e/mutants":          {},
	"e2e/heartbeat/beatd":  {"e2e/heartbeat"},
}

// thirdPartyOwners maps a third-party import prefix to the one package tree whose non-test code may import it.
var thirdPartyOwners = map[string]string{
	"github.com/hashicorp/memberlist":      "internal/cluster",
	"github.com/hashicorp/raft":            "cachefsm",
	"github.com/hashicorp/raft-boltdb":     "cachefsm",
	"github.com/hashicorp/raft-wal":        "cachefsm",
	"go.etcd.io/bbolt":                     "cachefsm",
	"golang.org/x/crypto/blowfish":         "legion",
	"golang.org/x/net/webdav":              "internal/webdav",
	"github.com/dlclark/regexp2":           "router/internal/pcre",
	"github.com/go-crypt/x":                "internal/auth",
	"github.com/teambition/rrule-go":       "internal/webdav/vobject",
	"github.com/go-ldap/ldap":              "internal/auth/ldap",
	"github.com/jcmturner":                 "internal/auth",
	"layeh.com/radius":                     "internal/auth/radius",
	"github.com/vishvananda":               "internal/vip",
	"github.com/spf13/cobra":               "cmd/cohort",
	"go.yaml.in/yaml":                      "internal/config/syntax",
	"github.com/andybalholm/brotli":        "internal/actions/transform",
	"github.com/klauspost/compress":        "internal/actions/transform",
	"github.com/fsnotify/fsnotify":         "internal/touch",
	"github.com/ncruces/go-strftime":       "internal/logger",
	"github.com/anishathalye/porcupine":    "cachefsm",
	"github.com/prometheus":                "internal/stats",
	"github.com/rogpeppe/go-internal/test": "cmd/cohort",
}

func TestImportsFollowLayers(t *testing.T) {
	root := ".."
	seen := map[string]bool{}
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if path != root && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata") {
				return filepath.SkipDir
			}
			if path != root && exists(filepath.Join(path, "go.mod")) { // a separate module
				return filepath.SkipDir
			}
			return nil
		}
		if strings.HasSuffix(path, ".go") {
			pkg, _ := filepath.Rel(root, filepath.Dir(path))
			seen[pkg] = true
			checkImports(t, path, pkg)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for pkg := range layers {
		if !seen[pkg] {
			t.Errorf("package %q is listed in layers but has no Go files", pkg)
		}
	}
}

func checkImports(t *testing.T, path, pkg string) {
	allowed, ok := layers[pkg]
	if !ok {
		t.Errorf("%s: package %q is missing from layers; add it with the imports that it needs", path, pkg)
		return
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
	if err != nil {
		t.Fatal(err)
	}
	test := strings.HasSuffix(path, "_test.go")
	for _, imp := range file.Imports {
		imported, _ := strconv.Unquote(imp.Path.Value)
		if imported == module {
			imported += "/."
		}
		if inner, ok := strings.CutPrefix(imported, module+"/"); ok {
			if inner != pkg && !slices.Contains(allowed, inner) && !(test && (inner == "internal/memnet" || inner == "internal/testenv" || inner == "internal/testservers" || pkg == "legion" && inner == "daemons/deadline" || pkg == "cachefsm" && strings.HasPrefix(inner, "cachefsm/"))) {
				t.Errorf("%s imports %s: %q may import only %q", path, inner, pkg, allowed)
			}
			continue
		}
		if pkg == "." && imported == "golang.org/x/net/webdav" {
			continue // its LockSystem is part of the public API
		}
		if pkg == "internal/uwsgilegion" && imported == "golang.org/x/crypto/blowfish" {
			continue // uWSGI's wire format is separate from that of package legion
		}
		for prefix, owner := range thirdPartyOwners {
			if strings.HasPrefix(imported, prefix) && pkg != owner && !strings.HasPrefix(pkg, owner+"/") && !test {
				t.Errorf("%s imports %s, which only %q may import", path, imported, owner)
			}
		}
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

package cgi

import (
	"cmp"
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// newSite returns a router with the given rules that passes every request to a Handler for cfg.
func newSite(t *testing.T, cfg Config, lines ...string) *router.Router {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Minute)
	return gatewaytest.NewRouter(t, router.Registry{Handler: New(cfg, spool.New(0), nil, log).Serve}, router.Config{}, log, lines...)
}

// Covers cgi-from-docroot, symlinks into safe directories, and unset variables.
func TestDocrootSafeDirsAndUnsetVariables(t *testing.T) {
	dir := gatewaytest.WriteScripts(t, map[string]string{
		"www/a.sh": gatewaytest.PrintPathsScript, "www/safe.sh": "-> ../safe/b.sh", "www/sub": "-> ../safe", "www/near.sh": "-> ../safer/c.sh",
		"safe/b.sh": gatewaytest.PrintPathsScript, "safer/c.sh": gatewaytest.PrintPathsScript, "env.sh": "#!/bin/sh\nprintf \"\\n$HTTP_X_A|$HTTP_X_B|$SCRIPT_NAME\"\n",
	})

	root := filepath.Join(dir, "www")
	docroot := Config{Docroot: true, Dirs: []Dir{{Path: dir}}, Safe: []string{filepath.Join(dir, "safe")}}
	site := newSite(t, docroot, "route = ^/(a|safe|near|sub) setdocroot:"+root)
	for target, want := range map[string]string{
		"/a.sh/x":   "200 /a.sh|/x|" + root,
		"/safe.sh":  "200 /safe.sh||" + root,
		"/sub/b.sh": "200 /sub/b.sh||" + root,
		"/near.sh":  "403 Forbidden",
		"/www/a.sh": "404 Not Found", // without a DOCUMENT_ROOT
	} {
		if got := gatewaytest.Do(site, "GET", target); fmt.Sprintf("%d %s", got.Code, got.Body) != want {
			t.Errorf("%s = %d %q, want %q", target, got.Code, got.Body, want)
		}
	}

	site = newSite(t, Config{Dirs: []Dir{{Path: dir}}, Unset: []string{"HTTP_X_A", "SCRIPT_NAME", "NONE"}})
	if got := gatewaytest.Do(site, "GET", "/env.sh", "X-A: a", "X-B: b"); got.Body.String() != "|b|" {
		t.Errorf("the script sees %q, want |b|", got.Body)
	}
}

func TestScriptOutputBecomesResponse(t *testing.T) {
	for name, tt := range map[string]struct{ script, want string }{
		"status":           {`printf 'Status: 418 Teapot\nX-A: b\n\nbody'`, "418 b body"},
		"location":         {`printf 'Location: /there\n\n'`, "302  "},
		"location, status": {`printf 'Status: 201\nLocation: /there\n\nmade'`, "201  made"},
		"crlf":             {`printf 'X-A: b\r\n\r\nbody'`, "200 b body"},
		"length":           {`printf 'Content-Length: 2\n\nbody'`, "200  bo"},
		"HTTP status line": {`printf 'HTTP/1.1 404 Gone\r\nX-A: b\r\n\r\nbody'`, "404 b body"},
		"nothing":          {`exit 1`, "502  Bad Gateway"},
		"no headers":       {`echo hello`, "502  Bad Gateway"},
		"bad status":       {`printf 'Status: 99\n\n'`, "502  Bad Gateway"},
		"endless headers":  {`while :; do echo "X-A: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"; done`, "502  Bad Gateway"},
		"no environment":   {`printf "\n$SECRET$HTTP_PROXY"`, "200  "},
		"environment":      {`printf "X-A: b\n\n$SECRET$HTTP_PROXY$HTTP_X_H$X_VAR"`, "200 b hv"},
		"directory":        {`printf "X-A: b\n\n"; test -f ./s.sh && printf yes`, "200 b yes"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("SECRET", "secret")
			dir := gatewaytest.WriteScripts(t, map[string]string{"s.sh": "#!/bin/sh\n" + tt.script + "\n"})
			site := newSite(t, Config{Dirs: []Dir{{Path: dir}}}, "route-run = addvar:X_VAR=v")
			got := gatewaytest.Do(site, "GET", "/s.sh", "Proxy: evil", "X-H: h")
			if have := fmt.Sprintf("%d %s %s", got.Code, got.Header().Get("X-A"), got.Body); have != tt.want {
				t.Errorf("response %q, want %q", have, tt.want)
			}
		})
	}
}

// A script that produces no output results in 504, and one that cannot be started in 502.
func TestScriptFailuresMapToStatus(t *testing.T) {
	dir := gatewaytest.WriteScripts(t, map[string]string{"silent.sh": "#!/bin/sh\nexec sleep 3600\n", "noexec.sh": "#!/no/such/program\n"})
	cfg := Config{Dirs: []Dir{{Path: dir}}, Timeout: 50 * time.Millisecond}
	site := newSite(t, cfg)
	for target, want := range map[string]int{"/silent.sh": 504, "/noexec.sh": 502} {
		if got := gatewaytest.Do(site, "GET", target); got.Code != want {
			t.Errorf("%s = %d, want %d", target, got.Code, want)
		}
	}
}

func TestBodyMayExceedHeaderSizeLimit(t *testing.T) {
	const size = 4 * relay.MaxHeaderBytes
	dir := gatewaytest.WriteScripts(t, map[string]string{
		"large.sh": fmt.Sprintf("#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\nhead -c %d /dev/zero\n", size),
	})
	site := newSite(t, Config{Dirs: []Dir{{Path: dir}}})

	got := gatewaytest.Do(site, "GET", "/large.sh")
	if got.Code != 200 || got.Body.Len() != size {
		t.Errorf("status %d with %d bytes, want 200 with %d", got.Code, got.Body.Len(), size)
	}
}

package gateway

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
)

// A request goes to the mount that SCRIPT_NAME names, else to the longest matching prefix, else to default-app.
func TestMountSelectionOrder(t *testing.T) {
	dirs := map[string]string{}
	for _, name := range []string{"root", "blog", "shop"} {
		dirs[name] = gatewaytest.WriteTree(t, map[string]string{"x": name})
	}
	cfg := loopbackConfig()
	cfg.Mounts = []Mount{{Prefix: "/shop", Target: "static:" + dirs["shop"]}, {Prefix: "/blog/", Target: "static:" + dirs["blog"]}}

	for name, tt := range map[string]struct {
		change func(*Config)
		want   map[string]string // response body by "PATH" or "SCRIPT_NAME PATH"
	}{
		"plain":          {func(*Config) {}, map[string]string{"/shop/x": "shop", "/x": "Not Found", "/blog /x": "blog", "/blog /blog/x": "blog", "/other /shop/x": "shop"}},
		"default-app":    {func(c *Config) { c.DefaultApp = "1" }, map[string]string{"/shop/x": "shop", "/x": "blog"}},
		"by prefix":      {func(c *Config) { c.DefaultApp = "/shop" }, map[string]string{"/x": "shop"}},
		"no-default-app": {func(c *Config) { c.DefaultApp, c.NoDefaultApp = "/shop", true }, map[string]string{"/x": "Not Found"}},
		"ignore":         {func(c *Config) { c.IgnoreScriptName = true }, map[string]string{"/blog /x": "Not Found", "/blog /shop/x": "shop"}},
	} {
		changed := cfg
		tt.change(&changed)
		site, _ := newSite(t, changed, "route-run = setscriptname:${HTTP_SCRIPT}")
		for request, want := range tt.want {
			script, path, ok := strings.Cut(request, " ")
			if !ok {
				script, path = "", request
			}
			if got := gatewaytest.Do(site, "GET", path, "Script: "+script).Body.String(); got != want {
				t.Errorf("%s: %s: got %q, want %q", name, request, got, want)
			}
		}
	}

	cfg.DefaultApp, cfg.DefaultWhere = "2", "app.ini:4"
	if _, err := NewHandlers(cfg, discardLog); err == nil || !strings.Contains(err.Error(), "app.ini:4: default-app: unknown mount 2") {
		t.Errorf("default-app = 2: %v", err)
	}
}

func TestInvalidMountsAreReportedWithLocation(t *testing.T) {
	for target, want := range map[string]string{
		"app":         "name a Python application as FILE.py or MODULE:CALLABLE",
		"http:":       "missing upstream address",
		"uwsgi:h:1,1": "MODIFIER1,MODIFIER2",
	} {
		_, err := NewHandlers(Config{Mounts: []Mount{{Prefix: "/x", Target: target, Where: "a.ini:3"}}}, discardLog)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.HasPrefix(err.Error(), "a.ini:3: ") {
			t.Errorf("mount = /x=%s: %v, want an error containing %q", target, err, want)
		}
	}

	cfg := Config{
		Static: static.Config{Mode: "apache", Maps: []static.Map{{Prefix: "s", Dir: "/d", Where: "a.ini:1"}}, Precompressed: static.Precompressed{Regexes: []string{"("}}, Expires: []static.Expires{{Option: "static-expires", Pattern: "(", Where: "a.ini:2"}}},
		CGI:    cgi.Config{Dirs: []cgi.Dir{{Mount: "x", Path: "/d", Where: "a.ini:4"}}},
	}

	err := cfg.Check()
	for _, want := range []string{"a.ini:1: ", "fileserve-mode", "a.ini:2: ", "a.ini:4: "} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Check() = %v, want an error containing %q", err, want)
		}
	}
}

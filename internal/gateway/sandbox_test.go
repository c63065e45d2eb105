package gateway

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
)

func TestStaticFilesInUntrustedDirectoryAreSandboxed(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{
		"share/a.html": "stored", "share/d/index.html": "stored", "share/big": strings.Repeat("x", static.MaxCachedFileSize+1),
		"share/out": "-> DIR/shared", "shared/a.html": "site", "link.html": "-> DIR/share/a.html", "alias": "-> DIR/share", "a.html": "site",
	})
	cfg := loopbackConfig()
	cfg.Static = static.Config{CheckDirs: []string{dir}, Index: []string{"index.html"}, Untrusted: []string{dir + "/alias"}}
	site, _ := newSite(t, cfg, "route = ^/static$ static:"+dir+"/share/a.html", "route = ^/file$ file:filename="+dir+"/share/a.html")
	for _, tt := range []struct {
		status  int
		policy  string
		path    string
		headers []string
	}{
		{200, "sandbox", "/share/a.html", nil},
		{206, "sandbox", "/share/a.html", []string{"Range: bytes=0-1"}},
		{206, "sandbox", "/share/big", []string{"Range: bytes=0-1,5000-5001"}},
		{304, "sandbox", "/share/a.html", []string{"If-None-Match: *"}},
		{200, "sandbox", "/share/d/", nil},
		{200, "sandbox", "/share/out/a.html", nil},
		{200, "sandbox", "/link.html", nil},
		{200, "sandbox", "/static", nil},
		{200, "sandbox", "/file", nil},
		{200, "", "/a.html", nil},
		{200, "", "/shared/a.html", nil},
	} {
		got := gatewaytest.Do(site, "GET", tt.path, tt.headers...)
		if policy := got.Result().Header.Get("Content-Security-Policy"); got.Code != tt.status || policy != tt.policy {
			t.Errorf("%s %v: status %d and policy %q, want %d and %q", tt.path, tt.headers, got.Code, policy, tt.status, tt.policy)
		}
	}
}

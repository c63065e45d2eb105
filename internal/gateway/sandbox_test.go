package gateway

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
	"github.com/cohortd/cohort/router"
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

func TestErrorPageInUntrustedDirectoryIsSandboxed(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"share/d/a.html": "page", "link.html": "-> DIR/share/d/a.html", "a.html": "page"})
	t.Chdir(dir + "/share/d")
	cfg := loopbackConfig()
	cfg.Static = static.Config{Untrusted: []string{dir + "/share"}}
	for file, want := range map[string]string{dir + "/share/d/a.html": "sandbox", dir + "/link.html": "sandbox", "a.html": "sandbox", dir + "/a.html": ""} {
		rules := router.Config{ErrorPages: []router.ErrorPage{{Status: 404, File: file}}}
		site, _ := newSiteWith(t, cfg, rules, discardLog, "route = ^/ static:"+dir+"/none")
		got := gatewaytest.Do(site, "GET", "/")
		if policy := got.Result().Header.Get("Content-Security-Policy"); got.Body.String() != "page" || policy != want {
			t.Errorf("%s: body %q and policy %q, want the page and %q", file, got.Body, policy, want)
		}
	}
}

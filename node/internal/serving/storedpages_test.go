package serving

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

func TestCacheKeyWithoutHostIsUnsafeOnlyIfSitesShareIt(t *testing.T) {
	const (
		siteA  = "route-host = ^a\\.test$ proxy:127.0.0.1:1\n"
		onlyA  = "route-if-not = equal:${HTTP_HOST};a.test return:421\n"
		jumpA  = "route-host = ^a\\.test$ goto:a\n"
		labelA = "route-run = last:\nroute-label = a\n"
	)
	byURI := cacheRules("${REQUEST_URI}")
	for name, tt := range map[string]struct {
		rules  string
		unsafe bool
	}{
		"upstream by host":    {byURI + siteA, true},
		"uwsgi section":       {"[uwsgi]\n" + byURI + siteA, true},
		"condition":           {byURI + "route-if = equal:${HTTP_HOST};a.test proxy:127.0.0.1:1\n", true},
		"directory by host":   {"route-run = setdocroot:/srv/${HTTP_HOST}\n" + byURI, true},
		"login by host":       {"route-host = ^a\\.test$ basicauth:Here,bob:secret\n" + byURI, true},
		"compressed copy":     {"route-run = cachestore:gzip=z${REQUEST_URI},key=" + pageKey + "\n" + siteA, true},
		"response chain":      {siteA + "response-route-run = cachestore:key=${REQUEST_URI}\n", true},
		"key in two branches": {jumpA + byURI + labelA + byURI, true},
		"shared lookup":       {"route-run = cache:key=k\n" + jumpA + labelA + "route-run = cachestore:key=k\n", true},
		"sni":                 {"sni-dir = .\n" + byURI, true},

		"one site":           {byURI, false},
		"host in key":        {cacheRules(pageKey) + siteA, false},
		"host in variable":   {"route-run = addvar:SITE=${HTTP_HOST}\n" + cacheRules("${SITE}${REQUEST_URI}") + siteA, false},
		"host in path":       {"route-host = ^a\\.test$ setpathinfo:/a${PATH_INFO}\n" + cacheRules("${PATH_INFO}"), false},
		"redirect by host":   {"route-host = ^www\\. redirect:https://a.test/\n" + byURI, false},
		"host is passed on":  {"route-run = addvar:HTTP_X_FORWARDED_HOST=${HTTP_HOST}\n" + byURI, false},
		"other site is gone": {siteA + byURI, false},
		"key for each site":  {jumpA + byURI + labelA + cacheRules("a${REQUEST_URI}"), false},
		"rule for one site":  {strings.ReplaceAll(byURI, "route-run =", "route-host = ^a\\.test$") + siteA, false},
		"sni and one host":   {"sni-dir = .\n" + onlyA + byURI, false},
		"constant value":     {"route-run = cachestore:key=k,value=v\n" + siteA, false},
	} {
		t.Run(name, func(t *testing.T) {
			err := errors.Join(newCachingStack(t, tt.rules, "", Deps{}).Unsafe()...)
			if (err != nil) != tt.unsafe || (tt.unsafe && !strings.Contains(err.Error(), "start the key with ${HTTP_HOST}")) {
				t.Errorf("Unsafe = %v, want an error: %t", err, tt.unsafe)
			}
		})
	}
}

func TestMaxAgeLimitsItemWithoutExpires(t *testing.T) {
	for _, tt := range []struct {
		section, setting, response string
		want                       time.Duration
	}{
		{response: "Cache-Control: public, Max-Age=600", want: 10 * time.Minute},
		{response: "Cache-Control: max-age=60, s-maxage=\"600\"", want: 10 * time.Minute},
		{response: "Cache-Control: max-age=3600\nAge: 3000", want: 10 * time.Minute},
		{section: "[uwsgi]\n", response: "Cache-Control: max-age=600", want: 10 * time.Minute},
		{setting: ",expires=1h", response: "Cache-Control: max-age=0", want: time.Hour},
		{setting: ",expires=0", response: "Cache-Control: max-age=600"},
		{response: "Cache-Control: public"},
	} {
		n := newCachingStack(t, tt.section+"route-run = cachestore:key=k"+tt.setting+"\n", tt.response, Deps{})
		n.wantBody("/page", "page 1")
		item, err := n.deps.Caches.Get(t.Context(), "pages", "k", true)
		if err != nil || !item.Found || (item.Expires-tt.want).Abs() > time.Minute {
			t.Errorf("%+v: item = %+v, %v", tt, item, err)
		}
	}
}

func TestHitHasSecurityHeadersOfItsBody(t *testing.T) {
	const response = "X-Frame-Options: DENY\nContent-Security-Policy: sandbox\nContent-Security-Policy: img-src 'self'\nX-Other: 1"
	for name, rules := range map[string]string{
		"cache":       cacheRules("/page"),
		"uwsgi":       "[uwsgi]\n" + cacheRules("/page"),
		"check-cache": "check-cache = pages\nroute-run = cachestore:key=/page\n",
	} {
		t.Run(name, func(t *testing.T) {
			n := newCachingStack(t, rules, response, Deps{})
			n.wantBody("/page", "page 1")
			hit := n.wantBody("/page", "page 1")
			got := fmt.Sprint(hit["X-Frame-Options"], hit["Content-Security-Policy"], hit["X-Other"])
			if want := "[DENY] [sandbox img-src 'self'] []"; got != want {
				t.Errorf("the hit has %s, want %s", got, want)
			}

			// A node of an earlier release reads and writes only the value.
			if item, err := n.deps.Caches.Get(t.Context(), "pages", "/page", true); err != nil || string(item.Bytes) != "page 1" {
				t.Errorf("the item holds %q, %v; want only the body", item.Bytes, err)
			}
			if err := n.deps.Caches.Update(t.Context(), "pages", "/page", []byte("plain"), 0); err != nil {
				t.Fatal(err)
			}
			if hit := n.wantBody("/page", "plain"); hit["X-Frame-Options"] != nil {
				t.Errorf("the new body has the headers of the previous one: %v", hit)
			}
		})
	}
}

func TestToFileSkipsPrivateAndFailedResponses(t *testing.T) {
	for _, tt := range []struct {
		header, end, rules string
		saved              bool
	}{
		{header: "Cache-Control: no-cache", saved: true},
		{header: "Cache-Control: max-age=5, private"},
		{header: "Cache-Control: no-store"},
		{header: "Set-Cookie: a=b"},
		{header: "Set-Cookie: a=b", rules: "route-run = delheader:Set-Cookie\n", saved: true},
		{header: "X-Other: 1", end: "exit 1"},
	} {
		dir := gatewaytest.WriteScripts(t, map[string]string{"s.sh": "#!/bin/sh\nprintf '" + tt.header + "\\n\\nbody'\n" + tt.end + "\n"})
		n := newCachingStack(t, tt.rules+"route-run = tofile:filename=saved\nroute-run = cgi:"+dir+"/s.sh\n", "", Deps{})
		if w := n.requestPage("GET", ""); w.Code != http.StatusOK || w.Body.String() != "body" {
			t.Errorf("%+v: response = %d %q", tt, w.Code, w.Body)
		}
		if _, err := os.Stat("saved"); (err == nil) != tt.saved {
			t.Errorf("%+v: Stat = %v", tt, err)
		}
	}
}

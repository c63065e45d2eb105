package cache

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/router"
)

// cachingRouter returns a Router with cache: and cachestore: rules. Its handler serves a body whose length is given by
// the path.
func pages(t *testing.T, caches Caches, most int) *router.Router {
	t.Helper()
	specs := []Spec{{Name: "c", Most: most}}
	menu := router.Core().With(Menu(caches, specs))
	menu.Handler = func(r *router.Request) {
		n := int(router.Number(strings.TrimPrefix(r.HTTP.URL.Path, "/")))
		r.Header().Set("X-Made", "now")
		for range n {
			r.WriteString("x")
		}
	}
	site, err := router.Compile([]router.Rule{
		{Table: "route", Kind: router.Run, Action: "cache:key=${PATH_INFO}"},
		{Table: "route", Kind: router.Run, Action: "cachestore:key=${PATH_INFO},gzip=z${PATH_INFO}"},
	}, menu, quiet)
	if err != nil {
		t.Fatal(err)
	}
	return site
}

func TestStoreUpToTheBlocksize(t *testing.T) {
	caches := newMemory(nil)
	site := pages(t, caches, 1000)
	for n, kept := range map[int]bool{1: true, 999: true, 1000: true, 1001: false, 50000: false} {
		for _, want := range []string{"now", map[bool]string{true: "", false: "now"}[kept]} {
			w := httptest.NewRecorder()
			site.ServeHTTP(w, httptest.NewRequest("GET", fmt.Sprint("/", n), nil))
			if w.Body.Len() != n || w.Header().Get("X-Made") != want {
				t.Errorf("a body of %d bytes came with %d, X-Made: %q, want %q", n, w.Body.Len(), w.Header().Get("X-Made"), want)
			}
		}
	}
	z, err := gzip.NewReader(bytes.NewReader(caches.items["c\x00z/999"].Bytes))
	if err != nil {
		t.Fatal(err)
	}
	if plain, err := io.ReadAll(z); err != nil || len(plain) != 999 {
		t.Errorf("the compressed copy has %d bytes, %v", len(plain), err)
	}
}

// The body is stored even if the client disconnects right after the response, and a slow cache blocks only until the
// timeout.
func TestStoreWhenTheClientIsGone(t *testing.T) {
	for _, spec := range []Spec{{Name: "c"}, {Name: "c", Node: true}} {
		synctest.Test(t, func(t *testing.T) {
			caches, began := newMemory(nil), time.Now()
			ctx, leave := context.WithCancel(t.Context())
			menu := router.Core().With(Menu(caches, []Spec{spec}))
			menu.Handler = func(r *router.Request) {
				r.WriteString("whole")
				leave()
			}
			site, err := router.Compile([]router.Rule{
				{Table: "route", Kind: router.Run, Action: "cachestore:key=page"},
				{Table: "route", Kind: router.Run, Action: "cachestore:key=slow"},
			}, menu, quiet)
			if err != nil {
				t.Fatal(err)
			}
			site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil).WithContext(ctx))
			if got := string(caches.items["c\x00page"].Bytes); got != "whole" {
				t.Errorf("%+v keeps %q", spec, got)
			}
			if d := time.Since(began); d != deadline {
				t.Errorf("%+v: a slow cache was waited for %v, want %v", spec, d, deadline)
			}
		})
	}
}

// fakeGzipFilter sets Content-Encoding: gzip when the body starts, without changing the body.
type coder struct{ *router.Outlet }

func (c coder) begin() *router.Outlet {
	c.Header().Set("Content-Encoding", "gzip")
	return c.Outlet
}

func (c coder) Write(p []byte) (int, error) { return c.begin().Write(p) }
func (c coder) Flush() error                { return c.begin().Flush() }
func (c coder) Close() error                { return nil }

// Cached items are served regardless of Accept-Encoding, so an encoded body is stored only if the rule declares that
// encoding.
func TestStoreByCoding(t *testing.T) {
	for name, tt := range map[string]struct {
		coding string // Content-Encoding set by the handler
		rules  []string
		want   string
	}{
		"plain":                           {"", []string{"cachestore:key=k"}, "body"},
		"compressed by a server":          {"gzip", []string{"cachestore:key=k"}, ""},
		"compressed by an earlier filter": {"", []string{"code:", "cachestore:key=k"}, ""},
		"compressed by a later filter":    {"", []string{"cachestore:key=k", "code:"}, "body"},
		"encoding matches rule":           {"gzip", []string{"cachestore:key=k,content_encoding=gzip"}, "body"},
		"encoding differs from rule":      {"", []string{"cachestore:key=k,content_encoding=gzip"}, ""},
		"another value":                   {"gzip", []string{"cachestore:key=k,value=fixed"}, "fixed"},
	} {
		t.Run(name, func(t *testing.T) {
			caches := newMemory(nil)
			menu := router.Core().With(Menu(caches, []Spec{{Name: "c"}}))
			menu.Actions["code"] = func(string, *router.Scope) (router.Action, error) {
				return func(r *router.Request) router.Verdict {
					r.AddFilter(func(out *router.Outlet) router.Filter { return coder{out} })
					return router.Next
				}, nil
			}
			menu.Handler = func(r *router.Request) {
				if tt.coding != "" {
					r.Header().Set("Content-Encoding", tt.coding)
				}
				r.Flush()
				r.WriteString("body")
			}
			var rules []router.Rule
			for _, action := range tt.rules {
				rules = append(rules, router.Rule{Table: "route", Kind: router.Run, Action: action})
			}
			site, err := router.Compile(rules, menu, quiet)
			if err != nil {
				t.Fatal(err)
			}
			site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
			if got := string(caches.items["c\x00k"].Bytes); got != tt.want {
				t.Errorf("%q is kept, want %q", got, tt.want)
			}
		})
	}
}

func TestCheck(t *testing.T) {
	caches := newMemory(nil)
	specs := []Spec{{Name: "one"}, {Name: "two"}}
	cfg := Config{Presets: []Preset{{Key: "/page.css?a", Value: "a{}"}, {Cache: "two", Key: "/two", Value: "two"}, {Key: "/deny", Value: "secret"}, {Key: "/down", Value: "x"}}}
	if err := cfg.CheckWith(specs); err != nil {
		t.Fatal(err)
	}
	if err := cfg.Load(t.Context(), named{caches}); err != nil {
		t.Fatal(err)
	}
	if err := cfg.Load(t.Context(), named{caches}); err != nil {
		t.Errorf("Load with existing keys: %v", err)
	}
	for cache, want := range map[string]string{"": "200 text/css a{}", "two": "404 text/plain Not Found"} {
		menu := router.Core().With(Menu(caches, specs))
		var err error
		if menu.Handler, err = Check(caches, specs, menu.Types, cache, router.NotFound); err != nil {
			t.Fatal(err)
		}
		site, err := router.Compile([]router.Rule{{Table: "route", Kind: router.Match, Test: "^/deny", Action: "return:403"}}, menu, quiet)
		if err != nil {
			t.Fatal(err)
		}
		ask := func(method, target string) string {
			w := httptest.NewRecorder()
			site.ServeHTTP(w, httptest.NewRequest(method, target, nil))
			return fmt.Sprintf("%d %s %s", w.Code, w.Header().Get("Content-Type"), w.Body)
		}
		if got := ask("GET", "/page.css?a"); got != want {
			t.Errorf("check-cache of %q: %s, want %s", cache, got, want)
		}
		for method, target := range map[string]string{"POST": "/page.css?a", "GET": "/page.css", "HEAD": "/none", "PUT": "/downhill"} {
			if got := ask(method, target); got != "404 text/plain Not Found" {
				t.Errorf("%s %s: got %s, want 404", method, target, got)
			}
		}
		if got := ask("GET", "/deny"); got != "403 text/plain Forbidden" {
			t.Errorf("request denied by a rule: got %s", got)
		}
	}
	if _, err := Check(caches, specs, nil, "nosuch", router.NotFound); err == nil {
		t.Error("undefined cache: got no error")
	}
}

// defaultCacheBackend maps the empty cache name to the first cache, as the node does.
type named struct{ *memory }

func (n named) Set(ctx context.Context, cache, key string, value []byte, expires time.Duration) error {
	if cache == "" {
		cache = "one"
	}
	return n.memory.Set(ctx, cache, key, value, expires)
}

func TestPresetMistakes(t *testing.T) {
	cfg := Config{
		Presets: []Preset{{Cache: "nosuch", Key: "k", Value: "v", Where: "app.ini:3"}, {Key: "", Value: "v", Where: "app.ini:4"}, {Key: "k", Where: "app.ini:5"}},
		Check:   &CheckOption{Cache: "nosuch", Where: "app.ini:6"},
	}
	err := cfg.CheckWith([]Spec{{Name: "c"}})
	for _, want := range []string{`app.ini:3: add-cache-item: unknown cache "nosuch" (defined: c)`, "app.ini:4: add-cache-item: expected", "app.ini:5: ", "app.ini:6: check-cache: unknown cache"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("CheckWith = %v, want ...%s", err, want)
		}
	}
}

func TestStoreMistakes(t *testing.T) {
	for args, want := range map[string]string{
		"expires=1":                        "missing key=",
		"key=k,status=gone":                "status=gone",
		"key=k,code=42":                    "status=42",
		"key=k,expires=x":                  "is not a valid duration",
		"key=k,name=nosuch":                "unknown cache",
		"key=k,expirse=3":                  "did you mean expires=?",
		"key=k,gzip=z,content_encoding=br": "gzip= requires an unencoded body",
	} {
		_, err := router.Compile([]router.Rule{{Table: "route", Kind: router.Run, Action: "cachestore:" + args}}, router.Core().With(Menu(nil, []Spec{{Name: "c"}})), quiet)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("cachestore:%s = %v, want ...%s", args, err, want)
		}
	}
}

package cache

import (
	"fmt"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/router"
)

// headerSite returns a function that requests a page, and reports whether it came from the cache. Each response must have the
// given header. The query is the page's max-age.
func headerSite(t *testing.T, caches Backend, name, value string) (isHit func(target string) bool) {
	registry := router.Builtins().With(Registry(caches, []Spec{{Name: "c"}}))
	registry.Handler = func(r *router.Request) {
		r.Header().Set("Content-Type", "text/html")
		r.Header().Set("Cache-Control", "max-age="+r.HTTP.URL.RawQuery)
		r.Header().Set(name, value)
		r.WriteString("body")
	}

	rules, _ := parseRules("route-run = cache:key=${PATH_INFO}\nroute-run = cachestore:key=${PATH_INFO}")
	rt, err := router.Compile(rules, registry, discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	return func(target string) bool {
		w := httptest.NewRecorder()
		rt.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
		if w.Body.String() != "body" || w.Header().Get(name) != value {
			t.Errorf("%s: got %q with %v", target, w.Body, w.Header())
		}
		return w.Header().Get("Cache-Control") == ""
	}
}

func TestPagesShareOneHeaderItemThatOutlivesThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caches := newFakeBackend(nil)
		isHit := headerSite(t, caches, "X-Frame-Options", "DENY")
		for i, age := range []int{1, 100, 1} {
			isHit(fmt.Sprintf("/%d?%d", i, age))
		}
		if len(caches.items) != 4 {
			t.Errorf("3 pages take %d items, want 4", len(caches.items))
		}

		time.Sleep(99 * time.Second)
		if !isHit("/1?100") || isHit("/0?1") {
			t.Error("a page does not live for its max-age")
		}

		delete(caches.items, "c\x00"+headerKey(caches.items["c\x00/1"].Flags))
		if isHit("/1?100") || !isHit("/1?100") {
			t.Error("a page whose headers were evicted is not stored again")
		}
	})
}

func TestReplicatedCacheSkipsPageWithPolicy(t *testing.T) {
	isHit := headerSite(t, newFakeBackend(nil), "Content-Security-Policy", "sandbox")
	isHit("/?60") // the first request would store the page
	if isHit("/?60") {
		t.Error("the page is stored where an earlier release would serve it without its policy")
	}
}

func TestItemWithFlagsOfMemcachedClientIsServed(t *testing.T) {
	caches := newFakeBackend(nil)
	if err := caches.Put(t.Context(), "c", "/", []byte("body"), 16, 0); err != nil {
		t.Fatal(err)
	}
	if !headerSite(t, caches, "X-Frame-Options", "")("/") {
		t.Error("the item is not served")
	}
}

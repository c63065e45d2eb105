package cache

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cohortd/cohort/router"
)

// Arbitrary action arguments either fail to compile with a file:line, or run without a panic and without writing to an
// undefined cache.
func FuzzAction(f *testing.F) {
	for _, action := range []string{
		"cacheinc:key=${REMOTE_ADDR},name=limits,expires=30,var=N", "cachemul:key=k,value=-9223372036854775808,var=N",
		"cacheset:key=$0,value=a\\,b,expires=1h", "cachevar:key=k,var=V,read=local,deadline=5ms", "cachediv:key=k,value=0,unavailable=open",
		"cache:key=${PATH_INFO},mime=1,nocl=1", "cachestore:key=k", "cachedec:key=,key==,,=",
	} {
		f.Add(action, "incache:key=$1,name=limits", "/a%20b")
	}

	f.Fuzz(func(t *testing.T, action, condition, target string) {
		if strings.Contains(action+condition+target, "slow") || !strings.HasPrefix(action, "cache") {
			return // "slow" keys block until the timeout
		}
		specs := []Spec{{Name: "limits"}, {Name: "pages"}}
		caches := newFakeBackend(specs)
		rt, err := router.Compile([]router.Rule{
			{Chain: "route", Kind: router.KindMatch, Test: "^/(.*)", Action: action, Where: "app.ini:1"},
			{Chain: "route", Kind: router.KindIf, Test: condition, Action: "break:403", Where: "app.ini:2"},
		}, router.Builtins().With(Registry(caches, specs)), discardLogger)
		if err != nil {
			if !strings.Contains(err.Error(), "app.ini:") {
				t.Errorf("%q, %q: %v, want a file:line", action, condition, err)
			}
			return
		}

		req, err := http.NewRequest(http.MethodGet, "http://x", nil)
		if err != nil {
			t.Fatal(err)
		}

		req.RequestURI, req.RemoteAddr = target, "10.0.0.1:5"
		rt.ServeHTTP(httptest.NewRecorder(), req)
		for key := range caches.items {
			if name, _, _ := strings.Cut(key, "\x00"); name != "limits" && name != "pages" {
				t.Errorf("%q stored %q in an undefined cache", action, key)
			}
		}
	})
}

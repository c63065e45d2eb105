package cache

import (
	"context"
	"net/http/httptest"
	"testing"

	"github.com/cohortd/cohort/router"
)

// asked notes how items were read.
type asked struct {
	*memory
	fresh []bool
}

func (a *asked) Get(ctx context.Context, cache, key string, fresh bool) (Item, error) {
	a.fresh = append(a.fresh, fresh)
	return a.memory.Get(ctx, cache, key, fresh)
}

// Rules see what was answered before, on whatever node, unless they say that their own node's copy will do.
func TestReadsAreFreshUnlessARuleSaysOtherwise(t *testing.T) {
	for rule, want := range map[string]bool{
		"cachevar:key=k,var=V": true, "cachevar:key=k,var=V,read=fresh": true, "cachevar:key=k,var=V,read=local": false, "cache:key=k": true,
	} {
		caches := &asked{memory: newMemory(nil)}
		rules := []router.Rule{{Table: "route", Kind: router.Run, Action: rule, Where: "app.ini:7"}}
		site, err := router.Compile(rules, router.Core().With(Menu(caches, []Spec{{Name: "c"}})), quiet)
		if err != nil {
			t.Fatal(err)
		}
		site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		if len(caches.fresh) != 1 || caches.fresh[0] != want {
			t.Errorf("%s: fresh reads %v, want one with %t", rule, caches.fresh, want)
		}
	}
}

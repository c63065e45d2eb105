package cache

import (
	"fmt"
	"io"
	"log/slog"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

var discardLogger = slog.New(slog.NewTextHandler(io.Discard, nil))

func TestCompileRejectsInvalidArguments(t *testing.T) {
	for action, want := range map[string]string{
		"cacheinc:value=1":                         "cacheinc: missing key=",
		"cacheinc:key=n,name=nosuch":               `unknown cache "nosuch" (defined: limiter, other)`,
		"cachevar:key=n,var=N,name=c@1.2.3.4:5":    "caches on remote servers are not supported",
		"cachevar:key=n":                           "missing var=",
		"cacheset:key=n":                           "missing value=",
		"cacheinc:key=n,expires=soon":              `"soon" is not a valid duration`,
		"cacheinc:key=n,expires=-3":                `"-3" is not a valid duration`,
		"cacheinc:key=n,expire=3":                  "unknown key expire=; did you mean expires=?",
		"cacheinc:key=n,unavailable=never":         "unavailable=never: expected open or closed",
		"cachevar:key=n,var=N,read=slow":           "read=slow: expected fresh or local",
		"cachevar:key=n,var=N,deadline=x":          "deadline=x: expected a duration such as 500ms",
		"chacheinc:key=n":                          "did you mean cacheinc?",
		"cache:name=other":                         "cache: missing key=",
		"cachediv:key=n,value=2,unavaliable=open":  "did you mean unavailable=?",
		"cachemul:key=n,value=2,deadline=0":        "deadline=0: expected a duration",
		"cachedec:key=n,value=2,unavailable=clsed": "unavailable=clsed",
	} {
		rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: action, Where: "app.ini:7"}}
		_, err := router.Compile(rules, router.Builtins().With(Registry(nil, []Spec{{Name: "limiter"}, {Name: "other"}})), discardLogger)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.HasPrefix(err.Error(), "app.ini:7: route-run: ") {
			t.Errorf("Compile(%q) = %v, want app.ini:7: ...%s", action, err, want)
		}
	}
}

func TestRuleWithoutCacheExplainsHowToDefineOne(t *testing.T) {
	rules := []router.Rule{{Chain: "route", Kind: router.KindIf, Test: "incache:key=k", Action: "last:", Where: "app.ini:7"}}
	_, err := router.Compile(rules, router.Builtins().With(Registry(nil, nil)), discardLogger)
	if err == nil || !strings.Contains(err.Error(), "define one with cache2 = ") {
		t.Errorf("Compile = %v, want it to say how to define a cache", err)
	}
}

func TestUnknownCacheAndKeyProduceNotices(t *testing.T) {
	rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: "cache:key=k,name=nosuch,strange=1", Where: "app.ini:7", UWSGI: true}}
	rt, err := router.Compile(rules, router.Builtins().With(Registry(nil, []Spec{{Name: "c"}})), discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Join(rt.Notices(), "\n")
	for _, want := range []string{`app.ini:7: route-run: cache: unknown cache "nosuch" (defined: c); every lookup will miss`, "ignoring unknown key strange="} {
		if !strings.Contains(got, want) {
			t.Errorf("Notices() = %s, want %s", got, want)
		}
	}
}

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"0": 0, "30": 30 * time.Second, "500ms": 500 * time.Millisecond, "2h": 2 * time.Hour} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("duration(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "-1", "1.5", "99999999999", "-3s", "x"} {
		if got, err := parseDuration(text); err == nil {
			t.Errorf("duration(%q) = %v, want an error", text, got)
		}
	}
}

// A full cache is a temporary error, which unavailable=open ignores. An invalid key is a permanent error.
func TestFullCacheIsTemporaryError(t *testing.T) {
	for name, tt := range map[string]struct {
		args string
		want int
	}{
		"closed":   {"cacheinc:key=${PATH_INFO}", 503},
		"open":     {"cacheinc:key=${PATH_INFO},unavailable=open", 404},
		"too long": {"cacheinc:key=${PATH_INFO}${QUERY_STRING},unavailable=open", 500},
	} {
		caches := newFakeBackend(nil)
		caches.maxItems = 1
		rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: tt.args}}
		rt, err := router.Compile(rules, router.Builtins().With(Registry(caches, []Spec{{Name: "c"}})), discardLogger)
		if err != nil {
			t.Fatal(err)
		}

		for _, target := range []string{"/a", "/b?" + strings.Repeat("x", 200)} {
			w := httptest.NewRecorder()
			rt.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
			if target != "/a" && w.Code != tt.want {
				t.Errorf("%s: the second key got status %d, want %d", name, w.Code, tt.want)
			}
		}
	}
}

// An atomic increment and test admits exactly the configured number of concurrent requests.
func TestLimiterIsExactUnderConcurrency(t *testing.T) {
	rules, specs := parseRules("cache2 = limiter\n" + oneStep)
	rt, err := router.Compile(rules, router.Builtins().With(Registry(newFakeBackend(specs), specs)), discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	var mu sync.Mutex
	admitted := map[string]int{}
	var wg sync.WaitGroup
	for i := range 64 {
		wg.Go(func() {
			for range 20 {
				req := httptest.NewRequest("GET", "/", nil)
				req.RemoteAddr = fmt.Sprintf("10.0.0.%d:1", i%4)
				w := httptest.NewRecorder()
				rt.ServeHTTP(w, req)

				if w.Code == 404 {
					mu.Lock()
					admitted[req.RemoteAddr]++
					mu.Unlock()
				}
			}
		})
	}

	wg.Wait()
	for addr, n := range admitted {
		if n != 11 {
			t.Errorf("%s was admitted %d times, want 11", addr, n)
		}
	}

	if len(admitted) != 4 {
		t.Errorf("%d clients were admitted, want 4", len(admitted))
	}
}

func ExampleRegistry() {
	var caches Backend = newFakeBackend(nil)
	registry := router.Builtins().With(Registry(caches, []Spec{{Name: "limiter", FailOpen: true}}))
	rt, err := router.Compile([]router.Rule{
		{Chain: "route", Kind: router.KindRun, Action: "cacheinc:key=${REMOTE_ADDR},expires=30,var=COUNT", Where: "app.ini:4"},
		{Chain: "route", Kind: router.KindIf, Test: ">:${COUNT};2", Action: "return:429", Where: "app.ini:5"},
	}, registry, discardLogger)
	if err != nil {
		fmt.Println(err)
		return
	}

	for range 3 {
		w := httptest.NewRecorder()
		rt.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		fmt.Print(w.Code, " ")
	}
	// Output: 404 404 429
}

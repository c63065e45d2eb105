// The race detector allocates, so these tests are excluded from race builds. `make test` runs them.

//go:build !race

package router

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
)

// nonMatchingRules has one rule of each kind, none of which matches sampleRequest.
var nonMatchingRules = []string{
	"route = ^/other/(.*)$ addvar:X=$1",
	"route = ^/nomatch$ addvar:X=$0",
	"route = (?i)\\.(?:php|asp)$ return:404",
	"route = ^/(?!path)(.*)$ addvar:X=$1",
	"route = ^/(.)\\1 addvar:X=$1",
	"route-host = ^www\\. return:404",
	"route-uri = \\?debug return:404",
	"route-qs = ^evil return:404",
	"route-remote-addr = ^10\\. return:404",
	"route-user-agent = (?i)bot return:404",
	"route-referer = spam return:404",
	"route-remote-user = . return:404",
	"route-if = equal:${PATH_INFO};/other return:404",
	"route-if = equal:${HTTP_HOST}${PATH_INFO};example.com/other return:404",
	"route-if = startswith:${REMOTE_ADDR}:${REMOTE_PORT};10. return:404",
	"route-if = contains:${QUERY_STRING};evil return:404",
	"route-if = regexp:${HTTP_HOST}${PATH_INFO};^(nothing)$ addvar:X=$1",
	"route-if = regexp:${PATH_INFO};^${HTTP_HOST} return:404",
	"route-if = empty:${HTTP_HOST}-${PATH_INFO} return:404",
	"route-if = >:${HTTP_X_COUNT}0;100 return:404",
	"route-if = ipv4in:${REMOTE_ADDR};10.0.0.0/8 return:404",
	"route-if = equal:${cookie[user]};nobody return:404",
	"route-if = equal:${qs[a]}x;nobody return:404",
	"route-if = equal:${metric[none]};1 return:404",
	"route-if = equal:${mime[PATH_INFO]};image/png return:404",
	"route-if-not = equal:${REQUEST_METHOD};GET return:404",
}

func sampleRequest() *http.Request {
	req := httptest.NewRequest("GET", "/path?a=b", nil)
	req.Header.Set("User-Agent", "curl/8.1")
	req.Header.Set("Cookie", "user=me; other=1")
	req.Header.Set("X-Count", "5")
	return req
}

// discardWriter is a ResponseWriter that does not allocate.
type discardWriter struct{ header http.Header }

func (w *discardWriter) Header() http.Header               { return w.header }
func (w *discardWriter) WriteHeader(int)                   {}
func (w *discardWriter) Write(p []byte) (int, error)       { return len(p), nil }
func (w *discardWriter) WriteString(s string) (int, error) { return len(s), nil }

// A rule that does not match does not allocate.
func TestNonMatchingRulesDoNotAllocate(t *testing.T) {
	allocs := func(lines ...string) float64 {
		rt := mustCompile(t, Builtins(), lines...)
		req, w := sampleRequest(), &discardWriter{http.Header{}}
		return testing.AllocsPerRun(200, func() { rt.ServeHTTP(w, req) })
	}

	bare := allocs()
	for _, line := range nonMatchingRules {
		if got := allocs(line, line, line, line); got > bare {
			t.Errorf("%q allocates %.0f times", line, (got-bare)/4)
		}
	}

	if got := allocs(nonMatchingRules...); got > bare {
		t.Errorf("all of them together allocate %.0f times", got-bare)
	}
}

func BenchmarkNonMatchingRule(b *testing.B) {
	for _, line := range nonMatchingRules {
		b.Run(line[:min(len(line), 40)], func(b *testing.B) {
			var lines []string
			for range 10 {
				lines = append(lines, line)
			}
			benchRules(b, lines)
		})
	}
}

func BenchmarkRules(b *testing.B) {
	for _, n := range []int{0, 10, 100} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			var lines []string
			for len(lines) < n {
				lines = append(lines, nonMatchingRules[len(lines)%len(nonMatchingRules)])
			}
			benchRules(b, lines)
		})
	}
}

// benchRules measures the time per request.
func benchRules(b *testing.B, lines []string) {
	rt := mustCompile(b, Builtins(), lines...)
	req, w := sampleRequest(), &discardWriter{http.Header{}}
	b.ReportAllocs()
	for b.Loop() {
		rt.ServeHTTP(w, req)
	}
}

// The number and size of the allocations stand for the time, which depends on the machine's load. The notice shows that the
// search has run out of work.
func TestChecksOfLargeChainAreCompleteAndLinear(t *testing.T) {
	for name, parts := range largeChains {
		allocations := func(size int) (count, bytes uint64) {
			rules := largeChain(t, parts, size)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			rt := compileLargeChain(t, rules)
			runtime.ReadMemStats(&after)

			if len(rt.Notices())+len(rt.Unsafe()) > 0 {
				t.Fatalf("%s: notices %.300q, unsafe %.300q", name, fmt.Sprint(rt.Notices()), fmt.Sprint(rt.Unsafe()))
			}
			return after.Mallocs - before.Mallocs, after.TotalAlloc - before.TotalAlloc
		}

		small, smallBytes := allocations(200)
		large, largeBytes := allocations(800)
		if large > 5*small || largeBytes > 5*smallBytes {
			t.Errorf("%s: %d allocations of %d bytes for 200 rules, but %d of %d for 800", name, small, smallBytes, large, largeBytes)
		}
	}
}

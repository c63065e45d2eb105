package serving

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
)

// rulesForOriginalURI has ways to select the item of /home by REQUEST_URI.
var rulesForOriginalURI = map[string]string{
	"manual":      cacheRules(pageKey),
	"function":    cacheRules("${hex[REQUEST_URI]}"),
	"variable":    "route-run = addvar:PAGE=${REQUEST_URI}\n" + cacheRules("${PAGE}"),
	"group":       "route-uri = (.*) cache:key=$1\nroute-uri = (.*) cachestore:key=$1\n",
	"constant":    "route-uri = ^/home cache:key=home\nroute-uri = ^/home cachestore:key=home\n",
	"jump":        "route-if-not = startswith:${REQUEST_URI};/home last:\n" + cacheRules("home"),
	"path rule":   "route = ^/ cache:key=${REQUEST_URI}\nroute = ^/ cachestore:key=${REQUEST_URI}\n",
	"continue":    "route-run = cache-continue:key=${REQUEST_URI}\nroute-run = cachestore:key=${REQUEST_URI}\n",
	"check-cache": "check-cache = pages\nroute-run = cachestore:key=${REQUEST_URI}\n",
}

// listenWithPageCache runs a uwsgi listener with the given rules, and returns its address. The upstream responds with the
// request target and a serial number.
func listenWithPageCache(t *testing.T, rules string) (addr string) {
	t.Helper()
	var count atomic.Int32
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprint(w, r.RequestURI, " ", count.Add(1))
	}))
	t.Cleanup(upstream.Close)

	enterSiteDir(t, nil)
	addr = testenv.FreeAddr(t)
	n := newTestStack(t, pageCache+"socket = "+addr+"\nhttp-to = "+upstream.URL+"\n"+rules, Deps{})
	n.runCaches()
	n.listen()
	return addr
}

// wantForwarded sends a request as a reverse proxy does that has redirected uri to path and query.
func wantForwarded(t *testing.T, addr, uri, path, query, want string) {
	t.Helper()
	vars := map[string]string{"HTTP_HOST": "a.test", "REQUEST_URI": uri, "PATH_INFO": path, "QUERY_STRING": query}
	packet, err := uwsgi.AppendPacket(nil, 0, 0, maps.All(vars))
	if err != nil {
		t.Fatal(err)
	}
	if got := exchangeRaw(t, addr, packet); got != want {
		t.Errorf("%s as %s?%s: got %q, want %q", uri, path, query, got, want)
	}
}

func TestInternalRedirectHasItsOwnCacheItem(t *testing.T) {
	for name, rules := range rulesForOriginalURI {
		t.Run(name, func(t *testing.T) {
			addr := listenWithPageCache(t, rules)
			for range 2 { // the second round is served from the cache
				wantForwarded(t, addr, "/home", "/error", "", "/error 1")
				wantForwarded(t, addr, "/home", "/home", "", "/home 2")
				wantForwarded(t, addr, "/home", "/home", "a=1", "/home?a=1 3")
				wantForwarded(t, addr, "/home", "/index", "", "/index 4")
			}
		})
	}
}

// try_files $uri /index?q=$uri&$args repeats the URI in the query.
func TestInternalRedirectOfLongURIIsCached(t *testing.T) {
	addr := listenWithPageCache(t, rulesForOriginalURI["manual"])
	uri := "/" + strings.Repeat("a", 1500)
	for range 2 {
		wantForwarded(t, addr, uri, "/index", "q="+uri, "/index?q="+uri+" 1")
	}
}

func TestInternalRedirectKeepsUnlistedParametersOutOfKey(t *testing.T) {
	for _, key := range []string{"${PATH_INFO}${qs[q]}", "${PATH_INFO}${qs[q]}${cookie[lang]}"} {
		t.Run("", func(t *testing.T) {
			addr := listenWithPageCache(t, cacheRules(key))
			wantForwarded(t, addr, "/a?utm=1", "/index", "q=a&utm=1", "/index?q=a&utm=1 1")
			wantForwarded(t, addr, "/a?utm=2", "/index", "q=a&utm=2", "/index?q=a&utm=1 1")
			wantForwarded(t, addr, "/a?q=a", "/index", "q=b", "/index?q=b 2")
		})
	}
}

func TestInternalRedirectKeepsCompressedItemOfOriginalURI(t *testing.T) {
	addr := listenWithPageCache(t, "route = ^/home cache:key=z${REQUEST_URI}\nroute = ^/error cachestore:key=${PATH_INFO},gzip=z${REQUEST_URI}\n")
	wantForwarded(t, addr, "/home", "/error", "", "/error 1")
	wantForwarded(t, addr, "/home", "/home", "", "/home 2")
}

func TestInternalRedirectFindsItemThatItsNewPathOrStatusSelects(t *testing.T) {
	for _, rule := range []string{
		"route-run = cache:key=${PATH_INFO}",
		"route = ^/error cache:key=/error",
		"route = (.*) cache:key=$1",
		"error-route-status = 200 cache:key=/error",
	} {
		t.Run("", func(t *testing.T) {
			addr := listenWithPageCache(t, "route-uri = ^/fill cachestore:key=/error,value=stored\nroute-uri = ^/fill send:filled\nroute-uri = ^/fill break:\n"+rule+"\n")
			packet, _ := uwsgi.AppendPacket(nil, 0, 0, maps.All(map[string]string{"REQUEST_URI": "/fill"})) // fails only for a large packet
			exchangeRaw(t, addr, packet)
			wantForwarded(t, addr, "/home", "/error", "", "stored")
		})
	}
}

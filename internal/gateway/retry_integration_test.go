//go:build integration

package gateway

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// A request that gets no response is retried on another upstream, unless repeating it is unsafe.
func TestRetryOnlyWhenSafe(t *testing.T) {
	var first, second atomic.Int64
	good := countingUpstream(t, &second, nil)
	long := strings.Repeat("x", 100_000)
	for name, tt := range map[string]struct {
		bad       string
		wantStats proxy.RetryStats
		retried   map[string]bool // whether a retry is expected, by request
	}{
		"dead": {testenv.FreeAddr(t), proxy.RetryStats{Retried: 1, ConnectFailures: 1}, map[string]bool{"GET ": true, "POST abc": true, "PUT abc": true, "PUT " + long: true, "POST chunked abc": true}},
		"closes": {
			countingUpstream(t, &first, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }),
			proxy.RetryStats{Retried: 1, BadResponses: 1},
			map[string]bool{"GET ": true, "HEAD ": true, "DELETE abc": true, "PUT abc": true, "POST abc": false, "PUT " + long: false, "PUT chunked abc": true, "PUT chunked " + long: false},
		},
		"slow":             {silentUpstream(t), proxy.RetryStats{Retried: 1, Timeouts: 1}, map[string]bool{"GET ": true, "POST abc": false}},
		"invalid response": {cannedUpstream(t, "what?\r\n\r\n"), proxy.RetryStats{Retried: 1, BadResponses: 1}, map[string]bool{"GET ": true, "POST abc": false}},
	} {
		for request, again := range tt.retried {
			method, body, _ := strings.Cut(request, " ")
			chunks, chunked := strings.CutPrefix(body, "chunked ")
			framed := fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(body), body)
			if chunked {
				body, framed = chunks, fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(chunks), chunks)
			}

			t.Run(name+" "+request[:min(len(request), 20)], func(t *testing.T) {
				cfg := loopbackConfig()
				if name == "slow" { // the other cases keep the long default, for busy machines
					cfg.UpstreamTimeout = 5 * time.Second
				}
				cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:" + good}, {Target: "http:" + tt.bad}} // round robin starts with the second upstream
				log := new(logBuffer)
				site, h := newSiteWith(t, cfg, router.Config{}, log.logger())
				_, addr := start(t, cfg, site)
				before := second.Load()
				got := rawRequest(t, "tcp", addr, method+" / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"+framed)
				if fine := strings.HasPrefix(got, "HTTP/1.1 200 "); fine != again || fine != (second.Load() == before+1) {
					t.Errorf("response %.300q, second upstream got %d requests; want retry: %v", got, second.Load()-before, again)
				}
				if want := fmt.Sprintf("%s %d %.5s", method, len(body), body); again && method != "HEAD" && !strings.Contains(got, want) {
					t.Errorf("response %.300q, want %s", got, want)
				}
				if loggedRetry := strings.Contains(log.String(), "upstream did not respond; retrying on the next one") && strings.Contains(log.String(), "attempt=1"); loggedRetry != again || h.Stats() != map[bool]proxy.RetryStats{true: tt.wantStats}[again] {
					t.Errorf("%+v; log: %s", h.Stats(), log)
				}
			})
		}
	}

	if n := first.Load(); n != 8 {
		t.Errorf("failing upstream got %d requests, want 8", n)
	}
}

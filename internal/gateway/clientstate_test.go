package gateway

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

func TestClearedRequestHeaderIsOmitted(t *testing.T) {
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%q%q%q", r.Header["X-Debug"], r.Header["X-Unsent"], r.Header["X-Empty"])
	}))
	defer upstream.Close()

	addr := upstream.Listener.Addr().String()
	dir := gatewaytest.WriteScripts(t, map[string]string{"a.sh": "#!/bin/sh\necho\nenv | grep ^HTTP_X_\n"})
	for action, want := range map[string]string{
		"proxy:" + addr:        `[][][""]`,
		"http:" + addr:         `[][][""]`,
		"cgi:" + dir + "/a.sh": "HTTP_X_EMPTY=\n",
	} {
		site, _ := newSite(t, loopbackConfig(), "route-run = addvar:HTTP_X_DEBUG=", "route-run = addvar:HTTP_X_UNSENT=", "route-run = "+action)
		if got := gatewaytest.Do(site, "GET", "/", "X-Debug: 1", "X-Empty:").Body.String(); got != want {
			t.Errorf("%s: upstream received %q, want %q", action, got, want)
		}
	}
}

func TestClientThatLeavesUpstreamIsLoggedAs499(t *testing.T) {
	for _, action := range []string{"proxy:%s", "http:%s"} {
		for _, serverStops := range []bool{false, true} {
			server, stop := context.WithCancel(t.Context())
			client, disconnect := context.WithCancel(router.ServerContext(server))
			end, want := disconnect, "499\n"
			if serverStops {
				end, want = stop, "502\n"
			}
			upstream := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				end()
				<-r.Context().Done()
			}))

			discard := slog.New(slog.DiscardHandler)
			h, err := NewHandlers(Config{}, discard)
			must(t, err)
			var log strings.Builder
			cfg := router.Config{LogFormat: "%(status)", AccessLog: &log}
			site := gatewaytest.NewRouter(t, h.current.Load().Registry(), cfg, discard, "route-run = "+fmt.Sprintf(action, upstream.Listener.Addr()))
			site.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(client, "GET", "/", nil))
			if log.String() != want {
				t.Errorf("%s, server stops: %t: logged %q, want %q", action, serverStops, &log, want)
			}

			upstream.Close()
			disconnect()
			stop()
		}
	}
}

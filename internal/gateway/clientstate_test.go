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

func TestUpstreamThatFailsDuringUploadIsNotBlamedOnClient(t *testing.T) {
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, buf, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		buf.Peek(1)
	}))
	defer upstream.Close()

	// proxy: is missing because http.Transport reports the failure only once the client sends more.
	for _, action := range []string{"http:", "httpdumb:"} {
		site, _ := newSite(t, loopbackConfig(), "route-run = "+action+upstream.Listener.Addr().String())
		_, addr := start(t, loopbackConfig(), site)
		request := "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: " + streamedLength + "\r\n\r\n" + strings.Repeat("x", 16<<10)
		if got := rawRequest(t, "tcp", addr, request); !strings.HasPrefix(got, "HTTP/1.1 502 ") {
			t.Errorf("%s got %q, want 502", action, got)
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

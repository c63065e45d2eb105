package router

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestUnlistedProxyWarningDependsOnPeerAndScheme(t *testing.T) {
	for _, tt := range []struct {
		peer, scheme, header, value string
		want                        int
	}{
		{"127.0.0.1:1", "http", "X-Forwarded-For", "192.0.2.7", 1},
		{"10.0.0.1:1", "https", "X-Forwarded-For", "192.0.2.7", 1},
		{"[fd00::1]:1", "http", "X-Forwarded-For", "192.0.2.7", 1},
		{"@", "http", "X-Forwarded-For", "192.0.2.7", 1},
		{"192.0.2.1:1", "http", "X-Forwarded-For", "10.0.0.1", 0},
		{"192.0.2.1:1", "http", "X-Forwarded-Proto", "https", 1},
		{"10.0.0.1:1", "https", "X-Forwarded-Proto", "https", 0},
		{"10.0.0.1:1", "http", "X-Forwarded-Proto", "http", 0},
	} {
		var log strings.Builder
		rt, err := New(nil, Config{TrustNoneByDefault: true}, Registry{}, slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}

		for range 2 {
			req := httptest.NewRequest("GET", tt.scheme+"://example.org/", nil)
			req.RemoteAddr = tt.peer
			req.Header.Set(tt.header, tt.value)
			rt.ServeHTTP(httptest.NewRecorder(), req)
		}
		if got := strings.Count(log.String(), "trusted-proxies"); got != tt.want {
			t.Errorf("%+v: got %d warnings:\n%s", tt, got, &log)
		}
	}
}

func TestOnlyInternalPeersKeepForwardingHeadersWithoutTrustedProxies(t *testing.T) {
	rules := parseRules(t, "route-run = send:${HTTP_X_FORWARDED_HOST} ${HTTP_X_FORWARDED_FOR} ${HTTP_X_FORWARDED_PREFIX}")
	rt, err := New(rules, Config{}, Builtins(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	for peer, want := range map[string]string{
		"127.0.0.1:1":     "sent sent sent",
		"10.0.0.1:1":      "sent sent sent",
		"[fd00::1]:1":     "sent sent sent",
		"@":               "sent sent sent",
		"192.0.2.1:1":     "example.com 192.0.2.1 ",
		"[2001:db8::1]:1": "example.com 2001:db8::1 ",
	} {
		req := httptest.NewRequest("GET", "/", nil)
		req.RemoteAddr = peer
		for _, name := range []string{"X-Forwarded-Host", "X-Forwarded-For", "X-Forwarded-Prefix"} {
			req.Header.Set(name, "sent")
		}

		w := httptest.NewRecorder()
		rt.ServeHTTP(w, req)
		if w.Body.String() != want {
			t.Errorf("from %s, rules see %q, want %q", peer, w.Body, want)
		}
	}
}

// visitorWriter is the ResponseWriter of a request that a web server has forwarded for a client with a public address.
type visitorWriter struct{ *httptest.ResponseRecorder }

func (visitorWriter) ForwardedVars() *ForwardedVars {
	return &ForwardedVars{Vars: [][2]string{{"REMOTE_ADDR", "192.0.2.1"}}}
}

func TestVisitorOfWebServerKeepsOnlyTheScheme(t *testing.T) {
	rules := parseRules(t, "route-run = send:${HTTP_X_FORWARDED_PROTO}://${HTTP_X_FORWARDED_HOST}")
	for trustNone, want := range map[bool]string{false: "https://example.com", true: "http://example.com"} {
		rt, err := New(rules, Config{TrustNoneByDefault: trustNone}, Builtins(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}

		req := httptest.NewRequest("GET", "/", nil)
		req.RemoteAddr = "127.0.0.1:1"
		req.Header.Set("X-Forwarded-Proto", "https")
		req.Header.Set("X-Forwarded-Host", "sent")
		w := visitorWriter{httptest.NewRecorder()}
		rt.ServeHTTP(w, req)
		if w.Body.String() != want {
			t.Errorf("TrustNoneByDefault = %t: rules see %q, want %q", trustNone, w.Body, want)
		}
	}
}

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

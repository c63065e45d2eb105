package gateway

import (
	"go/build"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// usesStandardHTTP2 reports whether http2.ConfigureServer defers to net/http, which rejects other malformed requests.
var usesStandardHTTP2 = slices.Contains(build.Default.ReleaseTags, "go1.27")

// validHosts maps Host headers to the host that they name.
var validHosts = map[string]string{
	"admin.test": "admin.test", "Admin.TEST.:443": "admin.test", "admin.test.": "admin.test", "admin.test:0080": "admin.test",
	"my_app:65535": "my_app", "xn--caf-dma.test": "xn--caf-dma.test", "127.0.0.1:80": "127.0.0.1",
	"[::1]": "::1", "[2001:DB8::1]:443": "2001:db8::1", "[::ffff:1.2.3.4]": "::ffff:1.2.3.4",
}

var invalidHosts = []string{
	"admin.test:443:1", "admin.test:x", "admin.test:", "admin.test:+1", "admin.test:65536", "admin.test:1.", "admin.test:[1]",
	"admin.test..", "admin..test", ".admin.test", ".", ":443", "admin.test,a", "admin.test;a", "admin%2etest", "*.test",
	"[admin.test]", "[admin.test]:443", "[::1]x", "[::1", "::1", "[::1]:1:2", "[1.2.3.4]", "[fe80::1%25lo]", "[]",
}

func TestHostIsValidatedOnEveryListener(t *testing.T) {
	site, _ := newSite(t, Config{}, "route-run = proxy:"+schemeUpstream(t, "http", func(_ http.ResponseWriter, r *http.Request) {
		if sent := r.Header.Get("X-Sent"); sent != "" && r.Host != sent {
			t.Errorf("the upstream received Host %q as %q", sent, r.Host)
		}
	}))

	entries := startEntries(t, site)
	expect := func(protocol, host, want string, header ...string) {
		if got := entries[protocol](entryRequest{method: "GET", target: "/", host: host, header: header}); got != want {
			t.Errorf("%s: Host %q with %q got %s, want %s", protocol, host, header, got, want)
		}
	}

	for protocol := range entries {
		expect(protocol, "", "200")
		for host := range validHosts {
			expect(protocol, host, "200", "X-Sent", host)
		}
		for _, host := range invalidHosts {
			expect(protocol, host, "400")
		}
	}

	// A Host header cannot replace the :authority that was checked. The request is malformed (RFC 9113, section 8.3.1).
	want := "reset"
	if usesStandardHTTP2 {
		want = "200"
	}
	expect("HTTP/2", "a", want, "X-Sent", "a", "Host", "admin.test")
}

func TestInvalidHostIsNotRedirectedToHTTPS(t *testing.T) {
	_, addr := start(t, Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", ToHTTPS: true}}}, routerWith(t))
	if got := rawRequestEOF(t, addr, "GET / HTTP/1.0\r\nHost: a:1:2\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.0 400") {
		t.Errorf("got %q, want 400", got)
	}
}

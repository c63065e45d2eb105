package gateway

import (
	"net/http"
	"strings"
	"testing"
)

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
}

// A Host field cannot replace the :authority that was checked. The request is malformed (RFC 9113, section 8.3.1).
func TestHTTP2HostFieldMustRepeatAuthority(t *testing.T) {
	send := startEntries(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Host != "a" || r.Header["Host"] != nil {
			t.Errorf("the handler received the host %q and the Host fields %q", r.Host, r.Header["Host"])
		}
	}))["HTTP/2"]

	for _, tt := range []struct {
		authority string
		header    []string
		want      string
	}{
		{"a", []string{"Host", "a"}, "200"},
		{"", []string{"Host", "a"}, "200"},
		{"a", []string{"Host", "admin.test"}, "400"},
		{"a", []string{"Host", "a:8443"}, "400"},
		{"a", []string{"Host", ""}, "400"},
		{"a", []string{"Host", "a", "Host", "a"}, "400"},
		{"a", []string{"Host", "a", "Host", "admin.test"}, "400"},
		{"", []string{"Host", "a", "Host", "admin.test"}, "400"},
		{"", []string{"Host", "", "Host", "admin.test"}, "400"},
	} {
		if got := send(entryRequest{"GET", "/", tt.authority, tt.header}); got != tt.want {
			t.Errorf(":authority %q with %q got %s, want %s", tt.authority, tt.header, got, tt.want)
		}
	}
}

func TestInvalidHostIsNotRedirectedToHTTPS(t *testing.T) {
	_, addr := start(t, Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", ToHTTPS: true}}}, routerWith(t))
	if got := rawRequestEOF(t, addr, "GET / HTTP/1.0\r\nHost: a:1:2\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.0 400") {
		t.Errorf("got %q, want 400", got)
	}
}

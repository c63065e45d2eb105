package forwarded

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
)

func TestOriginalRequest(t *testing.T) {
	p, err := ParseProxies("10.0.0.0/8")
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		header http.Header
		want   string // empty for an error
	}{
		"all headers": {
			http.Header{"X-Forwarded-Method": {"PUT"}, "X-Forwarded-Host": {"shop"}, "X-Forwarded-Uri": {"/a%20b?c=d"}, "X-Forwarded-For": {"2001:db8::1"}},
			"PUT shop /a b c=d [2001:db8::1]:0",
		},
		"no headers":       {http.Header{}, "GET node /  192.0.2.1:1234"},
		"forged entry":     {http.Header{"X-Forwarded-For": {"6.6.6.6, 198.51.100.7, 10.0.0.2"}}, "GET node /  198.51.100.7:0"},
		"invalid entry":    {http.Header{"X-Forwarded-For": {"6.6.6.6, unknown"}}, "GET node /  192.0.2.1:1234"},
		"two leading /":    {http.Header{"X-Forwarded-Uri": {"//a/b"}}, "GET node //a/b  192.0.2.1:1234"},
		"invalid escaping": {http.Header{"X-Forwarded-Uri": {"/%zz"}}, ""},
	} {
		sub := httptest.NewRequest(http.MethodGet, "http://node/v1/forward-auth/api?style=nginx", nil)
		sub.Header = tt.header
		got := ""
		if r, err := p.OriginalRequest(sub); err == nil {
			got = fmt.Sprintf("%s %s %s %s %s", r.Method, r.Host, r.URL.Path, r.URL.RawQuery, r.RemoteAddr)
		}

		if got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
		if sub.URL.RawQuery != "style=nginx" {
			t.Errorf("%s: the subrequest was modified", name)
		}
	}
}

// Whatever the headers contain, the client of a reconstructed request is a valid address.
func FuzzOriginalRequest(f *testing.F) {
	f.Add("/a?b=c", "192.0.2.7, 10.0.0.1")
	f.Add("*", "[::1]:80,")
	f.Fuzz(func(t *testing.T, uri, chain string) {
		sub := httptest.NewRequest(http.MethodGet, "/", nil)
		sub.Header = http.Header{"X-Forwarded-Uri": {uri}, "X-Forwarded-For": {chain}}
		r, err := Proxies{}.OriginalRequest(sub)
		if err != nil {
			return
		}

		if _, err := netip.ParseAddrPort(r.RemoteAddr); err != nil || r.URL == nil {
			t.Errorf("OriginalRequest(%q, %q) has the client %q and the URL %v", uri, chain, r.RemoteAddr, r.URL)
		}
	})
}

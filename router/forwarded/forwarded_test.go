package forwarded

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func mustParse(t testing.TB, list string) Proxies {
	t.Helper()
	p, err := ParseProxies(list)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestClientReadsForwardedForFromTheRight(t *testing.T) {
	p := mustParse(t, "10.0.0.0/8, 127.0.0.1,fd00::/8,::ffff:172.16.0.0/108,unix")
	for name, tt := range map[string]struct{ peer, lines, want string }{
		"untrusted peer":           {"192.0.2.1:80", "198.51.100.1", "192.0.2.1"},
		"no header":                {"10.0.0.1:80", "", "10.0.0.1"},
		"one proxy":                {"10.0.0.1:80", "198.51.100.1", "198.51.100.1"},
		"forged prefix":            {"10.0.0.1:80", "6.6.6.6, 10.0.0.9, 198.51.100.1", "198.51.100.1"},
		"two proxies":              {"127.0.0.1:80", "6.6.6.6,198.51.100.1,\t10.0.0.2", "198.51.100.1"},
		"several lines":            {"10.0.0.1:80", "6.6.6.6\n198.51.100.1\n10.0.0.2", "198.51.100.1"},
		"only proxies":             {"10.0.0.1:80", "10.0.0.3, 10.0.0.2", "10.0.0.3"},
		"IPv4 port":                {"10.0.0.1:80", "198.51.100.1:4711", "198.51.100.1"},
		"IPv6 port":                {"[fd00::1]:80", "[2001:DB8::1]:4711", "2001:db8::1"},
		"IPv6 brackets":            {"fd00::1", "[2001:db8::1]", "2001:db8::1"},
		"zones":                    {"[fd00::1%eth0]:80", "fe80::1%<script>", "fe80::1"},
		"IPv4-mapped":              {"[::ffff:10.0.0.1]:80", "::ffff:198.51.100.1", "198.51.100.1"},
		"IPv4-mapped network":      {"172.16.0.1:80", "198.51.100.1", "198.51.100.1"},
		"invalid entry":            {"10.0.0.1:80", "6.6.6.6, unknown", "10.0.0.1"},
		"invalid entry after hop":  {"10.0.0.1:80", "6.6.6.6, 1.2.3, 10.0.0.2", "10.0.0.2"},
		"invalid port":             {"10.0.0.1:80", "6.6.6.6:http", "10.0.0.1"},
		"empty entry":              {"10.0.0.1:80", "6.6.6.6,", "10.0.0.1"},
		"Unix socket":              {"@", "198.51.100.1", "198.51.100.1"},
		"Unix socket, no header":   {"@", "", "invalid IP"},
		"peer that is not address": {"proxy.example", "6.6.6.6", "invalid IP"},
	} {
		h := http.Header{}
		if tt.lines != "" {
			h[forwardedFor] = strings.Split(tt.lines, "\n")
		}
		if got := p.Client(tt.peer, h).String(); got != tt.want {
			t.Errorf("%s: client is %s, want %s", name, got, tt.want)
		}
	}

	if mustParse(t, "0.0.0.0/0").Trusts("@") {
		t.Error("a Unix socket is trusted without the word unix")
	}
}

func TestParseProxiesRejectsInvalidLists(t *testing.T) {
	for _, list := range []string{"", "10.0.0.1,", "10.0.0.0/33", "localhost", "10.0.0.1:80", "10.0.0.1;10.0.0.2"} {
		if _, err := ParseProxies(list); err == nil {
			t.Errorf("%q was accepted", list)
		}
	}
}

func TestSanitizeKeepsOnlyReliableHeaders(t *testing.T) {
	for peer, want := range map[string]http.Header{
		"192.0.2.1": {
			"X-Forwarded-For": {"192.0.2.1"}, "X-Real-Ip": {"192.0.2.1"}, "Forwarded": {"for=192.0.2.1;proto=http"},
			"X-Forwarded-Proto": {"http"}, "X-Forwarded-Host": {"example.com"}, "X-Other": {"kept"},
		},
		"2001:db8::1": {
			"X-Forwarded-For": {"2001:db8::1"}, "X-Real-Ip": {"2001:db8::1"}, "Forwarded": {`for="[2001:db8::1]";proto=http`},
			"X-Forwarded-Proto": {"http"}, "X-Forwarded-Host": {"example.com"}, "X-Other": {"kept"},
		},
		"unix:": {"X-Forwarded-Proto": {"http"}, "X-Forwarded-Host": {"example.com"}, "X-Other": {"kept"}},
		"10.0.0.1": {
			"X-Forwarded-For": {"198.51.100.1, 10.0.0.2"}, "X-Real-Ip": {"a"}, "Forwarded": {"b"}, "X-Forwarded-Proto": {"https"},
			"X-Forwarded-Host": {"c"}, "X-Forwarded-Prefix": {"d"}, "X-Other": {"kept"},
		},
	} {
		req := &http.Request{Host: "example.com", Header: http.Header{
			"X-Forwarded-For": {"6.6.6.6", "198.51.100.1:99, 10.0.0.2"}, "X-Real-Ip": {"a"}, "Forwarded": {"b"},
			"X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"c"}, "X-Forwarded-Prefix": {"d"}, "X-Other": {"kept"},
			"X_forwarded_for": {"e"}, "X-Forwarded_host": {"f"}, "X.real.ip": {"g"},
		}}

		mustParse(t, "10.0.0.0/8").Sanitize(req, peer, false)
		if diff := cmp.Diff(want, req.Header); diff != "" {
			t.Errorf("peer %s (-want +got):\n%s", peer, diff)
		}
	}
}

// Whatever a client puts into X-Forwarded-For, the address that the proxy appends decides.
func FuzzClient(f *testing.F) {
	for _, seed := range []string{"", "6.6.6.6", "10.0.0.1,", "[::1]:80, [", "fe80::1%a,b"} {
		f.Add(seed)
	}
	p := mustParse(f, "10.0.0.0/8")

	f.Fuzz(func(t *testing.T, forged string) {
		if got := p.Client("10.0.0.1:80", http.Header{forwardedFor: {forged + ", 192.0.2.1"}}); got != netip.MustParseAddr("192.0.2.1") {
			t.Fatalf("client is %s", got)
		}
		req := &http.Request{Header: http.Header{forwardedFor: {forged}}}
		want := p.Client("10.0.0.1:80", req.Header)
		if got := p.Sanitize(req, "10.0.0.1:80", false); !want.IsValid() || got != "" && got != want.String() {
			t.Fatalf("Sanitize returned %q and Client %s", got, want)
		}
		if got := p.Client("10.0.0.1:80", req.Header); got != want {
			t.Fatalf("client is %s after Sanitize and was %s before", got, want)
		}
	})
}

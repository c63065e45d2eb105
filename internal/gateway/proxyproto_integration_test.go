//go:build integration

package gateway

import (
	"strings"
	"testing"
	"time"
)

// REMOTE_ADDR comes from the PROXY protocol header, on both plaintext and TLS listeners. A connection without the
// header is rejected.
func TestProxyProtocolSetsClientAddress(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	cfg := Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0"}, a.listen("server", "", "")}, ProxyProtocol: true, HeaderTimeout: 5 * time.Second}
	g, plain := start(t, cfg, routerWith(t, "clearheaders:200 OK", "send:${REMOTE_ADDR}", "break:"))
	secure := g.Addrs()[1].String()
	const request = "GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
	if got := rawRequest(t, "tcp", plain, "PROXY TCP4 192.0.2.7 10.0.0.1 77 80\r\n"+request); !strings.HasSuffix(got, "\r\n192.0.2.7") {
		t.Errorf("proxied client: got %q", got)
	}
	if got := rawRequest(t, "tcp", plain, "PROXY UNKNOWN\r\n"+request); !strings.HasSuffix(got, "\r\n127.0.0.1") {
		t.Errorf("PROXY UNKNOWN: got %q", got)
	}
	if got := rawRequest(t, "tcp", plain, request); !strings.HasPrefix(got, "HTTP/1.0 400 ") || !strings.Contains(got, "PROXY protocol") {
		t.Errorf("connection without a PROXY header: got %q", got)
	}

	for _, url := range []string{"http://" + plain, "https://localhost:" + secure[strings.LastIndex(secure, ":")+1:]} {
		if got := a.curl(t, "--haproxy-protocol", url); !strings.HasPrefix(got, "127.0.0.1 [200 ") {
			t.Errorf("curl %s: got %q", url, got)
		}
	}
	if got := rawRequest(t, "tcp", plain, ""); got != "" {
		t.Errorf("silent connection: got %q", got)
	}
}

package gateway

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/relay"
)

// scriptedUpstream starts an upstream that passes the connection to script for each request for /script. It responds to
// any other request with the number of the connection, starting at 1. It returns the URL of the upstream.
func scriptedUpstream(t *testing.T, scheme string, script func(net.Conn)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	if scheme == "https" {
		cert, _ := trustedCert(t)
		l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{cert}, DynamicRecordSizingDisabled: true})
	}
	go func() {
		for number := 1; ; number++ {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func(number int) {
				defer c.Close()
				for in := bufio.NewReader(c); ; {
					switch r, err := http.ReadRequest(in); {
					case err != nil:
						return
					case r.URL.Path == "/script":
						script(c)
					default:
						fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n%d", number)
					}
				}
			}(number)
		}
	}()
	return scheme + "://" + l.Addr().String()
}

const unsolicitedResponse = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret"

// A connection is reused only if the previous response ended exactly where its framing says.
func TestUpstreamConnectionIsReusedOnlyAfterCleanResponse(t *testing.T) {
	const ok = "HTTP/1.1 200 OK\r\n"
	const chunked = "Transfer-Encoding: chunked\r\n\r\n"
	for _, tc := range []struct {
		name, method, response string
		status                 int
		nextConn               string
	}{
		{"length", "GET", ok + "Content-Length: 2\r\n\r\nok", 200, "1"},
		{"trailers", "GET", ok + chunked + "2\r\nok\r\n0\r\nX-Sum: 1\r\n\r\n", 200, "1"},
		{"HEAD", "HEAD", ok + "Content-Length: 2\r\n\r\n", 200, "1"},
		{"early hints", "GET", "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n", 204, "1"},
		{"close", "GET", ok + "Connection: close\r\nContent-Length: 2\r\n\r\nok", 200, "2"},
		{"HTTP/1.0", "GET", "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", 200, "2"},
		{"second response", "GET", ok + "Content-Length: 2\r\n\r\nok" + unsolicitedResponse, 200, "2"},
		{"second response after a long body", "GET", ok + "Content-Length: 12000\r\n\r\n" + strings.Repeat("x", 12000) + unsolicitedResponse, 200, "2"},
		{"HEAD with a body", "HEAD", ok + "Content-Length: 44\r\n\r\n" + unsolicitedResponse, 200, "2"},
		{"unrequested upgrade", "GET", "HTTP/1.1 101 Switching Protocols\r\n\r\n", 502, "2"},
		{"invalid chunk", "GET", "HTTP/1.1 404 Not Found\r\n" + chunked + "x\r\n", 502, "2"},
		{"invalid status line is not retried", "GET", "nonsense\r\n", 502, "2"},
		{"large headers", "GET", ok + "X-A: " + strings.Repeat("a", relay.MaxHeaderBytes) + "\r\nContent-Length: 0\r\n\r\n", 502, "2"},
		{"body that a rule discards", "GET", ok + "Content-Length: 2\r\n\r\n", 403, "2"},
	} {
		for _, scheme := range []string{"http", "https"} {
			t.Run(tc.name+"/"+scheme, func(t *testing.T) {
				upstream := scriptedUpstream(t, scheme, func(c net.Conn) { io.WriteString(c, tc.response) })
				rules := []string{"route-run = proxy:" + upstream}
				if tc.status == http.StatusForbidden {
					rules = append(rules, "error-route = ^/script return:403")
				}
				site, _ := newSite(t, loopbackConfig(), rules...)
				gatewaytest.Do(site, "GET", "/")
				if got := gatewaytest.Do(site, tc.method, "/script").Code; got != tc.status {
					t.Errorf("status %d, want %d", got, tc.status)
				}
				if got := gatewaytest.Do(site, "GET", "/").Body.String(); got != tc.nextConn {
					t.Errorf("next response is %q, want connection %s", got, tc.nextConn)
				}
			})
		}
	}
}

// The timeout covers the headers as a whole, and a request that timed out on a reused connection is not sent again.
func TestSlowHeadersOnReusedConnectionTimeOut(t *testing.T) {
	for name, script := range map[string]func(net.Conn){
		"silent":              func(net.Conn) {},
		"partial status line": func(c net.Conn) { io.WriteString(c, "HTTP/1.1 2") },
		"partial header name": func(c net.Conn) { io.WriteString(c, "HTTP/1.1 200 OK\r\nX-") },
		"slow": func(c net.Conn) {
			for _, err := io.WriteString(c, "HTTP/1.1 200 OK\r\nX-A: "); err == nil; _, err = io.WriteString(c, "a") {
				time.Sleep(5 * time.Millisecond)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			requests := make(chan struct{}, 2)
			upstream := scriptedUpstream(t, "http", func(c net.Conn) {
				requests <- struct{}{}
				script(c)
			})
			site, _ := newSite(t, shortTimeoutConfig(), "route-run = proxy:"+upstream)
			gatewaytest.Do(site, "GET", "/")
			if got := gatewaytest.Do(site, "GET", "/script").Code; got != http.StatusGatewayTimeout || len(requests) > 1 {
				t.Errorf("status %d after %d requests, want 504 after one", got, len(requests))
			}
		})
	}
}

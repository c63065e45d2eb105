package gateway

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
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
						io.Copy(io.Discard, r.Body)
						script(c)
					default:
						io.Copy(io.Discard, r.Body)
						fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%d", len(fmt.Sprint(number)), number)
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
		{"early hints", "GET", "HTTP/1.1 103 Early Hints\r\n\r\n" + ok + "Content-Length: 0\r\n\r\n", 200, "1"},
		{"204 with length 0", "GET", "HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n", 204, "1"},
		{"204 without a length", "GET", "HTTP/1.1 204 No Content\r\n\r\n", 204, "2"},
		{"304 with a length", "GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n", 304, "2"},
		{"close", "GET", ok + "Connection: close\r\nContent-Length: 2\r\n\r\nok", 200, "2"},
		{"HTTP/1.0", "GET", "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", 200, "2"},
		{"second response", "GET", ok + "Content-Length: 2\r\n\r\nok" + unsolicitedResponse, 200, "2"},
		{"second response after a long body", "GET", ok + "Content-Length: 12000\r\n\r\n" + strings.Repeat("x", 12000) + unsolicitedResponse, 200, "2"},
		{"HEAD with a body", "HEAD", ok + "Content-Length: 44\r\n\r\n" + unsolicitedResponse, 200, "1"}, // HEAD has its own connection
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

// Bytes after the end of a response must not reach a concurrent request, which gets the connection as soon as it is idle.
func TestExtraBytesNeverReachAnotherClient(t *testing.T) {
	for name, tc := range map[string]struct{ method, first, late string }{
		"HEAD":      {"HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 44\r\n\r\n", unsolicitedResponse},
		"204":       {"GET", "HTTP/1.1 204 No Content\r\n\r\n", unsolicitedResponse},
		"304":       {"GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 44\r\n\r\n", unsolicitedResponse},
		"long body": {"GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok" + unsolicitedResponse, ""},
	} {
		t.Run(name, func(t *testing.T) {
			upstream := scriptedUpstream(t, "http", func(c net.Conn) {
				io.WriteString(c, tc.first)
				time.Sleep(2 * time.Millisecond)
				io.WriteString(c, tc.late)
			})

			site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
			var clients sync.WaitGroup
			for range 8 {
				clients.Go(func() {
					for range 20 {
						gatewaytest.Do(site, tc.method, "/script")
						if got := gatewaytest.Do(site, "GET", "/"); got.Code != http.StatusOK || got.Body.String() == "secret" {
							t.Errorf("another client got %d %q", got.Code, got.Body)
							return
						}
					}
				})
			}
			clients.Wait()
		})
	}
}

func TestRequestIsResentOnceOnANewConnection(t *testing.T) {
	const idle = 8
	var arrived sync.WaitGroup
	arrived.Add(idle)
	var pooled sync.Map
	var onPooled, onNew atomic.Int32

	upstream := schemeUpstream(t, "http", func(_ http.ResponseWriter, r *http.Request) {
		switch _, reused := pooled.LoadOrStore(r.RemoteAddr, true); {
		case r.URL.Path == "/fill":
			arrived.Done()
			arrived.Wait()
			return
		case reused:
			onPooled.Add(1)
		default:
			onNew.Add(1)
		}
		panic(http.ErrAbortHandler)
	})

	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
	var clients sync.WaitGroup
	for range idle {
		clients.Go(func() { gatewaytest.Do(site, "GET", "/fill") })
	}

	clients.Wait()
	if got := gatewaytest.Do(site, "GET", "/").Code; got != http.StatusBadGateway || onPooled.Load() != 1 || onNew.Load() != 1 {
		t.Errorf("status %d after %d deliveries on idle and %d on new connections, want 502 after one each", got, onPooled.Load(), onNew.Load())
	}
}

func TestAuthenticatedConnectionIsNotShared(t *testing.T) {
	for _, scheme := range []string{"http", "https", "h2c"} {
		upstream := schemeUpstream(t, scheme, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RemoteAddr) })
		site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
		connOf := func(headers ...string) string { return gatewaytest.Do(site, "GET", "/", headers...).Body.String() }
		shared := connOf()

		for _, headers := range [][]string{
			{"Authorization: NTLM abc"},
			{"Authorization: negotiate\tabc"},
			{"Authorization: Basic abc", "Authorization: Negotiate abc"},
			{"Proxy-Authorization: NTLM abc"},
		} {
			if private, again := connOf(headers...), connOf(headers...); private == shared || private == again {
				t.Errorf("%s: %q used a shared connection", scheme, headers)
			}
		}

		if got := connOf("Authorization: Bearer ntlm"); got != shared {
			t.Errorf("%s: the next client used connection %s, want %s", scheme, got, shared)
		}
	}
}

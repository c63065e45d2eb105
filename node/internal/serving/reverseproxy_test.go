package serving

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/internal/testenv"
)

// listenWith runs the gateway of a new stack until the test ends, and returns its address. In lines, ADDR stands for that
// address, and UPSTREAM for an HTTP server that responds with the request target.
func listenWith(t *testing.T, lines string) (addr string) {
	t.Helper()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RequestURI) }))
	t.Cleanup(upstream.Close)

	addr = testenv.FreeAddr(t)
	newTestStack(t, strings.NewReplacer("ADDR", addr, "UPSTREAM", upstream.Listener.Addr().String()).Replace(lines)+"\n", Deps{}).listen()
	return addr
}

// listen runs the gateway until the test ends or stop is called.
func (n testStack) listen() (stop func()) {
	t := n.t
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ready := make(chan struct{})
	done := make(chan error, 1)
	go func() { done <- n.RunGateway(ctx, func() { close(ready) }) }()
	select {
	case <-ready:
	case err := <-done:
		t.Fatal(err)
	}

	t.Cleanup(func() {
		cancel()
		<-done
	})
	return cancel
}

// exchangeRaw sends request on a new connection. It returns the body of a 200 response, and otherwise the status.
func exchangeRaw(t *testing.T, addr string, request []byte) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	c.Write(request)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return resp.Status
	}
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}

func TestHTTPUpstreamReceivesForwardedTargetThatRulesTested(t *testing.T) {
	for _, handler := range []string{"http-to = UPSTREAM", "route-run = http:UPSTREAM", "route-run = proxy:UPSTREAM"} {
		t.Run(handler, func(t *testing.T) {
			enterSiteDir(t, nil)
			addr := listenWith(t, "socket = ADDR\nroute = ^/admin basicauth:r,ann:pw\n"+handler)
			for _, c := range []struct{ uri, script, path, query, want string }{
				{"/admin", "", "/admin", "", "401 Authorization Required"},
				{"/admin?delete=1", "", "/error", "", "/error"},
				{"/a?delete=1", "", "/a", "b=%31", "/a?b=%31"},
				{"/a", "", "/a", "b=1 HTTP/1.1#", "/a?b=1%20HTTP/1.1%23"},
				{"/admin", "", "/%61dmin?a b", "", "/%2561dmin%3Fa%20b"},
				{"/admin", "", "admin", "", "400 Bad Request"},
				{"/app/admin", "/app", "/error", "", "/app/error"},
				{"/app/admin", "/app/", "/app/error", "", "/app/error"},
				{"/app/admin", "/app", "/apple", "", "/app/apple"},
				{"/admin", "/", "/error", "", "/error"},

				// The reverse proxy has only decoded or split these targets.
				{"/%61//b%2Fc;d?e=%31+", "", "/a/b/c;d", "e=%31+", "/%61//b%2Fc;d?e=%31+"},
				{"/a?", "", "/a", "", "/a?"},
				{"/app/%61", "/app", "/a", "", "/app/%61"},
				{"/app/%61", "/app", "/app/a", "", "/app/%61"},
				{"/app/%61pp/a", "/app", "/app/a", "", "/app/%61pp/a"},
				{"/%61pp", "/app", "", "", "/%61pp"},
			} {
				vars := map[string]string{
					"HTTP_HOST": "a.test", "REQUEST_URI": c.uri, "SCRIPT_NAME": c.script, "PATH_INFO": c.path, "QUERY_STRING": c.query,
				}
				packet, err := uwsgi.AppendPacket(nil, 0, 0, maps.All(vars))
				if err != nil {
					t.Fatal(err)
				}
				if got := exchangeRaw(t, addr, packet); got != c.want {
					t.Errorf("%+v: got %q", c, got)
				}
			}
		})
	}
}

func TestForwardAuthRejectsVariablesThatOnlyRulesSet(t *testing.T) {
	enterSiteDir(t, nil)
	for fields, want := range map[string]string{
		"key=${REMOTE_USER}":                 "${REMOTE_USER}",
		"key=${HTTP_HOST}:${lower[ACCOUNT]}": "${ACCOUNT}",
		"cost=${PRICE}":                      "${PRICE}",
		"key=$1":                             "a capture group",
	} {
		// The client is exempt, because this stack has no cluster that could count it.
		n := newTestStack(t, "limit = name=api,rate=100/month,exempt=192.0.2.1,"+fields+"\nlimit = name=open,rate=1/s,key=${HTTP_X_KEY},exempt=192.0.2.1\n"+
			"route-run = basicauth:r,ann:pw\nroute = ^/(.*) limit:api\n", Deps{})
		limits := n.current.Load().limits
		_, err := limits.CheckForwarded(t.Context(), "open,api", httptest.NewRequest(http.MethodGet, "/", nil))
		if !errors.Is(err, limiter.ErrInvalid) || !strings.Contains(err.Error(), "limit api uses "+want) {
			t.Errorf("%s: error %v, want an invalid request that names %s", fields, err, want)
		}

		if _, err := limits.CheckForwarded(t.Context(), "open", httptest.NewRequest(http.MethodGet, "/", nil)); err != nil {
			t.Errorf("%s: another limit: %v", fields, err)
		}
	}
}

// putHTTP2 sends a PUT with the given Content-Length lines. Without a body, the headers end the stream. It returns the status,
// or "reset".
func putHTTP2(t *testing.T, addr, path, body string, lengths ...string) string {
	t.Helper()
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{{":method", "PUT"}, {":scheme", "https"}, {":authority", "localhost"}, {":path", path}} {
		encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	for _, length := range lengths {
		encoder.WriteField(hpack.HeaderField{Name: "content-length", Value: length})
	}

	c.SetDeadline(time.Now().Add(20 * time.Second))
	io.WriteString(c, http2.ClientPreface)
	framer := http2.NewFramer(c, c)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	framer.WriteSettings()
	framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: body == ""})
	if body != "" {
		framer.WriteData(1, true, []byte(body))
	}

	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		switch frame := frame.(type) {
		case *http2.MetaHeadersFrame:
			return frame.PseudoValue("status")
		case *http2.RSTStreamFrame:
			return "reset"
		}
	}
}

func TestHTTP2BodyThatContradictsItsLengthIsRejected(t *testing.T) {
	enterSiteDir(t, map[string]string{"dav/f": "old"})
	testenv.WriteSelfSigned(t, "localhost")
	addr := listenWith(t, "https = ADDR,localhost.crt,localhost.key\nwebdav-mount = /dav=dav\nroute = ^/dav setmodifier1:35\n"+
		"route = ^/proxy proxy:UPSTREAM\nroute = ^/http http:UPSTREAM")
	wantFile := func(want string) {
		t.Helper()
		if got, err := os.ReadFile("dav/f"); err != nil || string(got) != want {
			t.Errorf("the file contains %q, %v; want %q", got, err, want)
		}
	}

	for _, path := range []string{"/dav/f", "/proxy", "/http"} {
		for _, c := range [][]string{{"", "10"}, {"", "x"}, {"", "0", "10"}, {"new", "3", "10"}, {"new", "10"}} {
			// Some versions of the HTTP/2 server reset the stream before the gateway sees the request.
			if got := putHTTP2(t, addr, path, c[0], c[1:]...); got != "400" && got != "reset" {
				t.Errorf("PUT %s with body %q and lengths %q = %s, want 400", path, c[0], c[1:], got)
			}
		}
	}
	wantFile("old")

	for _, c := range [][]string{{"a", "1"}, {"", "0"}, {"b"}, {""}, {"c", "1", "1"}} {
		if got := putHTTP2(t, addr, "/dav/f", c[0], c[1:]...); got != "204" {
			t.Errorf("PUT with body %q and lengths %q = %s, want 204", c[0], c[1:], got)
		}
		wantFile(c[0])
	}
}

package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// Reading ahead does not block a client that waits for part of the response before it sends more of its body.
func TestReadAheadDoesNotBlockBidirectionalStream(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.NewResponseController(w).EnableFullDuplex()
		for in := bufio.NewReader(r.Body); ; {
			line, err := in.ReadString('\n')
			if err != nil {
				return
			}
			io.WriteString(w, "you said "+line)
			w.(http.Flusher).Flush()
		}
	}))
	defer server.Close()

	site, h := newSite(t, loopbackConfig(), "route-run = proxy:"+strings.TrimPrefix(server.URL, "http://"))
	_, addr := start(t, loopbackConfig(), site)
	for kind, enough := range map[string]time.Duration{"application/grpc": time.Hour, "text/plain": 10 * time.Millisecond} {
		h.spool.ReadAheadTimeout = enough
		c, err := net.Dial("tcp", addr)
		must(t, err)
		defer c.Close()

		c.SetDeadline(time.Now().Add(10 * time.Second))
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Type: %s\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n0\n\r\n", kind)
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		must(t, err)
		handler := bufio.NewReader(resp.Body)

		for i := range 3 {
			if got, err := handler.ReadString('\n'); got != fmt.Sprintf("you said %d\n", i) {
				t.Fatalf("%s: %q, %v", kind, got, err)
			}
			fmt.Fprintf(c, "2\r\n%d\n\r\n", i+1)
		}
	}
}

// If the upstream is unreachable, the 502 response does not wait for a client that has paused its upload.
func TestPausedUploadGets502WhenUpstreamIsDown(t *testing.T) {
	site, h := newSite(t, loopbackConfig(), "route-run = proxy:127.0.0.1:1")
	h.spool.ReadAheadTimeout = 10 * time.Millisecond
	_, addr := start(t, loopbackConfig(), site)
	got := rawRequest(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 502 ") {
		t.Errorf("response %q", got)
	}
}

// The 502 response does not wait for a paused upload when the upstream closes the connection either. For methods that
// rarely have a body, such as GET, net/http waits for the first body byte.
func TestPausedUploadGets502WhenUpstreamCloses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()

	site, h := newSite(t, loopbackConfig(), "route-run = proxy:"+l.Addr().String())
	h.spool.ReadAheadTimeout = 10 * time.Millisecond
	_, addr := start(t, loopbackConfig(), site)
	got := rawRequest(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 502 ") {
		t.Errorf("response %q", got)
	}
}

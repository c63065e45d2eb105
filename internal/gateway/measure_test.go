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

// A client that sends the rest of its body when it has seen some of the answer is not held up.
func TestTalk(t *testing.T) {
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
	site, o := origins(t, loopback(), "route-run = proxy:"+strings.TrimPrefix(server.URL, "http://"))
	_, addr := start(t, loopback(), site)
	for kind, enough := range map[string]time.Duration{"application/grpc": time.Hour, "text/plain": 10 * time.Millisecond} {
		o.spool.ReadAheadTimeout = enough
		c, err := net.Dial("tcp", addr)
		must(t, err)
		defer c.Close()
		c.SetDeadline(time.Now().Add(10 * time.Second))
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Type: %s\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n0\n\r\n", kind)
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		must(t, err)
		answer := bufio.NewReader(resp.Body)
		for i := range 3 {
			if got, err := answer.ReadString('\n'); got != fmt.Sprintf("you said %d\n", i) {
				t.Fatalf("%s: %q, %v", kind, got, err)
			}
			fmt.Fprintf(c, "2\r\n%d\n\r\n", i+1)
		}
	}
}

// Where a client pauses and no server is there the answer does not wait for the client.
func TestPauseWithoutServer(t *testing.T) {
	site, o := origins(t, loopback(), "route-run = proxy:127.0.0.1:1")
	o.spool.ReadAheadTimeout = 10 * time.Millisecond
	_, addr := start(t, loopback(), site)
	got := talk(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 502 ") {
		t.Errorf("answer %q", got)
	}
}

// The same where a server closes before it has heard of the body, which net/http waits for with methods that rarely have one.
func TestPauseBeforeServerThatCloses(t *testing.T) {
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
	site, o := origins(t, loopback(), "route-run = proxy:"+l.Addr().String())
	o.spool.ReadAheadTimeout = 10 * time.Millisecond
	_, addr := start(t, loopback(), site)
	got := talk(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 502 ") {
		t.Errorf("answer %q", got)
	}
}

package gateway

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// Short bodies reach HTTP servers with their length, which some need, also where the client did not tell it. Nothing of
// longer ones is lost.
func TestLengthOfChunks(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sum := sha256.New()
		io.Copy(sum, r.Body)
		fmt.Fprintf(w, "%d %x", r.ContentLength, sum.Sum(nil))
	}))
	defer server.Close()
	backend := strings.TrimPrefix(server.URL, "http://")
	cfg := loopback()
	cfg.To = []To{{Target: "http:" + backend}}
	site, o := origins(t, cfg, "route = ^/action proxy:"+backend)
	_, addr := start(t, cfg, site)
	a, _, secure := secured(t, cfg, site.ServeHTTP)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: a.client(t), ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()
	all := make([]byte, 3<<20)
	rand.NewChaCha8([32]byte{1}).Read(all)
	for _, url := range []string{"http://" + addr + "/action", "http://" + addr + "/", "https://" + secure + "/"} {
		for _, tt := range []struct {
			size  int
			kind  string
			known bool
		}{
			{0, "", true},
			{3, "", true},
			{inMemory, "", true},
			{inMemory + 1, "", true},
			{mostMeasured - 1, "", true},
			{len(all), "", false},
			{3, "application/grpc+proto", false},
		} {
			body := all[:tt.size]
			req, err := http.NewRequestWithContext(t.Context(), "POST", url, io.MultiReader(bytes.NewReader(body)))
			must(t, err)
			req.Header.Set("Content-Type", tt.kind)
			resp, err := client.Do(req)
			must(t, err)
			got, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			length := map[bool]int{true: tt.size, false: -1}[tt.known]
			if want := fmt.Sprintf("%d %x", length, sha256.Sum256(body)); string(got) != want || err != nil {
				t.Errorf("%s with %d bytes of %q: %s, %v, want %s", url, tt.size, tt.kind, got, err, want)
			}
		}
	}
	if n := len(o.peers.measuring.room); n != 0 {
		t.Errorf("%d places are never given back", n)
	}
}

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
		o.peers.measuring.enough = enough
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
	o.peers.measuring.enough = 10 * time.Millisecond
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
	o.peers.measuring.enough = 10 * time.Millisecond
	_, addr := start(t, loopback(), site)
	got := talk(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
	if !strings.HasPrefix(got, "HTTP/1.1 502 ") {
		t.Errorf("answer %q", got)
	}
}

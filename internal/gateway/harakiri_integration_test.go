//go:build integration

package gateway

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

// Request deadlines do not apply to an upgraded connection.
func TestTunnelsOutliveHarakiri(t *testing.T) {
	const limit = 3 * time.Second
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, buf, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		buf.ReadString('\n')
		io.WriteString(c, "still there\n")
	}))
	defer server.Close()

	cfg := loopbackConfig()
	cfg.Harakiri, cfg.SocketTimeout = limit, limit
	site, _ := newSiteWith(t, cfg, router.Config{Harakiri: 2 * limit}, discardLog, "route-run = http:"+strings.TrimPrefix(server.URL, "http://"))
	_, addr := start(t, cfg, site)
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	in := bufio.NewReader(c)
	if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != 101 {
		t.Fatalf("%v, %v", resp, err)
	}

	time.Sleep(3 * limit) // let every deadline pass
	io.WriteString(c, "\n")
	if got, err := in.ReadString('\n'); got != "still there\n" {
		t.Errorf("after the deadline: %q, %v", got, err)
	}
}

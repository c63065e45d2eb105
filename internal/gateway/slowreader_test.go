package gateway

import (
	"bufio"
	"io"
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// A cached or buffered body is passed to the connection in one write, which can take much longer than the timeout.
func TestLargeWriteReachesSteadyReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const addr, size, bytesPerSecond = "10.0.0.1:80", 1 << 20, 4 << 10
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(size))
			w.Write(make([]byte, size))
		})

		host := memnet.New(t).Host("gateway", "10.0.0.1")
		l, err := host.Listen(addr)
		must(t, err)
		g := New(Config{Listen: []ListenerConfig{{Addr: addr}}}, handler, discardLog)
		server := g.newServer(t.Context(), false)
		defer server.Close()
		go server.Serve(clientListener{Listener: l, config: &g.cfg.Listen[0], timeout: time.Minute, shuttingDown: &g.shuttingDown, received: &g.received[0]})

		conn, err := host.Dial(t.Context(), addr)
		must(t, err)
		defer conn.Close()
		io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		must(t, err)
		defer resp.Body.Close()

		for received := 0; received < size; received += bytesPerSecond {
			time.Sleep(time.Second)
			if _, err := io.CopyN(io.Discard, resp.Body, bytesPerSecond); err != nil {
				t.Fatalf("after %d of %d bytes: %v", received, size, err)
			}
		}
	})
}

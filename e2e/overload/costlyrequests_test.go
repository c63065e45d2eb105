//go:build integration

package overload

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestCostlyRequestGetsResponse(t *testing.T) {
	const token = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFG"
	apiAddr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, "[cohort]\napi = "+apiAddr+"\napi-token = read:"+token+"\n"+
		"route-run = file:filename=%dpage\n", nil)
	harness.WriteFile(t, c.Dir+"/page", "page")
	c.StartAll()
	c.WaitReady()

	get := func(query, fields string) string {
		return "GET /livez?" + query + " HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer " + token + "\r\n" + fields + "\r\n"
	}
	earlier := get("", "") + get("", "Content-Length: 1208\r\n") + strings.Repeat("a\n", 600) + "Trailer:"

	for name, tt := range map[string]struct {
		text         string
		api, gateway int
	}{
		"commas in a field":     {get("", "A: "+strings.Repeat(",", 45000)+"\r\n"), 200, 200},
		"ampersands in a field": {get("", "A: "+strings.Repeat("&", 45000)+"\r\n"), 200, 200},
		"commas in the query":   {get(strings.Repeat(",", 45000), ""), 200, 200},
		"2,000 parameters":      {get(strings.Repeat("a=1&", 2000), ""), 200, 200},
		"45,000 parameters":     {get(strings.Repeat("&", 45000), ""), 414, 200},
		"trailer names":         {get("", "Trailer: "+strings.Repeat(",", 45000)+"\r\n"), 431, 431},
		"folded trailer names":  {get("", "tRAILER: a\r\n"+strings.Repeat(" ,a\r\n", 101)), 431, 431},
		"connection options":    {get("", strings.Repeat("Connection: a,b\r\n", 101)), 431, 431},
		"500 lines":             {get("", strings.Repeat("a:\r\n", 497)), 200, 200},
		"501 lines":             {get("", strings.Repeat("a:\r\n", 498)), 431, 431},
	} {
		for addr, want := range map[string]int{apiAddr: tt.api, c.Nodes[0].HTTP: tt.gateway} {
			got := slices.Concat(httpcheck.RawStatuses(t, addr, tt.text, 1), httpcheck.RawStatuses(t, addr, earlier+tt.text, 3))
			if !slices.Equal(got, []int{want, 200, 200, want}) {
				t.Errorf("%s (API: %t): statuses %v, want %d alone and after two pipelined requests", name, addr == apiAddr, got, want)
			}
		}
	}
}

// Bytes that arrive together with an upgrade request are scanned as a pipelined header.
func TestHeaderLimitsDoNotApplyToTunnelData(t *testing.T) {
	data := strings.Repeat("a\n", 5000)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		conn, buffer, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()

		io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		io.Copy(conn, io.LimitReader(buffer, int64(len(data))))
	}))
	defer app.Close()

	c := harness.NewCluster(t, 1, "[cohort]\nhttp-to = http:"+app.Listener.Addr().String()+"\n", nil)
	c.StartAll()
	c.WaitReady()

	conn, err := net.Dial("tcp", c.Nodes[0].HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: n\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"+data)
	response, err := io.ReadAll(conn)
	if _, echo, _ := strings.Cut(string(response), "\r\n\r\n"); echo != data {
		t.Errorf("the tunnel returned %d bytes (%.60q, %v), want the %d that were sent", len(echo), echo, err, len(data))
	}
}

//go:build integration

package overload

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestFloodedAPIUsesBoundedMemory measures the peak resident memory of a node, and sends a health probe and a lock
// renewal during the flood.
func TestFloodedAPIUsesBoundedMemory(t *testing.T) {
	const token = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFG"
	const post = "POST /v1/cache HTTP/1.1\r\nHost: n\r\n" // has the largest body limit
	const letters = "0123456789abcdefghijklmnopqrstuvwxyz"
	var fields []byte
	for i := range 12900 {
		fields = append(fields, letters[i%36], letters[i/36%36], letters[i/36/36], ':', '\n')
	}

	headers := post + string(fields) + "Content-Length: 100\r\n\r\n"
	body := post + "Content-Length: 2097152\r\n\r\n" + strings.Repeat(" ", 2<<20-1)
	trailers := post + "Transfer-Encoding: chunked\r\nTrailer: " + strings.ReplaceAll(string(fields), ":\n", ",") + "\r\n\r\n"
	pipelined := "GET /livez HTTP/1.1\r\nHost: n\r\n\r\n" + headers

	// Four TLS records of 16,000 bytes, with the start of a ClientHello of 65,535 bytes.
	hello := strings.Repeat("\x16\x03\x01\x3e\x80\x01\x00\xff\xff"+strings.Repeat("a", 15996), 4)
	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	cert, key := harness.WriteKeyPair(t, tlsServer.TLS.Certificates[0])

	// With the default, garbage makes up most of the peak, which then depends on when the collector happens to run.
	t.Setenv("GOGC", "20")

	for _, tt := range []struct {
		name, network, text string
		conns               int
		tls                 bool
	}{
		{name: "api", network: "tcp", text: headers, conns: 600},
		{name: "api announced trailers", network: "tcp", text: trailers, conns: 600},
		{name: "api long field", network: "tcp", text: post + "A: " + strings.Repeat(",", 64000), conns: 600},
		{name: "api pipelined", network: "tcp", text: pipelined, conns: 600},
		{name: "api handshakes", network: "tcp", text: hello, conns: 600, tls: true},
		{name: "app headers", network: "unix", text: headers, conns: 200},
		{name: "app bodies", network: "unix", text: body, conns: 60},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addrs := map[string]string{"tcp": testenv.FreeAddr(t), "unix": t.TempDir() + "/s"}
			listen := addrs["tcp"]
			if tt.tls {
				listen += "," + cert + "," + key
			}

			c := harness.NewCluster(t, 1, "[cohort]\napi = "+listen+"\napi-token = admin:"+token+"\napp-socket = "+addrs["unix"]+"\n", nil)
			c.StartAll()
			c.WaitReady()

			dial := func(network string) net.Conn {
				conn, err := net.Dial(network, addrs[network])
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { conn.Close() })
				return conn
			}

			request := func(network, line, body string) string {
				conn := dial(network)
				defer conn.Close()
				if tt.tls && network == "tcp" {
					conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
				}

				fmt.Fprintf(conn, "%s HTTP/1.0\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n%s", line, token, len(body), body)
				response, _ := io.ReadAll(conn)
				return string(response)
			}
			peakMiB := func() int { return peakResidentMiB(t, c.Nodes[0].Cmd.Process.Pid) }

			// The peak of the startup would hide that of the flood.
			t.Logf("the startup used %d MiB", peakMiB())
			harness.WaitUntil(t, "the node releases the garbage of its startup", func() bool {
				const resetPeak = "5"
				if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", c.Nodes[0].Cmd.Process.Pid), []byte(resetPeak), 0); err != nil {
					t.Fatal(err)
				}
				return peakMiB() < 48
			})

			var epoch uint64
			harness.WaitUntil(t, "the lock is offered", func() bool {
				_, rest, _ := strings.Cut(request("unix", "POST /v1/locks/acquire", `{"name":"a","client":1}`), `"epoch":`)
				fmt.Sscan(rest, &epoch)
				return epoch != 0
			})

			before := peakMiB()
			for i := range tt.conns {
				go io.WriteString(dial(tt.network), tt.text) // ends when either side closes the connection
				if i%50 != 0 {
					continue
				}

				lease := fmt.Sprintf(`{"name":"a","client":1,"epoch":%d,"seq":%d}`, epoch, i+1)
				if response := request("unix", "POST /v1/locks/renew", lease); !strings.Contains(response, `"held"`) {
					t.Fatalf("renewal: %q", response)
				}
				if response := request("tcp", "GET /livez", ""); !strings.HasPrefix(response, "HTTP/1.0 200") {
					t.Fatalf("health probe: %q", response)
				}
			}
			time.Sleep(500 * time.Millisecond) // let the node read the last requests

			added := peakMiB() - before
			t.Logf("the connections added %d MiB", added)
			if added >= 40 {
				t.Error("want less than 40 MiB")
			}
		})
	}
}

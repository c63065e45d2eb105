//go:build integration

package overload

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestUnreadResponseHoldsLittleKernelMemory(t *testing.T) {
	file := t.TempDir() + "/large"
	harness.WriteFile(t, file, strings.Repeat("x", downloadSize))
	plain := testenv.FreeAddr(t)
	g := startLoadTestNode(t, loadTestSetup{options: fmt.Sprintf("http-socket = %s\nstatic-map = /large=%s", plain, file)})

	check := func(t *testing.T) {
		expectSmallSendQueues(t, map[string]net.Conn{
			"sendfile":        requestWithoutReading(t, plain, "", "/large"),
			"proxy":           requestWithoutReading(t, plain, "", "/download"),
			"HTTP/1 with TLS": requestWithoutReading(t, g.addr, overHTTP1, "/large"),
			"HTTP/2":          requestWithoutReading(t, g.addr, overHTTP2, "/download"),
		})
	}
	t.Run("new listeners", check)

	if out, code := g.node.Cluster.Cohort("upgrade", "--data", g.node.Data); code != 0 {
		t.Fatalf("cohort upgrade exited with %d: %s", code, out)
	}
	t.Run("after an upgrade", check)
}

// The first connection is established before the node starts, so it inherits no option that the node sets on the listener.
func TestUnreadResponseOnActivatedSocketHoldsLittleKernelMemory(t *testing.T) {
	activate := testenv.RequireProgram(t, "systemd-socket-activate")
	addr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, "[cohort]\nhttp-socket = fd:web\nhttp-to = "+startLoadTestApp(t).addr+"\n", nil)
	c.Nodes[0].HTTP = "" // the option would replace the listener of the file

	c.Nodes[0].Wrapper = []string{activate, "--setenv", c.EnvTag, "--listen", addr, "--fdname", "web"}
	c.StartAll()

	queued := requestWithoutReading(t, addr, "", "/download")
	c.WaitReady()
	expectSmallSendQueues(t, map[string]net.Conn{"queued": queued, "later": requestWithoutReading(t, addr, "", "/download")})
}

// requestWithoutReading sends a GET request on a new connection. An empty protocol means no TLS.
func requestWithoutReading(t *testing.T, addr, protocol, path string) (conn net.Conn) {
	t.Helper()
	harness.WaitUntil(t, "the listener is bound", func() bool {
		var err error
		conn, err = net.Dial("tcp", addr)
		return err == nil
	})
	t.Cleanup(func() { conn.Close() })
	if protocol != "" {
		conn = tls.Client(conn, floodTLSConfig(protocol))
	}

	var request strings.Builder
	if protocol == overHTTP2 {
		request.WriteString(http2.ClientPreface)
		framer := http2.NewFramer(&request, nil)
		framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: downloadSize})
		framer.WriteWindowUpdate(0, downloadSize)
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: headerBlock("GET", path), EndStream: true, EndHeaders: true})
	} else {
		fmt.Fprintf(&request, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
	}

	if _, err := io.WriteString(conn, request.String()); err != nil {
		t.Fatal(err)
	}
	return conn
}

// expectSmallSendQueues checks the kernel memory that the server holds for each client, and that the responses then resume.
func expectSmallSendQueues(t *testing.T, clients map[string]net.Conn) {
	t.Helper()
	for name, conn := range clients {
		harness.WaitUntil(t, "the response is queued: "+name, func() bool { return serverSendQueueKiB(t, conn) > 16 })
	}
	time.Sleep(500 * time.Millisecond) // lets the queues fill

	for name, conn := range clients {
		held := serverSendQueueKiB(t, conn)
		t.Logf("%s: %d KiB", name, held)
		if held >= 300 {
			t.Errorf("%s: the send queue holds %d KiB, want less than 300", name, held)
		}

		conn.SetReadDeadline(time.Now().Add(harness.WaitTimeout))
		if _, err := io.CopyN(io.Discard, conn, downloadSize); err != nil {
			t.Errorf("%s: read the response: %v", name, err)
		}
	}
}

// queuedSocketMemory matches wmem_queued in the output of ss(8). It includes the overhead of the kernel.
var queuedSocketMemory = regexp.MustCompile(`,w(\d+),`)

func serverSendQueueKiB(t *testing.T, client net.Conn) int {
	t.Helper()
	ss := testenv.RequireProgram(t, "ss")
	out, err := exec.Command(ss, "-Htmn", "src", client.RemoteAddr().String(), "dst", client.LocalAddr().String()).CombinedOutput()
	match := queuedSocketMemory.FindSubmatch(out)
	if err != nil || match == nil {
		t.Fatalf("ss does not list the socket of the server: %v: %s", err, out)
	}

	queued, _ := strconv.Atoi(string(match[1])) // the pattern admits only digits
	return queued >> 10
}

//go:build integration

package overload

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

// stalledStreams returns the start of an HTTP/2 connection with a zero window and n requests. Each request repeats an
// indexed cookie of 4,000 bytes.
func stalledStreams(path string, n uint32, cookies int) []byte {
	out := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(out, nil)
	framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)

	for i := range n {
		block.Reset()
		for _, f := range [][2]string{{":method", "GET"}, {":scheme", "https"}, {":path", path}, {":authority", "a"}} {
			encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
		}
		for range cookies {
			encoder.WriteField(hpack.HeaderField{Name: "cookie", Value: strings.Repeat("c", 4000)})
		}
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, BlockFragment: block.Bytes(), EndStream: true, EndHeaders: true})
	}
	return out.Bytes()
}

// TestUnfinishedRequestsUseBoundedMemory measures the peak resident memory of a node under 200 hostile connections.
func TestUnfinishedRequestsUseBoundedMemory(t *testing.T) {
	t.Setenv("GOGC", "100") // the nodes would inherit that of the test run

	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	cert, key := harness.WriteKeyPair(t, tlsServer.TLS.Certificates[0])
	manyFields := []byte("GET / HTTP/1.1\r\n")
	for i := range int64(8000) {
		manyFields = fmt.Appendf(manyFields, "%x:\n", i)
	}

	for _, tt := range []struct {
		name, protocol string
		conns          int
		text           []byte
	}{
		{"served", "h2", 200, stalledStreams("/large", 100, 15)},
		{"served with small headers", "h2", 200, stalledStreams("/large", 100, 0)},
		{"refused by a rule", "h2", 200, stalledStreams("/refused", 100, 15)},
		{"refused by the gateway", "h2", 200, stalledStreams("/%00", 100, 15)},
		{"refused by net/http", "h2", 200, stalledStreams("/large", 100, 17)},
		{"incomplete HTTP/1 headers", "http/1.1", 600, manyFields},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr := testenv.FreeAddr(t)
			memory := cgroup.New(t, smallNodeMemory)
			c := harness.NewCluster(t, 1, "[cohort]\ndisable-logging = true\nmax-vars = 10000\nhttps = "+addr+","+cert+","+key+`
route = ^/refused return:403
route = ^/ file:filename=%dlarge
`, nil)

			const size = 100_000
			harness.WriteFile(t, c.Dir+"/large", strings.Repeat("x", size))
			c.Nodes[0].HTTP = "" // the option would replace the listener of the file
			c.Nodes[0].Wrapper = memory.Wrapper()
			c.StartAll()

			harness.WaitUntil(t, "the listener responds", func() bool { return strings.Contains(exchangeLine(addr, "GET / HTTP/1.0\r\n\r\n"), "400 Bad Request") })
			peakMiB := func() int { return peakResidentMiB(t, c.Nodes[0].Cmd.Process.Pid) }
			before := peakMiB()
			check := func() int {
				peak := peakMiB()
				added := peak - before
				if added >= 256 || peak >= smallNodePeakMiB {
					t.Fatalf("the connections added %d MiB for a peak of %d MiB, want less than 256 and %d", added, peak, smallNodePeakMiB)
				}
				return added
			}

			for range tt.conns {
				conn, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{tt.protocol}})
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				conn.Write(tt.text) // the node may close the connection
				check()
			}

			time.Sleep(500 * time.Millisecond) // let the node read the last requests
			for _, h2 := range []bool{false, true} {
				client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: h2}}
				defer client.CloseIdleConnections()
				resp, err := client.Get("https://" + addr + "/large")
				if err != nil {
					t.Fatal(err)
				}
				if n, err := io.Copy(io.Discard, resp.Body); n != size {
					t.Errorf("another client got %s and %d bytes over %s: %v", resp.Status, n, resp.Proto, err)
				}
				resp.Body.Close()
			}
			t.Logf("the connections added %d MiB", check())
		})
	}
}

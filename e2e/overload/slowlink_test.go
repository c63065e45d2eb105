//go:build integration

package overload

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// slowLinkNode is a node that sends to its clients at a limited rate.
type slowLinkNode struct {
	*harness.Node
	t       *testing.T
	clients *vnet.Host
	addr    string
	file    string // the content of /file
}

func startSlowLinkNode(t *testing.T, rate string, fileSize int, mercy string) *slowLinkNode {
	t.Helper()
	n := &slowLinkNode{t: t, clients: vnet.NewHost(t), addr: "10.79.0.1:443", file: strings.Repeat("x", fileSize)}
	n.clients.IP("link add name br0 type bridge\nlink set br0 up\naddr add 10.79.0.100/24 dev br0")

	path := t.TempDir() + "/file"
	harness.WriteFile(t, path, n.file)
	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	cert, key := harness.WriteKeyPair(t, tlsServer.TLS.Certificates[0])

	const config = "[cohort]\nhttps = %s,%s,%s\nstatic-map = /file=%s\nreload-mercy = %s\n"
	c := harness.NewCluster(t, 1, fmt.Sprintf(config, n.addr, cert, key, path, mercy), nil)
	n.Node = c.Nodes[0]
	n.HTTP = "" // the option would replace the listener of the file
	limitRate(t, attach(n.clients, n.Node, 0), "eth0", rate, "8k")

	c.StartAll()
	c.WaitReady()
	harness.WaitUntil(t, "the node is ready", func() bool { return strings.Contains(n.Log.String(), "node ready") })
	return n
}

// connect opens an HTTP/2 connection.
func (n *slowLinkNode) connect() loadTestConn {
	n.t.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP2(true)
	transport.HTTP2 = &http.HTTP2Config{MaxReadFrameSize: 16 << 10} // as in browsers
	transport.DialContext = func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = n.clients.Inside(func() (err error) {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}

	conn, err := transport.NewClientConn(n.t.Context(), "https", n.addr)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { conn.Close() })
	return loadTestConn{conn}
}

// startDownloads requests the file on new connections, and returns once the node has begun every response. The channel
// receives the result of each download.
func (n *slowLinkNode) startDownloads(count int) <-chan error {
	n.t.Helper()
	var conns []loadTestConn
	for range count {
		conns = append(conns, n.connect())
	}

	started := make(chan struct{}, count)
	results := make(chan error, count)
	for _, conn := range conns {
		go func() {
			body, err := conn.send("/file", nil, 0)
			started <- struct{}{}
			if err == nil {
				defer body.Close()
				_, err = io.CopyN(io.Discard, body, int64(len(n.file)))
			}
			results <- err
		}()
	}

	for range count {
		<-started
	}
	return results
}

// interrupt stops or upgrades the node. It returns the output of the upgrade, or the log of the stopped node.
func (n *slowLinkNode) interrupt(how string) string {
	n.t.Helper()
	if how == "stop" {
		n.Signal(syscall.SIGTERM)
		<-n.Done
		return n.Log.String()
	}

	out, code := n.Cluster.Cohort("upgrade", "--data", n.Data)
	if code != 0 {
		n.t.Errorf("cohort upgrade exited with %d: %s", code, out)
	}
	return out
}

// forStopAndUpgrade runs test in parallel for each argument of [slowLinkNode.interrupt].
func forStopAndUpgrade(t *testing.T, test func(t *testing.T, how string)) {
	t.Parallel()
	for _, how := range []string{"stop", "upgrade"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			test(t, how)
		})
	}
}

func TestHTTP2DownloadsOverSlowLinkOutlastShutdown(t *testing.T) {
	forStopAndUpgrade(t, func(t *testing.T, how string) {
		const downloads = 10
		n := startSlowLinkNode(t, "1mbit", 400_000, "120")
		results := n.startDownloads(downloads)

		out := n.interrupt(how)
		for range downloads {
			if err := <-results; err != nil {
				t.Errorf("a download is truncated: %v", err)
			}
		}
		if strings.Contains(out, "abort") {
			t.Errorf("the node reports aborted requests:\n%s", out)
		}
	})
}

// The socket takes the whole file at once, so the handler returns before the shutdown.
func TestUndeliveredHTTP2ResponseIsReportedAsAborted(t *testing.T) {
	forStopAndUpgrade(t, func(t *testing.T, how string) {
		n := startSlowLinkNode(t, "16kbit", 30_000, "2")
		n.startDownloads(1)
		harness.WaitUntil(t, "the request is logged", func() bool { return strings.Contains(n.Log.String(), "path=/file") })

		if out := n.interrupt(how); !regexp.MustCompile(`requests +1 aborted|aborting in-flight requests.* requests=1 `).MatchString(out) {
			t.Errorf("want one aborted request:\n%s", out)
		}
	})
}

func TestHTTP2ClientThatVanishesDuringResponseDelaysShutdownOnlyBriefly(t *testing.T) {
	forStopAndUpgrade(t, func(t *testing.T, how string) {
		n := startSlowLinkNode(t, "16kbit", 30_000, "60")
		n.startDownloads(1)
		harness.WaitUntil(t, "the request is logged", func() bool { return strings.Contains(n.Log.String(), "path=/file") })
		n.clients.IP("addr flush dev br0")

		start := time.Now()
		out := n.interrupt(how)
		if elapsed := time.Since(start); elapsed > 20*time.Second {
			t.Errorf("the %s took %v:\n%s", how, elapsed, out)
		}
	})
}

// The clients have vanished, so they acknowledge nothing that the shutdown sends.
func TestIdleHTTP2ConnectionsDoNotDelayShutdown(t *testing.T) {
	forStopAndUpgrade(t, func(t *testing.T, how string) {
		n := startSlowLinkNode(t, "100mbit", 1000, "60")
		for range 50 {
			if err := n.connect().get("/file", n.file); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(500 * time.Millisecond) // longer than a delayed acknowledgment
		n.clients.IP("addr flush dev br0")

		start := time.Now()
		out := n.interrupt(how)
		elapsed := time.Since(start)
		t.Logf("the %s took %v", how, elapsed)
		if elapsed > 10*time.Second || strings.Contains(out, "abort") {
			t.Errorf("the node waited for idle connections:\n%s", out)
		}
	})
}

//go:build integration

package overload

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// The ALPN names of the protocols.
const (
	overHTTP1 = "http/1.1"
	overHTTP2 = "h2"
)

// clientDialer returns a dialer with a source address that is unique to the client.
func clientDialer(client int) *net.Dialer {
	source := net.IPv4(127, 1, byte(client/250), byte(client%250+1))
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: source}, Timeout: time.Minute}
}

// narrowDialer is like clientDialer, but applies narrowSocket.
func narrowDialer(client int) *net.Dialer {
	dialer := clientDialer(client)
	dialer.Control = narrowSocket
	return dialer
}

// narrowSocket sets a small receive buffer and the segment size of Ethernet, which keeps the peer's send buffer small.
// With the defaults of the loopback interface, the peer could write megabytes without blocking.
func narrowSocket(_, _ string, conn syscall.RawConn) error {
	var bufferErr, segmentErr error
	err := conn.Control(func(fd uintptr) {
		bufferErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 32<<10)
		segmentErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, 1460)
	})
	return errors.Join(err, bufferErr, segmentErr)
}

// loadTestConn is one HTTPS connection. It never reconnects or retries, because that would hide a failure.
type loadTestConn struct{ *http.ClientConn }

// dialLoadTestConn opens a connection and completes one request on it, as a browser does when it loads a page. The
// connection is closed after timeout, so that a deadlock fails its requests.
func dialLoadTestConn(t *testing.T, dialer *net.Dialer, addr, protocol string, timeout time.Duration) (loadTestConn, error) {
	transport := &http.Transport{
		DialContext:         dialer.DialContext,
		TLSClientConfig:     &tls.Config{InsecureSkipVerify: true},
		TLSHandshakeTimeout: timeout,
		Protocols:           new(http.Protocols),
		HTTP2:               &http.HTTP2Config{MaxReadFrameSize: 16 << 10}, // as in browsers
	}

	transport.Protocols.SetHTTP1(protocol == overHTTP1)
	transport.Protocols.SetHTTP2(protocol == overHTTP2)
	conn, err := transport.NewClientConn(t.Context(), "https", addr)
	if err != nil {
		return loadTestConn{}, err
	}

	timer := time.AfterFunc(timeout, func() { conn.Close() })
	t.Cleanup(func() {
		timer.Stop()
		conn.Close()
	})

	c := loadTestConn{conn}
	return c, c.get("/", "0")
}

// newBrowserRequest returns a request with the headers of a browser. A body makes it a POST. A length of -1 is unknown.
func newBrowserRequest(path string, body io.Reader, length int64) (*http.Request, error) {
	req, err := http.NewRequest(http.MethodGet, "https://example.com"+path, body)
	if err != nil {
		return nil, err
	}
	if body != nil {
		req.Method = http.MethodPost
		req.ContentLength = length
	}

	req.Header.Set("User-Agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36")
	req.Header.Set("Accept", "*/*")
	req.Header.Set("Accept-Language", "en-US,en;q=0.9")
	req.Header.Set("Referer", "https://example.com/gallery")
	req.Header.Set("Cookie", "session="+strings.Repeat("s", 200))
	if strings.HasPrefix(path, "/grpc/") {
		req.Header.Set("Content-Type", "application/grpc")
		req.Header.Set("Te", "trailers")
	}
	return req, nil
}

// send sends the request of newBrowserRequest, and returns the response body if the status is 200.
func (c loadTestConn) send(path string, body io.Reader, length int64) (io.ReadCloser, error) {
	req, err := newBrowserRequest(path, body, length)
	if err != nil {
		return nil, err
	}

	resp, err := c.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return nil, fmt.Errorf("%s %s: %s", req.Method, path, resp.Status)
	}
	return resp.Body, nil
}

func (c loadTestConn) get(path, want string) error {
	response, err := c.send(path, nil, 0)
	if err != nil {
		return err
	}
	return compareBody(response, want)
}

// post checks that the application receives size bytes. A gRPC call does not announce its length.
func (c loadTestConn) post(path string, body io.Reader, size int64) error {
	length := size
	if strings.HasPrefix(path, "/grpc/") {
		length = -1
	}

	response, err := c.send(path, body, length)
	if err != nil {
		return err
	}
	return compareBody(response, fmt.Sprint(size))
}

// compareBody reads and closes body, and returns an error if it differs from want.
func compareBody(body io.ReadCloser, want string) error {
	defer body.Close()
	got, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	if string(got) != want {
		return fmt.Errorf("the body is %.30q (%d bytes), want %.30q (%d bytes)", got, len(got), want, len(want))
	}
	return nil
}

// probe sends the request of an unrelated client.
func (g *loadTestGateway) probe() error {
	conn, err := dialLoadTestConn(g.t, &net.Dialer{}, g.addr, overHTTP1, 15*time.Second)
	if err != nil {
		return err
	}
	conn.Close()
	return nil
}

func (g *loadTestGateway) expectAnotherClientServed() {
	g.t.Helper()
	if err := g.probe(); err != nil {
		g.t.Errorf("another client was not served: %v", err)
	}
}

// connect opens n connections.
func (g *loadTestGateway) connect(n int, protocol string, dialer func(client int) *net.Dialer) []loadTestConn {
	g.t.Helper()
	conns := make([]loadTestConn, n)
	g.rampUp("connections", n, func(i int) (err error) {
		conns[i], err = dialLoadTestConn(g.t, dialer(i), g.addr, protocol, harness.WaitTimeout)
		return err
	})
	return conns
}

// atOnce calls f concurrently with the numbers below n. It fails the test and returns false if a call fails.
func (g *loadTestGateway) atOnce(what string, n int, f func(i int) error) bool {
	g.t.Helper()
	errs := make([]error, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { errs[i] = f(i) })
	}
	calls.Wait()

	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		g.t.Errorf("%d of %d %s failed, for example: %v", len(errs), n, what, errs[0])
	}
	return len(errs) == 0
}

// rampUp is like atOnce, but runs only a few calls at a time, and stops the test if one has failed.
func (g *loadTestGateway) rampUp(what string, n int, f func(i int) error) {
	g.t.Helper()
	slots := make(chan struct{}, 32)
	ok := g.atOnce(what, n, func(i int) error {
		slots <- struct{}{}
		defer func() { <-slots }()
		return f(i)
	})
	if !ok {
		g.t.FailNow()
	}
}

type readFunc func([]byte) (int, error)

func (f readFunc) Read(p []byte) (int, error) { return f(p) }

// zeroBytes returns a reader of n zero bytes.
func zeroBytes(n int64) io.Reader {
	return io.LimitReader(readFunc(func(p []byte) (int, error) {
		clear(p)
		return len(p), nil
	}), n)
}

// pausedBody returns size zero bytes, and calls pause after half of them.
func pausedBody(size int64, pause func()) io.Reader {
	gap := readFunc(func([]byte) (int, error) {
		pause()
		return 0, io.EOF
	})
	return io.MultiReader(zeroBytes(size/2), gap, zeroBytes(size-size/2))
}

// slowUntil limits r to 100 kB/s until fast is closed.
func slowUntil(fast <-chan struct{}, r io.Reader) io.Reader {
	return readFunc(func(p []byte) (int, error) {
		select {
		case <-fast:
			return r.Read(p)
		default:
		}

		n, err := r.Read(p[:min(len(p), 10_000)])
		time.Sleep(time.Duration(n) * time.Second / 100_000)
		return n, err
	})
}

// uploadProgress counts the bytes that clients have read from their request bodies.
type uploadProgress struct{ sent atomic.Int64 }

func (u *uploadProgress) track(r io.Reader) io.Reader {
	return readFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		u.sent.Add(int64(n))
		return n, err
	})
}

// awaitStall returns when the uploads have not advanced for the duration quiet.
func (u *uploadProgress) awaitStall(quiet time.Duration) {
	for {
		before := u.sent.Load()
		time.Sleep(quiet)
		if u.sent.Load() == before {
			return
		}
	}
}

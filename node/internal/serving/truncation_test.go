package serving

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
)

// largeBody exceeds the socket buffers, so a reset after the last write would discard its end.
const largeBody = 8 << 20

// startUnreliableUpstream returns the URL of an upstream that sends no length, except for /length. It completes /whole, never
// completes /hang, and aborts other responses when abort receives a value.
func startUnreliableUpstream(t *testing.T, abort <-chan struct{}) string {
	t.Helper()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/length" {
			w.Header().Set("Content-Length", fmt.Sprint(2*largeBody))
		}
		w.Write(make([]byte, largeBody))
		w.(http.Flusher).Flush()
		if r.URL.Path == "/whole" {
			return
		}

		select {
		case <-abort:
		case <-r.Context().Done():
		}
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(upstream.Close)
	return upstream.URL
}

// closingListeners has the listeners on which a response without a length ends with the connection.
var closingListeners = map[string]string{
	"HTTP":      "http-socket = ADDR",
	"TLS":       "https = ADDR,localhost.crt,localhost.key",
	"PROXY":     "http-socket = ADDR\nenable-proxy-protocol = true",
	"PROXY TLS": "https = ADDR,localhost.crt,localhost.key\nenable-proxy-protocol = true",
	"uwsgi":     "socket = ADDR",
}

// startDownload requests path from one of closingListeners, and returns the body of the response.
func startDownload(t *testing.T, listener, addr, path string) io.Reader {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(30 * time.Second))

	if strings.Contains(listener, "PROXY") {
		io.WriteString(c, "PROXY TCP4 192.0.2.7 10.0.0.1 77 80\r\n")
	}
	if strings.Contains(listener, "TLS") {
		c = tls.Client(c, &tls.Config{InsecureSkipVerify: true})
	}

	request := []byte("GET " + path + " HTTP/1.0\r\nHost: localhost\r\n\r\n")
	if listener == "uwsgi" {
		request, _ = uwsgi.AppendPacket(nil, 0, 0, maps.All(map[string]string{"REQUEST_URI": path})) // fails only for a large packet
	}
	c.Write(request)

	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("GET %s: %v, %v", path, resp, err)
	}
	return resp.Body
}

func TestTruncatedResponseWithoutLengthResetsConnection(t *testing.T) {
	for listener, lines := range closingListeners {
		t.Run(listener, func(t *testing.T) {
			enterSiteDir(t, nil)
			testenv.WriteSelfSigned(t, "localhost")
			abort := make(chan struct{}, 1)
			addr := testenv.FreeAddr(t)
			stop := newTestStack(t, strings.ReplaceAll(lines, "ADDR", addr)+"\nreload-mercy = 1\n"+
				"final-route-qs = fail http:"+testenv.FreeAddr(t)+"\n"+
				"http-to = "+startUnreliableUpstream(t, abort)+"\n", Deps{}).listen()

			for _, path := range []string{"/whole", "/whole?fail"} {
				n, err := io.Copy(io.Discard, startDownload(t, listener, addr, path))
				if n != largeBody || err != nil {
					t.Errorf("%s: received %d bytes, %v; want the whole body", path, n, err)
				}
			}

			for path, want := range map[string]error{"/half": syscall.ECONNRESET, "/length": io.ErrUnexpectedEOF} {
				body := startDownload(t, listener, addr, path)
				abort <- struct{}{}
				if _, err := io.Copy(io.Discard, body); !errors.Is(err, want) {
					t.Errorf("%s: the body ends with %v, want %v", path, err, want)
				}
			}

			body := startDownload(t, listener, addr, "/hang")
			stop()
			if _, err := io.Copy(io.Discard, body); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("at a shutdown, the body ends with %v, want a reset", err)
			}
		})
	}
}

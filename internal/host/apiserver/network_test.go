package apiserver

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// pipeListener is a listener for in-memory connections, which work in virtual time.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *pipeListener) dial() net.Conn {
	client, server := net.Pipe()
	l.conns <- server
	return client
}

// startNetwork runs ServeNetwork until stop is called or the test ends.
func startNetwork(t *testing.T, n *fakeNode) (l *pipeListener, stop func()) {
	l = &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	ctx, stop := context.WithCancel(t.Context())
	access, done := testAccess(t), make(chan error, 1)
	go func() { done <- ServeNetwork(ctx, l, n.routes(), access, MaxConns, nil, slog.New(slog.DiscardHandler)) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Errorf("ServeNetwork = %v", err)
		}
		time.Sleep(time.Second) // net/http sleeps after it has closed a connection with unread input
	})
	return l, stop
}

const (
	statusRequest = "GET /v1/status HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer read-secret\r\n\r\n"
	cacheHeader   = "POST /v1/cache HTTP/1.1\r\nHost: n\r\nAuthorization: Bearer use-secret\r\nContent-Length: %d\r\n\r\n"
)

// exchange sends raw text and reads one response. Its status is 0 if the connection was closed first.
func exchange(c net.Conn, text string) *http.Response {
	go io.WriteString(c, text)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return &http.Response{}
	}
	io.Copy(io.Discard, resp.Body)
	return resp
}

func TestNetworkClosesStalledConnections(t *testing.T) {
	for name, text := range map[string]string{
		"silent":          "",
		"partial header":  "GET /v1/status HTTP/1.1\r\n",
		"partial body":    fmt.Sprintf(cacheHeader, 100) + "{",
		"unread response": statusRequest,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, _ := startNetwork(t, &fakeNode{})
				c := l.dial()
				io.WriteString(c, text)
				time.Sleep(readTimeout + time.Second)
				c.SetReadDeadline(time.Now().Add(time.Second))
				if n, err := c.Read(make([]byte, 1)); err != io.EOF { // a pipe returns io.EOF unwrapped
					t.Errorf("Read = %d, %v, want a closed connection", n, err)
				}
			})
		})
	}
}

func TestNetworkRejectsOversizedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := startNetwork(t, &fakeNode{})
		body := `{"verb":"inc","key":"` + strings.Repeat("k", host.BulkBody) + `"}`
		for want, text := range map[int]string{
			http.StatusBadRequest:                  fmt.Sprintf(cacheHeader, len(body)) + body,
			http.StatusRequestHeaderFieldsTooLarge: "GET /v1/status HTTP/1.1\r\nX: " + strings.Repeat("x", 2*maxHeaderBytes) + "\r\n\r\n",
		} {
			if got := exchange(l.dial(), text).StatusCode; got != want {
				t.Errorf("status = %d, want %d", got, want)
			}
		}
	})
}

func TestConnectionFloodEvictsOnlyWaitingConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		l, _ := startNetwork(t, &fakeNode{cache: func(context.Context, api.CacheRequest) (api.CacheResponse, error) {
			<-release
			return api.CacheResponse{}, nil
		}})

		busy, body := l.dial(), `{"verb":"inc"}`
		fmt.Fprintf(busy, cacheHeader+body, len(body))
		synctest.Wait()
		const excess = 10
		var flood []net.Conn
		for range MaxConns - 1 + excess {
			flood = append(flood, l.dial())
		}

		synctest.Wait()
		for i, c := range flood {
			if closed := c.SetDeadline(time.Time{}) != nil; closed != (i < excess) {
				t.Fatalf("connection %d closed: %v, want only the oldest %d closed", i, closed, excess)
			}
		}

		if got := exchange(l.dial(), statusRequest).StatusCode; got != http.StatusOK {
			t.Errorf("a new client got the status %d, want 200", got)
		}
		close(release)
		if got := exchange(busy, "").StatusCode; got != http.StatusOK {
			t.Errorf("the request in flight got the status %d, want 200", got)
		}
	})
}

// During a reload, clients that are already connected get a response that tells them to reconnect.
func TestNetworkServesConnectedClientsAtShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, stop := startNetwork(t, &fakeNode{})
		fresh, reused := l.dial(), l.dial()
		if resp := exchange(reused, statusRequest); resp.StatusCode != http.StatusOK || resp.Close {
			t.Fatalf("before the shutdown: status %d, close %v", resp.StatusCode, resp.Close)
		}

		stop()
		time.Sleep(shutdownTimeout / 8)
		for name, c := range map[string]net.Conn{"fresh": fresh, "reused": reused} {
			if resp := exchange(c, statusRequest); resp.StatusCode != http.StatusOK || !resp.Close {
				t.Errorf("%s connection: status %d, close %v; want 200 and close", name, resp.StatusCode, resp.Close)
			}
		}
	})
}

// net/http reads the rest of a declared body before it sends a large response, so the handler of a redirect blocks.
func TestRequestsWithoutTokenDoNotLockOutClients(t *testing.T) {
	const missingBody = " HTTP/1.1\r\nHost: n\r\nContent-Length: 10\r\n\r\n"
	long := strings.Repeat("a", 3000)
	for name, text := range map[string]string{
		"unread dashboard file": "GET / HTTP/1.1\r\nHost: n\r\n\r\n",
		"redirect":              "GET //" + long + missingBody,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, _ := startNetwork(t, &fakeNode{})
				for range MaxConns {
					io.WriteString(l.dial(), text)
				}
				synctest.Wait()
				if got := exchange(l.dial(), statusRequest).StatusCode; got != http.StatusOK {
					t.Errorf("a client with a token got the status %d, want 200", got)
				}
			})
		})
	}
}

func TestMemoryBudgetClosesFloodButNotAuthorizedRequest(t *testing.T) {
	fields := strings.Repeat("a:\r\n", 400)
	synctest.Test(t, func(t *testing.T) {
		l, _ := startNetwork(t, &fakeNode{})
		body := `{"verb":"inc","key":"` + strings.Repeat("k", 1<<20) + `"`
		authorized := l.dial()
		io.WriteString(authorized, fmt.Sprintf(cacheHeader, len(body)+1)+body)

		var flood []net.Conn
		for range 150 {
			time.Sleep(time.Millisecond)
			c := l.dial()
			io.WriteString(c, "GET / HTTP/1.1\r\nHost: n\r\n"+fields)
			flood = append(flood, c)
		}

		if status := exchange(flood[0], "\r\n").StatusCode; status != 0 {
			t.Errorf("the oldest connection of the flood got %d, want it closed", status)
		}
		if status := exchange(authorized, "}").StatusCode; status != http.StatusOK {
			t.Errorf("the authorized request got %d", status)
		}
	})
}

func TestNetworkRejectsUncleanPathsWithShortResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := startNetwork(t, &fakeNode{})
		quotes := strings.Repeat(`"`, 60000)
		for target, want := range map[string]int{
			"//" + quotes:            400,
			"/v1/./status?" + quotes: 400,
			"http://n?" + quotes:     400,
			"//":                     400,
			"/assets/../v1/status":   400,
			"/v1/status//":           400,
			"/" + quotes:             401,
			"/v1/status/":            401,
			"/v1/status?a=//":        401,
			"/v1/limits/a%2F%2Fb/x":  401,
		} {
			resp := exchange(l.dial(), "GET "+target+" HTTP/1.1\r\nHost: n\r\n\r\n")
			if resp.StatusCode != want || resp.ContentLength < 0 || resp.ContentLength > 1000 {
				t.Errorf("%.30s: status %d with length %d, want a short %d", target, resp.StatusCode, resp.ContentLength, want)
			}
		}
	})
}

package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

func alwaysReuseConfig() Config {
	cfg := loopbackConfig()
	cfg.AlwaysReuse = true
	return cfg
}

// sendBody sends a request with a body, and with headers given as name, value pairs.
func sendBody(site http.Handler, method, path, body string, headers ...string) *httptest.ResponseRecorder {
	req := httptest.NewRequest(method, path, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}

	w := httptest.NewRecorder()
	site.ServeHTTP(w, req)
	return w
}

// reusesConnection reports whether two requests in a row ever share a connection. It repeats them, because a pause of the test
// can exceed the idle timeout.
func reusesConnection(connOf func() string) bool {
	for range 5 {
		if first, second := connOf(), connOf(); first == second {
			return true
		}
	}
	return false
}

func TestHTTPReuseSelectsTheRequestsThatReuseConnections(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		upstream := scriptedUpstream(t, scheme, nil)
		safe, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+upstream)
		always, _ := newSite(t, alwaysReuseConfig(), "route-run = proxy:"+upstream)
		for _, tc := range []struct {
			method  string
			size    int
			headers []string
			reuses  bool
		}{
			{"POST", 1000, nil, true},
			{"POST", 0, nil, true},
			{"DELETE", 0, nil, true},
			{"PUT", spool.MaxInMemory, nil, true},
			{"PUT", spool.MaxInMemory + 1, nil, false},
			{"POST", 1000, []string{"Authorization", "NTLM abc"}, false},
		} {
			for site, want := range map[http.Handler]bool{safe: false, always: tc.reuses} {
				connOf := func() string {
					return sendBody(site, tc.method, "/", strings.Repeat("x", tc.size), tc.headers...).Body.String()
				}
				if got := reusesConnection(connOf); got != want {
					t.Errorf("%s: %+v: reuse is %t, want %t", scheme, tc, got, want)
				}
			}
		}

		if post, get := sendBody(always, "POST", "/", "x"), gatewaytest.Do(always, "GET", "/"); post.Body.String() == get.Body.String() {
			t.Errorf("%s: a POST and a GET share a pool", scheme)
		}
	}
}

func TestConnectionOfPostIsClosedAfterErrorOrIdleTime(t *testing.T) {
	for name, response := range map[string]string{
		"redirect":             "HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n",
		"error with a body":    "HTTP/1.1 404 Not Found\r\nContent-Length: 20000\r\n\r\n" + strings.Repeat("x", 20000),
		"204 without a length": "HTTP/1.1 204 No Content\r\n\r\n",
		"second response":      "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n" + unsolicitedResponse,
		"idle":                 "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			closed := make(chan struct{})
			upstream := scriptedUpstream(t, "http", func(c net.Conn) {
				io.WriteString(c, response)
				c.SetReadDeadline(time.Now().Add(20 * time.Second)) // below the idle timeout of the other pool
				if n, err := c.Read(make([]byte, 1)); n > 0 || spool.IsTimeout(err) {
					t.Errorf("the connection was reused or left open: %d, %v", n, err)
				}
				close(closed)
			})
			site, _ := newSite(t, alwaysReuseConfig(), "route-run = proxy:"+upstream)

			got := sendBody(site, "POST", "/script", "x")
			if !strings.Contains(response, fmt.Sprint(" ", got.Code, " ")) || (got.Code == 404 && got.Body.Len() != 20000) {
				t.Errorf("status %d with %d bytes", got.Code, got.Body.Len())
			}

			if name == "idle" {
				<-closed
			}
			if next := sendBody(site, "POST", "/", "x").Body.String(); next != "2" {
				t.Errorf("next response is %q, want connection 2", next)
			}
			<-closed
		})
	}
}

// A request can get a connection in the moment in which it is closed after the previous response. It then has to change
// to another one.
func TestPostsBesideErrorsAreAllDeliveredOnce(t *testing.T) {
	var deliveries sync.Map
	upstream := schemeUpstream(t, "http", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if _, repeated := deliveries.LoadOrStore(string(body), true); repeated {
			t.Errorf("request %s was delivered twice", body)
		}
		if r.URL.Path == "/missing" {
			w.WriteHeader(http.StatusNotFound)
		}
		w.Write(body)
	})
	site, _ := newSite(t, alwaysReuseConfig(), "route-run = proxy:"+upstream)

	var clients sync.WaitGroup
	for client := range 16 {
		clients.Go(func() {
			for i := range 40 {
				for path, status := range map[string]int{"/": http.StatusOK, "/missing": http.StatusNotFound} {
					body := fmt.Sprint(client, path, i)
					if got := sendBody(site, "POST", path, body); got.Code != status || got.Body.String() != body {
						t.Errorf("request %s got %d %q", body, got.Code, got.Body)
					}
				}
			}
		})
	}
	clients.Wait()
}

func TestStaleConnectionRepeatsOnlyIdempotentRequests(t *testing.T) {
	for method, want := range map[string]int32{"POST": 1, "PATCH": 1, "PUT": 2, "DELETE": 2} {
		for _, body := range []string{"", "body"} {
			var used sync.Map
			var onReused, total atomic.Int32
			handler := func(_ http.ResponseWriter, r *http.Request) {
				_, reused := used.LoadOrStore(r.RemoteAddr, true)
				if r.URL.Path == "/fill" {
					return
				}
				total.Add(1)
				if reused && onReused.Add(1) == 1 {
					panic(http.ErrAbortHandler)
				}
			}

			cfg := alwaysReuseConfig()
			cfg.HTTPTo = []proxy.UpstreamConfig{{Target: schemeUpstream(t, "http", handler)}, {Target: schemeUpstream(t, "http", handler)}}
			site, h := newSite(t, cfg)

			var status int
			for onReused.Load() == 0 { // a pause of the test can exceed the idle timeout
				total.Store(0)
				sendBody(site, "POST", "/fill", "x")
				sendBody(site, "POST", "/fill", "x")
				status = sendBody(site, method, "/", body, "Idempotency-Key", "1").Code
			}

			if total.Load() != want || (status == http.StatusOK) != (want == 2) {
				t.Errorf("%s with body %q: status %d after %d deliveries, want %d", method, body, status, total.Load(), want)
			}
			for _, u := range h.proxy.Upstreams() {
				if !u.Up {
					t.Errorf("%s: upstream %s is marked as down", method, u.Address)
				}
			}
		}
	}
}

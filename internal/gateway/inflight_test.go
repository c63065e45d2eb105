//go:build integration

package gateway

import (
	"io"
	"net/http"
	"testing"
	"time"
)

// With HTTP/2, the marked stream shares its connection with the later request.
func TestHandoffWaitsOnlyForUnmarkedRequests(t *testing.T) {
	for _, protocol := range []string{"http/1.1", "h2"} {
		t.Run(protocol, func(t *testing.T) {
			ca := newTestCA(t)
			ca.sign(t, "server", "/CN=localhost")
			finish := make(chan struct{})
			handler := func(w http.ResponseWriter, r *http.Request) {
				w.WriteHeader(http.StatusOK)
				http.NewResponseController(w).Flush()
				switch r.URL.Path {
				case "/endless":
					<-r.Context().Done()
				case "/later":
					<-finish
					io.WriteString(w, "complete")
				}
			}

			g := New(Config{Listen: []ListenerConfig{ca.listen("server", "", "")}, StopGrace: time.Hour}, http.HandlerFunc(handler), discardLog)
			stop, done := runUntil(t, g)

			client := http.Client{Transport: &http.Transport{TLSClientConfig: ca.client(t, protocol), ForceAttemptHTTP2: protocol == "h2"}}
			open := func(path string) io.Reader {
				resp, err := client.Get("https://" + g.Addrs()[0].String() + path)
				must(t, err)
				t.Cleanup(func() { resp.Body.Close() })
				return resp.Body
			}

			open("/endless")
			g.inFlight.mark() // a canceled upgrade
			open("/endless")
			g.inFlight.mark()
			later := open("/later")

			g.KeepSockets()
			stop()
			time.Sleep(2 * (keepAliveGrace + goAwayTimeout))
			close(finish)
			if body, err := io.ReadAll(later); err != nil || string(body) != "complete" {
				t.Errorf("the later request returned %q, %v", body, err)
			}

			select {
			case err := <-done:
				must(t, err)
			case <-time.After(30 * time.Second):
				t.Fatal("the shutdown waits for the marked requests")
			}

			g.closeUnusedSockets()
			if got := g.AbortedRequests(); got != 2 {
				t.Errorf("AbortedRequests = %d, want 2", got)
			}
		})
	}
}

func TestShutdownSendsGoAwayOnBusyHTTP2Connection(t *testing.T) {
	ca, g, addr := startTLS(t, Config{}, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Client", r.RemoteAddr)
		w.WriteHeader(http.StatusOK)
		http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	g.shuttingDown.Store(true)

	client := http.Client{Transport: &http.Transport{TLSClientConfig: ca.client(t, "h2"), ForceAttemptHTTP2: true}}
	connections := map[string]bool{}
	for range maxConcurrentStreams / 2 {
		resp, err := client.Get("https://" + addr)
		must(t, err)
		defer resp.Body.Close()

		connections[resp.Header.Get("Client")] = true
		if len(connections) > 1 {
			return
		}
	}
	t.Error("the connection still accepts requests")
}

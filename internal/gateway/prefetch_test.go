package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestIncompleteUploadDoesNotReachUpstream(t *testing.T) {
	upstream := rawUpstream(t, func(net.Conn) { t.Error("the upstream was contacted") })
	for _, action := range []string{"http:%s", "proxy:%s", "proxy:h2c://%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s"} {
		s := startAccounted(t, loopbackConfig(), true, "route-run = "+fmt.Sprintf(action, upstream))

		c := dialAndSend(t, s.plain, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 200000\r\n\r\n"+strings.Repeat("x", 100_000))
		c.(*net.TCPConn).CloseWrite()

		if got := receive(t, s.outcomes, "the request has ended"); got != 0 {
			t.Errorf("%s: outcome %d, want none", action, got)
		}
		io.Copy(io.Discard, c)
		if used, _ := s.spool.Usage(); used != 0 {
			t.Errorf("%s: %d bytes remain in the spool", action, used)
		}
		wantBlameless(t, s.Handlers)
	}
}

func TestUnreadHTTP2BodiesDoNotStopAnotherStream(t *testing.T) {
	const streams = maxConcurrentStreams
	_, files := trustedCert(t)
	arrived := make(chan struct{}, streams)
	_, addr := start(t, Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", TLS: &files}}}, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		if r.URL.Path == "/unread" {
			<-r.Context().Done()
		}
		io.Copy(io.Discard, r.Body)
	}))

	client := &http.Client{Transport: &http.Transport{ForceAttemptHTTP2: true}, Timeout: time.Minute}
	t.Cleanup(client.CloseIdleConnections)
	body := strings.Repeat("x", 2*minHTTP2StreamWindow)

	for range streams - 1 {
		r, _ := http.NewRequestWithContext(t.Context(), "POST", "https://"+addr+"/unread", strings.NewReader(body))
		go client.Do(r)
		receive(t, arrived, "the handler has the request")
	}

	done := make(chan error, 1)
	go func() {
		_, err := client.Post("https://"+addr, "text/plain", strings.NewReader(body))
		done <- err
	}()
	must(t, receive(t, done, "the last upload has ended"))
}

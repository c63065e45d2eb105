//go:build integration

package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A proxied request whose body does not arrive in time gets 408.
func TestSlowRequestBodyGets408(t *testing.T) {
	cfg := loopbackConfig()
	cfg.SocketTimeout = 500 * time.Millisecond
	for _, action := range []string{"http:%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s"} {
		site, _ := newSite(t, cfg, "route-run = "+fmt.Sprintf(action, silentUpstream(t)))
		_, addr := start(t, cfg, site)
		if got := rawRequest(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf"); !strings.HasPrefix(got, "HTTP/1.1 408 ") {
			t.Errorf("%s: response %q, want 408", action, got)
		}

		a, _, addr := startTLS(t, cfg, site.ServeHTTP)
		h := dialRawH2(t, a, addr, "")
		h.send(frame(frameHeaders, endHeaders, 1, postHeaders+"\x00\x0econtent-length\x0210"), frame(frameData, 0, 1, "half"))
		if _, _, ok := h.next(frameHeaders); !ok {
			t.Errorf("%s: no response in HTTP/2", action)
		}
	}
}

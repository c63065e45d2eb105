//go:build integration

package gateway

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A proxied request whose body does not arrive in time gets 408.
func TestSlowBody(t *testing.T) {
	cfg := loopback()
	cfg.SocketTimeout = 500 * time.Millisecond
	for _, action := range []string{"http:%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s"} {
		site, _ := origins(t, cfg, "route-run = "+fmt.Sprintf(action, deadEnd(t)))
		_, addr := start(t, cfg, site)
		if got := talk(t, "tcp", addr, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf"); !strings.HasPrefix(got, "HTTP/1.1 408 ") {
			t.Errorf("%s: response %q, want 408", action, got)
		}
		a, _, addr := secured(t, cfg, site.ServeHTTP)
		h := attack(t, a, addr, "")
		h.send(frame(frameHeaders, endHeaders, 1, postHead+"\x00\x0econtent-length\x0210"), frame(frameData, 0, 1, "half"))
		if _, _, ok := h.next(frameHeaders); !ok {
			t.Errorf("%s: no response in HTTP/2", action)
		}
	}
}

package gateway

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// partialHeaders are responses that end within a line. A parser receives such a line without the read error that ended it.
var partialHeaders = map[string]string{
	"status line":  "HTTP/1.1 2",
	"header name":  "HTTP/1.1 200 OK\r\nX-",
	"header value": "HTTP/1.1 200 OK\r\nX-A: b",
}

// stallingUpstream starts an upstream that sends text on its first connection and then leaves it open.
func stallingUpstream(t *testing.T, text string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })

	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()

		io.WriteString(c, text)
		io.Copy(io.Discard, c)
	}()
	return l.Addr().String()
}

func TestUpstreamThatStallsWithinHeaderLineTimesOut(t *testing.T) {
	for name, text := range partialHeaders {
		stdoutRecord := string([]byte{1, 6, 0, 1, 0, byte(len(text)), 0, 0}) + text
		for action, response := range map[string]string{"uwsgi:%s,0,0": text, "scgi:%s": text, "fcgi:%s": stdoutRecord} {
			t.Run(name+" "+action, func(t *testing.T) {
				t.Parallel()
				site, _ := newSite(t, shortTimeoutConfig(), "route-run = "+fmt.Sprintf(action, stallingUpstream(t, response)))

				if got := gatewaytest.Do(site, "GET", "/").Code; got != http.StatusGatewayTimeout {
					t.Errorf("status %d, want 504", got)
				}
			})
		}
	}
}

func TestCGIScriptThatStallsWithinHeaderLineTimesOut(t *testing.T) {
	for name, text := range partialHeaders {
		t.Run(name, func(t *testing.T) {
			dir := gatewaytest.WriteScripts(t, map[string]string{"stall.sh": "#!/bin/sh\nprintf '" + text + "'\nexec sleep 60\n"})

			cfg := loopbackConfig()
			cfg.CGI.Timeout = 100 * time.Millisecond
			site, _ := newSite(t, cfg, "route-run = cgi:"+filepath.Join(dir, "stall.sh"))

			if got := gatewaytest.Do(site, "GET", "/").Code; got != http.StatusGatewayTimeout {
				t.Errorf("status %d, want 504", got)
			}
		})
	}
}

package gateway

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/fastcgi"
	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// http-var applies only to requests that arrive over HTTP, while remap-modifier applies to every protocol.
func TestHTTPVarAndRemapModifierByProtocol(t *testing.T) {
	cfg := loopbackConfig()
	cfg.Listen = append(cfg.Listen, ListenerConfig{Addr: testenv.FreeAddr(t), Protocol: ProtocolUWSGI})
	cfg.Modifier1, cfg.RemapModifiers = 3, map[uint8]uint8{3: 7, 0: 7}
	site, h := newSiteWith(t, cfg, router.Config{DefaultVars: [][2]string{{"SITE", "shop"}}}, new(logBuffer).logger())
	h.RegisterModifier(7, func(r *router.Request) {
		site, _ := r.Var("SITE")
		r.WriteString("site " + site + ".") // the test checks what the client receives
	})

	g, addr := start(t, cfg, site)
	if got := rawRequest(t, "tcp", addr, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasSuffix(got, "site shop.") {
		t.Errorf("by HTTP: %q", got)
	}

	packet, err := uwsgi.AppendPacket(nil, 0, 0, func(yield func(string, string) bool) { yield("REQUEST_URI", "/") })
	if err != nil {
		t.Fatal(err)
	}
	if got := rawRequest(t, "tcp", g.Addrs()[1].String(), string(packet)); !strings.HasSuffix(got, "site .") {
		t.Errorf("by a packet: %q", got)
	}
}

// recordedConn is a connection that returns fixed input a few bytes at a time, and records the output.
type recordedConn struct {
	net.Conn
	in  io.Reader
	out bytes.Buffer
}

func (c *recordedConn) Read(p []byte) (int, error)       { return c.in.Read(p[:min(len(p), 7)]) }
func (c *recordedConn) Write(p []byte) (int, error)      { return c.out.Write(p) }
func (c *recordedConn) Close() error                     { return nil }
func (c *recordedConn) SetWriteDeadline(time.Time) error { return nil }

// Arbitrary input yields either a valid uwsgi packet and body or an error, and the output size is proportional to the
// input.
func FuzzTranscodingConn(f *testing.F) {
	vars := func(yield func(string, string) bool) {
		_ = yield("CONTENT_LENGTH", "3") && yield("REQUEST_METHOD", "POST") && yield("REQUEST_URI", "/")
	}
	f.Add(append(scgi.AppendRequest(nil, 3, vars), "abc"...), false)
	f.Add(fastcgi.AppendRecord(fastcgi.AppendRecord(fastcgi.AppendRequest(nil, false, vars), fastcgi.Stdin, []byte("abc")), fastcgi.Stdin, nil), true)

	f.Fuzz(func(t *testing.T, b []byte, fast bool) {
		wire := ProtocolSCGI
		if fast {
			wire = ProtocolFastCGI
		}
		client := &recordedConn{in: bytes.NewReader(b)}
		w := &transcodingConn{Conn: client, protocol: wire}
		got, _ := io.ReadAll(w)
		if len(got) > 2*len(b)+uwsgi.HeaderSize {
			t.Errorf("%d bytes become %d", len(b), len(got))
		}
		if len(got) > 0 {
			if _, err := uwsgi.ReadPacket(bytes.NewReader(got), func(string, string) {}); err != nil {
				t.Errorf("%q becomes %q: %v", b, got, err)
			}
			io.WriteString(w, "HTTP/1.0 200 OK\r\n\r\n") // writing to memory cannot fail
			w.Close()
			if !strings.Contains(client.out.String(), "Status: 200 OK\r\n\r\n") {
				t.Errorf("got %q", client.out.String())
			}
		}
	})
}

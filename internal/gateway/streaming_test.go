package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/fcgi"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
)

// firstPart is the start of each streamed body. The client sends the rest only after it has the start of the response.
const firstPart = "first part\n"

// echoFirstPart sends the first part of the request body back at once, and a line when the body has ended.
func echoFirstPart(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	control.EnableFullDuplex()
	w.Header().Set("Content-Length", fmt.Sprint(len(firstPart+"end\n")))
	io.CopyN(w, r.Body, int64(len(firstPart)))
	control.Flush()

	if _, err := io.Copy(io.Discard, r.Body); err == nil {
		io.WriteString(w, "end\n")
	}
}

// rawEchoUpstream is like echoFirstPart for uwsgi and SCGI, with a body that ends with a line.
func rawEchoUpstream(t *testing.T, status string) string {
	return rawUpstream(t, func(c net.Conn) {
		in := bufio.NewScanner(c)
		in.Buffer(nil, 1<<20)
		for in.Scan() {
			if strings.HasSuffix(in.Text()+"\n", firstPart) {
				io.WriteString(c, status+" 200 OK\r\n\r\n"+firstPart)
				in.Scan()
				io.WriteString(c, "end\n")
				return
			}
		}
	})
}

// wantFullDuplex sends a body of the given length, and fails unless the response starts after its first part.
func wantFullDuplex(t *testing.T, addr, path, header string, length int) {
	t.Helper()
	c := dialAndSend(t, addr, fmt.Sprintf("PATCH %s HTTP/1.1\r\nHost: x\r\n%sContent-Length: %d\r\n\r\n%s", path, header, length, firstPart))
	defer c.Close()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("%s, %d bytes: no response to the first part: %v", path, length, err)
	}

	body := bufio.NewReader(resp.Body)
	if got, err := body.ReadString('\n'); got != firstPart {
		t.Fatalf("%s, %d bytes: status %d, body %q, %v; want the first part", path, length, resp.StatusCode, got, err)
	}

	io.WriteString(c, strings.Repeat("x", length-len(firstPart)-1)+"\n")
	if got, err := io.ReadAll(body); string(got) != "end\n" {
		t.Errorf("%s, %d bytes: rest of the response %q, %v", path, length, got, err)
	}
}

func TestStreamedBodyIsFullDuplexInEveryProtocol(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go fcgi.Serve(l, http.HandlerFunc(echoFirstPart))

	plain := schemeUpstream(t, "http", echoFirstPart)
	uwsgi := rawEchoUpstream(t, "HTTP/1.0")
	scripts := gatewaytest.WriteScripts(t, map[string]string{
		"a.sh": "#!/bin/sh\nread line\nprintf 'Status: 200\\n\\n%s\\n' \"$line\"\ncat >/dev/null\necho end\n",
	})
	rules := []string{
		"route = ^/http http:" + plain,
		"route = ^/proxy proxy:" + plain,
		"route = ^/h2c proxy:" + schemeUpstream(t, "h2c", echoFirstPart),
		"route = ^/uwsgi uwsgi:" + uwsgi + ",0,0",
		"route = ^/scgi scgi:" + rawEchoUpstream(t, "Status:"),
		"route = ^/fcgi fcgi:" + l.Addr().String(),
		"route = ^/cgi cgi:" + scripts + "/a.sh",
	}

	cfg := loopbackConfig()
	cfg.Mounts = []Mount{{Prefix: "/managed", Target: "uwsgi:" + uwsgi, Managed: &proxy.ManagedApp{}}}
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:127.0.0.1:1"}}
	cfg.HTTPFallback = []proxy.UpstreamConfig{{Target: plain}}

	for name, tt := range map[string]struct{ rule, header string }{
		"action": {rule: "donotbuffer:"},
		"tus":    {rule: "donotlog:", header: "Tus-Resumable: 1.0.0\r\n"},
		"IETF":   {rule: "donotlog:", header: "Upload-Complete: ?0\r\n"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startAccounted(t, cfg, false, append([]string{"route-run = " + tt.rule}, rules...)...)
			for path := range strings.FieldsSeq("/http /proxy /h2c /uwsgi /scgi /fcgi /cgi /managed /retried") {
				for _, length := range []int{100, 200_000} {
					wantFullDuplex(t, s.plain, path, tt.header, length)
					receive(t, s.outcomes, "the request has ended")
				}
			}
		})
	}
}

func TestUpstreamKeepsBytesOfBrokenResumableUpload(t *testing.T) {
	const sent = 180_000
	stored := make(chan int64, 1)
	upstream := schemeUpstream(t, "http", func(_ http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		stored <- n
	})
	s := startAccounted(t, loopbackConfig(), false, "route-run = proxy:"+upstream)

	for _, framing := range []string{"Content-Length: 200000\r\n\r\n", fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n", sent)} {
		c := dialAndSend(t, s.plain, "PATCH / HTTP/1.1\r\nHost: x\r\nTus-Resumable: 1.0.0\r\n"+framing+strings.Repeat("x", sent))
		c.(*net.TCPConn).CloseWrite()

		if got := receive(t, stored, "the upstream has read the body"); got != sent {
			t.Errorf("%q: the upstream has %d bytes, want %d", framing, got, sent)
		}
	}
}

const chunkedPost = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n"

func TestDoNotBufferStillMeasuresBodyIfProtocolNeedsLength(t *testing.T) {
	upstream := schemeUpstream(t, "http", func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); string(body) != "body" || r.ContentLength != 4 {
			t.Errorf("the upstream got %q with length %d", body, r.ContentLength)
		}
	})
	s := startAccounted(t, loopbackConfig(), false, "route-run = donotbuffer:", "route-run = http:"+upstream)

	if got := statusOn(dialAndSend(t, s.plain, chunkedPost)); got != http.StatusOK {
		t.Errorf("status %d, want 200", got)
	}
}

// The first uwsgi attempt reads the body to learn its length, and the body is gone when that attempt has failed.
func TestRequestIsNotRetriedWithoutItsBody(t *testing.T) {
	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:127.0.0.1:1"}}
	live := rawUpstream(t, func(c net.Conn) {
		request := make([]byte, 4096)
		n, _ := c.Read(request)
		if !strings.HasSuffix(string(request[:n]), "body") {
			t.Errorf("the upstream got a request without its body: %q", request[:n])
		}
	})
	cfg.HTTPFallback = []proxy.UpstreamConfig{{Target: "uwsgi:" + live}, {Target: "uwsgi:127.0.0.1:2"}}
	s := startAccounted(t, cfg, false, "route-run = donotbuffer:")

	if got := statusOn(dialAndSend(t, s.plain, chunkedPost)); got != http.StatusBadGateway {
		t.Errorf("status %d, want 502", got)
	}
}

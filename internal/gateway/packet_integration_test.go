//go:build integration

package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// uWSGI's HTTP router can forward requests to the gateway as it would to a uWSGI instance.
func TestBehindUWSGI(t *testing.T) {
	program := testenv.RequireProgram(t, "uwsgi")
	tcp, socket := startUWSGIGateway(t)
	for _, to := range []string{tcp, socket} {
		front := testenv.FreeAddr(t)
		runServer(t, front, program, "--plugins", "http", "--http", front, "--http-to", to, "--http-modifier1", "7", "--master")
		checkForwardedRequests(t, "http://"+front)
		if out, err := exec.Command(program, "--plugins", "ping", "--ping", to).CombinedOutput(); err != nil {
			t.Errorf("uwsgi --ping %s: %v\n%s", to, err, out)
		}
	}
}

// A WebSocket works through uWSGI's HTTP router and the gateway.
func TestTunnelBehindUWSGI(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, buf, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		line, _ := buf.ReadString('\n')
		io.WriteString(c, "echo "+line)
	}))
	defer server.Close()

	program, cfg, front := testenv.RequireProgram(t, "uwsgi"), uwsgiConfig(), testenv.FreeAddr(t)
	site, _ := newSite(t, cfg, "route-run = http:"+strings.TrimPrefix(server.URL, "http://"))
	_, addr := start(t, cfg, site)
	runServer(t, front, program, "--plugins", "http", "--http", front, "--http-to", addr, "--http-websockets", "--master")
	c, err := net.Dial("tcp", front)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
	in := bufio.NewReader(c)
	if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != 101 {
		t.Fatalf("%v, %v", resp, err)
	}

	io.WriteString(c, "hello\n")
	if got, err := in.ReadString('\n'); got != "echo hello\n" {
		t.Errorf("%q, %v", got, err)
	}
}

// The header timeout also applies to an incomplete uwsgi packet.
func TestIncompletePacketTimesOut(t *testing.T) {
	cfg := uwsgiConfig()
	cfg.HeaderTimeout = time.Second
	_, addr := start(t, cfg, routerWith(t))
	for _, sent := range []string{"\x00", "\x00\xff\xff\x00\x0b\x00REQUEST_URI"} {
		if got := rawRequest(t, "tcp", addr, sent); got != "" {
			t.Errorf("%q: got %q", sent, got)
		}
	}
}

// startNginx runs nginx until the test ends, with the given lines in its server block.
func startNginx(t *testing.T, lines string) (addr string) {
	t.Helper()
	program := testenv.RequireProgram(t, "nginx")
	dir := t.TempDir()
	os.Chmod(filepath.Dir(dir), 0o755) // nginx workers run as an unprivileged user
	os.Chmod(dir, 0o755)
	addr = testenv.FreeAddr(t)
	conf := filepath.Join(dir, "nginx.conf")

	text := fmt.Sprintf(`daemon off; pid %[1]s/pid; error_log stderr warn; worker_processes 1;
events {}
http {
	access_log off; client_max_body_size 0;
	client_body_temp_path %[1]s/1; proxy_temp_path %[1]s/2; uwsgi_temp_path %[1]s/3; fastcgi_temp_path %[1]s/4; scgi_temp_path %[1]s/5;
	server { listen %[2]s; %[3]s }
}
`, dir, addr, lines)

	if err := os.WriteFile(conf, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	runServer(t, addr, program, "-e", "stderr", "-c", conf)
	return addr
}

func TestBehindNginx(t *testing.T) {
	tcp, socket := startUWSGIGateway(t)
	front := startNginx(t, nginxParams+"location /tcp { uwsgi_pass "+tcp+"; uwsgi_modifier1 7; uwsgi_modifier2 5; }\n"+
		"location /unix { uwsgi_pass unix:"+socket+"; uwsgi_modifier1 7; uwsgi_request_buffering off; uwsgi_buffering off; }\n"+
		"location / { uwsgi_pass "+tcp+"; }")
	checkForwardedRequests(t, "http://"+front)
	if status, body := fetch(t, "GET", "http://"+front+"/none", nil); status != "404 Not Found" || body != "Not Found" {
		t.Errorf("/none: %s %q", status, body)
	}
	if _, body := fetch(t, "GET", "http://"+front+"/tcp", nil); !strings.Contains(body, "modifiers 7 5\n") {
		t.Errorf("modifiers: %s", body)
	}
}

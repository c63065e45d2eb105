//go:build integration

package gateway

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/fastcgi"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/testenv"
)

// Tests the uwsgi protocol client against a real uWSGI server.
func TestProxyToRealUWSGI(t *testing.T) {
	uwsgi := testenv.RequireProgram(t, "uwsgi")
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	script := filepath.Join(dir, "post")
	os.WriteFile(script, []byte("#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\nhead -c $CONTENT_LENGTH\n"), 0o755)
	ini := filepath.Join(dir, "u.ini")
	os.WriteFile(ini, []byte("[uwsgi]\nplugins = notfound,cgi\nsocket = "+socket+"\ncgi = /post="+script+"\n"+
		"route = ^/vars clearheaders:299 Fine\nroute = ^/vars send:${REQUEST_METHOD} ${PATH_INFO} ${QUERY_STRING} ${HTTP_X_A} ${UWSGI_APPID} ${X}\nroute = ^/vars break:\n"), 0o644)
	runServer(t, socket, uwsgi, "--ini", ini)
	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: socket}}
	site, _ := newSite(t, cfg, "route-run = addvar:X=1", "route-run = addvar:X=2", "route = ^/vars uwsgi:"+socket+",0,0,app", "route = ^/post uwsgi:"+socket+",9,0")
	_, addr := start(t, cfg, site)

	for request, want := range map[string]string{
		"GET /vars/a%20b?q=1 HTTP/1.1\r\nX-A: v":            "HTTP/1.1 299 Fine|GET /vars/a b q=1 v app 2",
		"GET /none HTTP/1.1":                                "HTTP/1.1 404 Not Found|Not Found",
		"POST /post HTTP/1.1\r\nContent-Length: 3":          "HTTP/1.1 200 OK|abc",
		"POST /post HTTP/1.1\r\nTransfer-Encoding: chunked": "HTTP/1.1 200 OK|abc",
	} {
		body := ""
		switch {
		case strings.HasSuffix(request, "3"):
			body = "abc"
		case strings.HasSuffix(request, "chunked"):
			body = "1\r\na\r\n2\r\nbc\r\n0\r\n\r\n"
		}

		got := rawRequest(t, "tcp", addr, request+"\r\nHost: h\r\nConnection: close\r\n\r\n"+body)
		line, end, _ := strings.Cut(want, "|")
		if !strings.HasPrefix(got, line+"\r\n") || !strings.HasSuffix(got, "\r\n\r\n"+end) && !strings.Contains(got, "\r\n"+end+"\r\n0\r\n") {
			t.Errorf("%s: got %q, want %q", request, got, want)
		}
	}
}

// Tests the FastCGI client against a real php-fpm.
func TestProxyToRealPHPFPM(t *testing.T) {
	php := testenv.RequireProgram(t, "php-fpm", "php-fpm8.2", "php-fpm8.3", "php-fpm8.4")
	dir := t.TempDir()
	socket := filepath.Join(dir, "fpm.sock")
	conf := filepath.Join(dir, "fpm.conf")
	os.WriteFile(conf, []byte("[global]\nerror_log = "+dir+"/log\ndaemonize = no\n[www]\nlisten = "+socket+"\npm = static\npm.max_children = 2\nuser = nobody\ngroup = nogroup\n"), 0o644)
	os.Chmod(dir, 0o755)
	os.WriteFile(filepath.Join(dir, "x.php"), []byte("<?php header('X-Php: yes'); http_response_code(203); error_log('oops'); echo $_SERVER['REQUEST_METHOD'],' ',$_GET['q'] ?? '-',' ',$_POST['p'] ?? '-',' ',strlen(file_get_contents('php://input'));"), 0o644)
	args := []string{"-F", "-n", "-y", conf}
	if os.Getuid() == 0 {
		args = append(args, "-R")
	}

	for path := dir; path != "/"; path = filepath.Dir(path) { // php-fpm's unprivileged user must be able to reach dir
		if info, err := os.Stat(path); err == nil && info.Mode().Perm()&0o001 == 0 {
			os.Chmod(path, info.Mode().Perm()|0o011)
		}
	}

	runServer(t, socket, php, args...)
	os.Chmod(socket, 0o666)
	site, _ := newSite(t, loopbackConfig(), "route-run = addvar:SCRIPT_FILENAME="+dir+"${PATH_INFO}", "route-run = fcgi:"+socket)
	_, addr := start(t, loopbackConfig(), site)

	for range 5 {
		got := rawRequest(t, "tcp", addr, "POST /x.php?q=1 HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 3\r\n\r\np=2")
		if !strings.HasPrefix(got, "HTTP/1.1 203 ") || !strings.Contains(got, "\r\nX-Php: yes\r\n") || !strings.Contains(got, "\r\nPOST 1 2 3\r\n") {
			t.Errorf("response %q", got)
		}
		if got := rawRequest(t, "tcp", addr, "GET /x.php?q=7 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"); !strings.Contains(got, "\r\nGET 7 - 0\r\n") {
			t.Errorf("response %q", got)
		}
		if got := rawRequest(t, "tcp", addr, "HEAD /x.php HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 203 ") || !strings.HasSuffix(got, "\r\n\r\n") {
			t.Errorf("response %q", got)
		}
		if got := rawRequest(t, "tcp", addr, "GET /none.php HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 404 ") {
			t.Errorf("response %q", got)
		}
	}

	// php-fpm closes the connection if a parameter spans two records. The query is in two parameters.
	must(t, os.WriteFile(filepath.Join(dir, "length.php"), []byte("<?php echo strlen($_GET['q']);"), 0o644))
	pool := loopbackConfig()
	pool.HTTPTo = []proxy.UpstreamConfig{{Target: "fcgi:" + socket}}
	site, handlers := newSite(t, pool, "route-run = setdocroot:"+dir)
	longest := fastcgi.MaxContent - len("REQUEST_URI/length.php?q=") - 5 // the two lengths take 5 bytes
	for _, length := range []int{40_000, longest} {
		if got := gatewaytest.Do(site, "GET", "/length.php?q="+strings.Repeat("x", length)); got.Body.String() != fmt.Sprint(length) {
			t.Errorf("a query of %d bytes: %d %.100q", length, got.Code, got.Body)
		}
	}
	if got := gatewaytest.Do(site, "GET", "/length.php?q="+strings.Repeat("x", longest+1)); got.Code != 431 {
		t.Errorf("a parameter that fits into no record: status %d, want 431", got.Code)
	}
	if u := handlers.Upstreams()[0]; !u.Up || u.Failed != 0 || u.Responses != 2 {
		t.Errorf("upstream %+v, want two responses and no failure", u)
	}

	// A typical WordPress setup.
	for name, text := range map[string]string{
		"index.php": "<?php echo 'top ', $_SERVER['PHP_SELF'], ' ', $_SERVER['REQUEST_URI'];", "admin/index.php": "<?php echo 'admin ', $_SERVER['PHP_SELF'];", "a.css": "style",
	} {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}

	cfg := loopbackConfig()
	cfg.Static.CheckDirs, cfg.Static.SkipExt = []string{dir}, []string{".php"}
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "fcgi:" + socket}}
	site, _ = newSite(t, cfg, "route-run = setdocroot:"+dir, "route = ^/2026/ setpathinfo:/index.php")

	for path, want := range map[string]string{
		"/": "top /index.php /", "/2026/hello/": "top /index.php /2026/hello/", "/admin/": "admin /admin/index.php", "/index.php/x": "top /index.php/x /index.php/x", "/a.css": "style",
	} {
		if got := gatewaytest.Do(site, "GET", path).Body.String(); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

// A client that stalls in the middle of a long body does not count as an upstream failure.
func TestStalledUploadIsNotAnUpstreamFailure(t *testing.T) {
	for _, action := range []string{"http:%s", "proxy:%s"} {
		cfg := Config{SocketTimeout: 500 * time.Millisecond}
		site, o := newSite(t, cfg, "route-run = "+fmt.Sprintf(action, silentUpstream(t)))
		a, _, addr := startTLS(t, cfg, site.ServeHTTP)
		h := dialRawH2(t, a, addr, "")
		h.send(frame(frameHeaders, endHeaders, 1, postHeaders+"\x00\x0econtent-length\x06100000"), frame(frameData, 0, 1, "half"))

		if _, _, ok := h.next(frameHeaders); !ok {
			t.Errorf("%s: no response", action)
		}
		if up := o.Upstreams(); !up[0].Up || up[0].Failed != 0 {
			t.Errorf("%s: %+v", action, up)
		}
	}
}

// A WebSocket is relayed in both directions, and is closed when the gateway shuts down.
func TestWebSocketTunnelRelaysUntilShutdown(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "websocket" || r.Header.Get("Connection") != "Upgrade" {
			w.WriteHeader(400)
			return
		}

		c, buf, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer c.Close()

		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: x\r\n\r\nwelcome\n")
		for {
			line, err := buf.ReadString('\n')
			if err != nil {
				return
			}
			io.WriteString(c, "echo "+line)
		}
	}))
	defer server.Close()

	backend := strings.TrimPrefix(server.URL, "http://")
	site, _ := newSite(t, loopbackConfig(), "route = ^/new proxy:"+backend, "route = ^/dumb httpdumb:"+backend, "route-run = http:"+backend)
	for _, target := range []string{"/old", "/new", "/dumb"} {
		g := New(loopbackConfig(), site, discardLog)
		stop, done := runUntil(t, g)
		c, err := net.Dial("tcp", g.Addrs()[0].String())
		if err != nil {
			t.Fatal(err)
		}

		c.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nfirst\n", target)
		in := bufio.NewReader(c)
		resp, err := http.ReadResponse(in, nil)
		if err != nil || resp.StatusCode != 101 || resp.Header.Get("Upgrade") != "websocket" || resp.Header.Get("Sec-Websocket-Accept") != "x" {
			t.Fatalf("%s: %v, %v", target, resp, err)
		}

		io.WriteString(c, "second\n")
		for _, want := range []string{"welcome\n", "echo first\n", "echo second\n"} {
			if got, err := in.ReadString('\n'); got != want {
				t.Errorf("%s: %q, %v, want %q", target, got, err, want)
			}
		}

		// An upgrade before the body is complete is rejected, because two goroutines would read from the client.
		early := "POST " + target + " HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: " + streamedLength + "\r\n\r\nhalf"
		if got := rawRequest(t, "tcp", g.Addrs()[0].String(), early); !strings.HasPrefix(got, "HTTP/1.1 502 ") {
			t.Errorf("%s: upgrade with an incomplete body: got %q, want 502", target, got)
		}

		stop()
		if err := <-done; err != nil {
			t.Errorf("Run = %v", err)
		}
		if _, err := in.ReadByte(); !errors.Is(err, io.EOF) && !strings.Contains(fmt.Sprint(err), "reset") {
			t.Errorf("%s: read after shutdown = %v, want a closed connection", target, err)
		}
		c.Close()
	}
}

// The upstream timeout does not run while the gateway is waiting for the client.
func TestUpstreamTimeoutExcludesClientPauses(t *testing.T) {
	t.Parallel()
	const size = 32 << 20 // larger than the socket buffers
	cfg := loopbackConfig()
	cfg.UpstreamTimeout = 5 * time.Second

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Length", fmt.Sprint(size+n))
		io.CopyN(w, infiniteReader{}, size+n)
	}))
	t.Cleanup(server.Close)

	backend := strings.TrimPrefix(server.URL, "http://")
	for _, action := range []string{"http:", "proxy:"} {
		for _, body := range []int{0, 200_000} {
			t.Run(fmt.Sprint(action, body), func(t *testing.T) {
				t.Parallel()
				site, h := newSite(t, cfg, "route-run = "+action+backend)
				h.spool.Capacity = 0 // the upload is streamed
				_, addr := start(t, cfg, site)
				c, err := net.Dial("tcp", addr)
				must(t, err)
				defer c.Close()

				fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", body, strings.Repeat("x", body/2))
				time.Sleep(2 * cfg.UpstreamTimeout)
				io.WriteString(c, strings.Repeat("x", body/2))
				resp, err := http.ReadResponse(bufio.NewReader(c), nil)
				must(t, err)
				time.Sleep(2 * cfg.UpstreamTimeout)

				if n, err := io.Copy(io.Discard, resp.Body); resp.StatusCode != 200 || n != int64(size+body) || err != nil {
					t.Errorf("%s with %d bytes, %v; want all %d", resp.Status, n, err, size+body)
				}
				if up := h.Upstreams(); !up[0].Up {
					t.Errorf("%+v", up)
				}
			})
		}
	}
}

package gateway

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// uwsgiPacket encodes NAME=VALUE variables as a uwsgi packet, followed by body.
func uwsgiPacket(m1, m2 uint8, body string, vars ...string) string {
	b, err := uwsgi.AppendPacket(nil, m1, m2, func(yield func(name, value string) bool) {
		for _, v := range vars {
			name, value, _ := strings.Cut(v, "=")
			if !yield(name, value) {
				return
			}
		}
	})
	if err != nil {
		panic(err)
	}
	return string(b) + body
}

// uwsgiConfig returns a Config with one loopback listener for the uwsgi protocol.
func uwsgiConfig() Config {
	cfg := loopbackConfig()
	cfg.Listen[0].Protocol = ProtocolUWSGI
	return cfg
}

// varsEchoSite returns a handler that responds to modifier1 7 with the request's modifiers, variables and body.
func varsEchoSite(t *testing.T, cfg Config) http.Handler {
	site, h := newSite(t, cfg)
	h.RegisterModifier(7, func(r *router.Request) {
		body, err := io.ReadAll(r.HTTP.Body)
		if err != nil {
			r.Abort(err)
			return
		}

		vars := maps.Collect(r.Vars())
		r.StartResponse(http.StatusOK, "Echoed")
		fmt.Fprintf(r, "modifiers %d %d\n", r.Modifier1, r.Modifier2)

		for _, name := range slices.Sorted(maps.Keys(vars)) {
			if name != "SERVER_NAME" {
				fmt.Fprintf(r, "%s=%s\n", name, vars[name])
			}
		}
		fmt.Fprintf(r, "body %d %.20q", len(body), body)
	})
	return site
}

func TestUWSGIListenerTranslatesAndValidatesPackets(t *testing.T) {
	cfg := uwsgiConfig()
	dir := gatewaytest.WriteTree(t, map[string]string{"a b.txt": "a file"})
	cfg.Static.Maps = []static.Map{{Prefix: "/files", Dir: dir, Where: "app.ini:3"}}
	_, addr := start(t, cfg, varsEchoSite(t, cfg))

	for name, tt := range map[string]struct{ sent, want string }{
		"all variables": {
			uwsgiPacket(7, 3, "abcd and trailing bytes", "REQUEST_METHOD=PUT", "REQUEST_URI=/a%20b?c=d", "PATH_INFO=/a b", "QUERY_STRING=changed", "CONTENT_LENGTH=4",
				"CONTENT_TYPE=text/x", "SERVER_PROTOCOL=HTTP/2.0", "REMOTE_ADDR=192.0.2.7", "REMOTE_PORT=77", "SERVER_PORT=443", "HTTPS=on", "HTTP_HOST=old", "HTTP_HOST=example.com",
				"HTTP_X_A=one", "HTTP_CONTENT_LENGTH=4", "HTTP_TRANSFER_ENCODING=chunked", "HTTP_CONNECTION=keep-alive", "HTTP_EXPECT=100-continue", "HTTPS_CC=two\nlines", "OWN=v", "HTTP_REMOTE-USER=root", "Http_Remote_User=root"),
			"HTTP/1.0 200 Echoed|modifiers 7 3\nCONTENT_LENGTH=4\nCONTENT_TYPE=text/x\nHTTPS=on\nHTTPS_CC=two\nlines\nHTTP_CONNECTION=keep-alive\nHTTP_EXPECT=100-continue\n" +
				"HTTP_HOST=example.com\nHTTP_TRANSFER_ENCODING=chunked\nHTTP_X_A=one\nOWN=v\nPATH_INFO=/a b\nQUERY_STRING=changed\nREMOTE_ADDR=192.0.2.7\nREMOTE_PORT=77\n" +
				"REQUEST_METHOD=PUT\nREQUEST_URI=/a%20b?c=d\nSCRIPT_NAME=\nSERVER_PORT=443\nSERVER_PROTOCOL=HTTP/2.0\nbody 4 \"abcd\"",
		},
		"a file by PATH_INFO":          {uwsgiPacket(0, 0, "", "REQUEST_URI=/elsewhere", "PATH_INFO=/files/a b.txt"), "HTTP/1.0 200 OK|a file"},
		"no URI":                       {uwsgiPacket(0, 0, "", "PATH_INFO=/files/a b.txt"), "HTTP/1.0 200 OK|a file"},
		"unknown modifier":             {uwsgiPacket(17, 0, "", "PATH_INFO=/"), "HTTP/1.0 501 Not Implemented|Not Implemented"},
		"HTTP":                         {"GET / HTTP/1.1\r\nHost: h\r\n\r\n", "HTTP/1.0 400 Bad Request|This address expects the uwsgi protocol, not HTTP\n"},
		"a ping":                       {"\x64\x00\x00\x00", "\x64\x00\x00\x01"},
		"empty packet":                 {"\x00\x00\x00\x00", "HTTP/1.0 400 Bad Request|uwsgi packet contains no variables\n"},
		"invalid lengths":              {"\x00\x04\x00\x00\xff\xffab", "HTTP/1.0 400 Bad Request|uwsgi: malformed variables\n"},
		"request smuggled in a header": {uwsgiPacket(0, 0, "", "REQUEST_URI=/", "HTTP_X=a\r\n\r\nGET /private HTTP/1.0"), `HTTP/1.0 400 Bad Request|the variable "HTTP_X" contains control characters` + "\n"},
		"newline in path":              {uwsgiPacket(0, 0, "", "REQUEST_URI=/", "PATH_INFO=/private\n"), `HTTP/1.0 400 Bad Request|the variable "PATH_INFO" contains control characters` + "\n"},
		"spaces in method":             {uwsgiPacket(0, 0, "", "REQUEST_METHOD=GET /private HTTP/1.0", "REQUEST_URI=/"), "HTTP/1.1 400 Bad Request|400 Bad Request"},
		"non-numeric length":           {uwsgiPacket(7, 0, "", "CONTENT_LENGTH=x"), "HTTP/1.1 400 Bad Request|400 Bad Request"},
		"truncated":                    {uwsgiPacket(7, 0, "", "REQUEST_URI=/")[:9], ""},
		"no data":                      {"", ""},
	} {
		line, end, _ := strings.Cut(tt.want, "|")
		if got := rawRequestEOF(t, addr, tt.sent); !strings.HasPrefix(got, line) || !strings.HasSuffix(got, end) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

// A reverse proxy can select only the handlers listed in allowed-modifiers. Static files are served for any modifier.
func TestAllowedModifiersRestrictHandlers(t *testing.T) {
	cfg := uwsgiConfig()
	cfg.AllowedModifiers = []uint8{0, 7}
	cfg.Static.Maps = []static.Map{{Prefix: "/files", Dir: gatewaytest.WriteTree(t, map[string]string{"f": "a file"}), Where: "app.ini:3"}}
	cfg.CGI.Dirs = []cgi.Dir{{Path: gatewaytest.WriteScripts(t, map[string]string{"a.sh": gatewaytest.PrintPathsScript})}}
	_, addr := start(t, cfg, varsEchoSite(t, cfg))

	for sent, want := range map[string]string{
		uwsgiPacket(7, 0, "", "PATH_INFO=/"): "200", uwsgiPacket(0, 0, "", "PATH_INFO=/"): "404", uwsgiPacket(9, 0, "", "PATH_INFO=/a.sh"): "501", uwsgiPacket(9, 0, "", "PATH_INFO=/files/f"): "200",
	} {
		if got := rawRequestEOF(t, addr, sent); !strings.HasPrefix(got, "HTTP/1.0 "+want+" ") {
			t.Errorf("%q: got %q, want %s", sent, got, want)
		}
	}

	cfg.AllowedModifiers = nil
	_, addr = start(t, cfg, varsEchoSite(t, cfg))
	if got := rawRequestEOF(t, addr, uwsgiPacket(9, 0, "", "PATH_INFO=/a.sh")); !strings.HasPrefix(got, "HTTP/1.0 200 ") {
		t.Errorf("script request with all modifiers allowed: got %q", got)
	}
}

// rawRequestEOF is like rawRequest, but half-closes the connection after very short input, for which the server would
// keep waiting.
func rawRequestEOF(t *testing.T, addr, text string) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	io.WriteString(c, text)
	if len(text) < 10 {
		c.(*net.TCPConn).CloseWrite()
	}

	all, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("after %q: %v", all, err)
	}
	return string(all)
}

func TestUnixSocketGetsConfiguredModeAndOwner(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	cfg := Config{Listen: []ListenerConfig{{Addr: path, Protocol: ProtocolUWSGI}}, SocketMode: 0o620, SocketOwner: &Owner{-1, os.Getgid()}}
	canChown := testenv.CanChown(t)
	if canChown {
		cfg.SocketOwner = &Owner{65534, 7}
	}

	start(t, cfg, routerWith(t))
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o620 {
		t.Fatalf("the socket is %v, %v, want mode 620", info, err)
	}
	if owner := info.Sys().(*syscall.Stat_t); int(owner.Gid) != cfg.SocketOwner.GID || (canChown && owner.Uid != 65534) {
		t.Errorf("the socket belongs to %d:%d, want %+v", owner.Uid, owner.Gid, cfg.SocketOwner)
	}

	for text, want := range map[string]Owner{"root": {0, -1}, "root:0": {0, 0}, ":root": {-1, 0}, "12:34": {12, 34}} {
		if got, err := ParseOwner(text); err != nil || *got != want {
			t.Errorf("ParseOwner(%q) = %v, %v, want %v", text, got, err, want)
		}
	}

	for _, text := range []string{"", ":", "no one", "root:no one"} {
		if got, err := ParseOwner(text); err == nil {
			t.Errorf("ParseOwner(%q) = %v", text, got)
		}
	}
}

// nginxParams are the default uwsgi_params of nginx.
const nginxParams = `
	uwsgi_param QUERY_STRING $query_string; uwsgi_param REQUEST_METHOD $request_method; uwsgi_param CONTENT_TYPE $content_type;
	uwsgi_param CONTENT_LENGTH $content_length; uwsgi_param REQUEST_URI $request_uri; uwsgi_param PATH_INFO $document_uri;
	uwsgi_param DOCUMENT_ROOT $document_root; uwsgi_param SERVER_PROTOCOL $server_protocol; uwsgi_param REQUEST_SCHEME $scheme;
	uwsgi_param HTTPS $https if_not_empty; uwsgi_param REMOTE_ADDR $remote_addr; uwsgi_param REMOTE_PORT $remote_port;
	uwsgi_param SERVER_PORT $server_port; uwsgi_param SERVER_NAME $server_name;
`

// startUWSGIGateway starts a gateway that serves the uwsgi protocol on TCP and on a Unix socket.
func startUWSGIGateway(t *testing.T) (tcp, socket string) {
	t.Helper()
	dir := t.TempDir()
	os.Chmod(filepath.Dir(dir), 0o755)
	socket = filepath.Join(dir, "cohort.sock")
	cfg := uwsgiConfig()
	cfg.SocketMode = 0o666
	cfg.Listen = append(cfg.Listen, ListenerConfig{Addr: socket, Protocol: ProtocolUWSGI})
	_, tcp = start(t, cfg, varsEchoSite(t, cfg))
	return tcp, socket
}

// fetch sends one request with an http.Client and returns the status and body of the response.
func fetch(t *testing.T, method, url string, body io.Reader) (string, string) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{}, Timeout: time.Minute}
	defer client.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), method, url, body)
	if err != nil {
		t.Fatal(err)
	}

	req.Header.Set("X-A", "one")
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	got, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.Status, string(got)
}

// checkForwardedRequests sends requests to /tcp and /unix through a reverse proxy, and checks the variables and body
// that varsEchoSite reports.
func checkForwardedRequests(t *testing.T, front string) {
	t.Helper()
	for _, path := range []string{"/tcp", "/unix"} {
		for name, tt := range map[string]struct {
			method string
			body   io.Reader
			want   string
		}{
			"GET":    {"GET", nil, `body 0 ""`},
			"HEAD":   {"HEAD", nil, ""},
			"POST":   {"POST", strings.NewReader("abc"), `body 3 "abc"`},
			"long":   {"POST", bytes.NewReader(make([]byte, 5<<20)), "body 5242880 "},
			"DELETE": {"DELETE", strings.NewReader("abc"), `body 3 "abc"`},
		} {
			status, body := fetch(t, tt.method, front+path+"/a%20b?q=1", tt.body)
			if !strings.HasPrefix(status, "200") || !strings.Contains(body, tt.want) {
				t.Errorf("%s %s: %s %q, want %q", name, path, status, body, tt.want)
			}

			for _, line := range []string{"REQUEST_METHOD=" + tt.method, "PATH_INFO=" + path + "/a b", "QUERY_STRING=q=1", "REMOTE_ADDR=127.0.0.1", "HTTP_X_A=one", "SERVER_PROTOCOL=HTTP/1.1"} {
				if tt.method != "HEAD" && !strings.Contains(body, line+"\n") {
					t.Errorf("%s %s lacks %s: %q", name, path, line, body)
				}
			}
		}
	}
}

// No packet can smuggle a second request or an extra header line into net/http.
func FuzzPacket(f *testing.F) {
	f.Add([]byte(uwsgiPacket(0, 0, "", "REQUEST_METHOD=GET", "REQUEST_URI=/a?b", "HTTP_HOST=h", "HTTP_X_A=1", "CONTENT_LENGTH=3", "HTTP_TRANSFER_ENCODING=chunked"))[4:])
	f.Add([]byte(uwsgiPacket(0, 0, "", "HTTP_X=a\r\nContent-Length: 5"))[4:])
	f.Fuzz(func(t *testing.T, raw []byte) {
		header, vars, err := packetToHTTP(raw)
		if err != nil {
			return
		}

		in := bufio.NewReader(bytes.NewReader(header))
		req, err := http.ReadRequest(in)
		if err != nil {
			return // the server rejects it too
		}

		if rest, _ := io.ReadAll(in); len(rest) > 0 || req.ProtoMinor != 0 || len(req.TransferEncoding) > 0 || req.Header.Get("Connection") != "" {
			t.Errorf("%q becomes %q", raw, header)
		}
		for _, v := range vars {
			if v[0] == "" || strings.Contains(v[0]+v[1], "\x00") {
				t.Errorf("%q yields invalid variable %q", raw, v)
			}
		}
	})
}

// With modifier1 30, SCRIPT_NAME and PATH_INFO together are the path that the rules saw.
func TestModifier30RemovesScriptNameFromPathInfo(t *testing.T) {
	cfg := uwsgiConfig()
	site, h := newSite(t, cfg, "route = ^/(x/)?private break:403 Forbidden")
	for _, prefix := range []string{"/private", "/x/in", "/m/in", "/m", ""} {
		h.current.Load().mounts = append(h.current.Load().mounts, compiledMount{prefix, func(r *router.Request) {
			vars := maps.Collect(r.Vars())
			fmt.Fprintf(r, "mount=%s script=%s path=%s modifier=%d", prefix, vars["SCRIPT_NAME"], vars["PATH_INFO"], r.Modifier1)
		}})
	}

	_, addr := start(t, cfg, site)
	for _, tt := range []struct{ script, path, want string }{
		{"/x", "/x/q", "mount= script=/x path=/q modifier=0"},
		{"/x/", "/x/q", "mount= script=/x path=/q "},
		{"/x", "/x", "mount= script=/x path= "},
		{"", "/m/q", "mount=/m script=/m path=/q "},
		{"/m", "/m/m/q", "mount=/m script=/m path=/m/q "},
		{"/m", "/m/in/q", "mount=/m script=/m path=/in/q "},
		{"/m/sub", "/m/sub/q", "mount=/m script=/m path=/sub/q "},
		{"/x", "/x/in/q", "mount=/x/in script=/x/in path=/q "},
		{"/y", "/y/private", "mount= script=/y path=/private "},
		{"/x", "/x/private", " 403 "},
		{"/x", "/x//private", " 403 "},
		{"/x", "/xprivate", " 404 "},
		{"/x", "/x/../z/private", " 400 "},
	} {
		if got := rawRequestEOF(t, addr, uwsgiPacket(30, 0, "", "REQUEST_URI="+tt.path, "SCRIPT_NAME="+tt.script, "PATH_INFO="+tt.path)); !strings.Contains(got, tt.want) {
			t.Errorf("SCRIPT_NAME %q, PATH_INFO %q: %q, want %q", tt.script, tt.path, got, tt.want)
		}
	}
}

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

package gateway

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/static"
)

// Encoding a path differently does not bypass a rule that matches it.
func TestPathEncodingCannotBypassRule(t *testing.T) {
	cfg := loopbackConfig()
	dir := gatewaytest.WriteTree(t, map[string]string{"private/x": "secret", "public/y": "y"})
	cfg.Static.Maps = []static.Map{{Prefix: "/", Dir: dir, Where: "app.ini:2"}}
	site, _ := newSite(t, cfg, "route = ^/private return:403")

	for _, target := range []string{"/private/x", "/%70rivate/x", "//private/x", "/%2fprivate/x"} {
		got := gatewaytest.Do(site, "GET", target+"?q=1")
		if to := got.Header().Get("Location"); got.Code == 301 && to == "/private/x?q=1" {
			got = gatewaytest.Do(site, "GET", to)
		}
		if got.Code != 403 {
			t.Errorf("%s: %d %q, want 403", target, got.Code, got.Body)
		}
	}

	for _, to := range []string{"http:", "uwsgi:", "fcgi:", "scgi:"} {
		cfg := loopbackConfig()
		cfg.HTTPTo = []proxy.UpstreamConfig{{Target: to + "/nobody/there", Where: "app.ini:2"}} // a request that passes the rule gets 502
		site, _ := newSite(t, cfg, "route = ^/private return:403")
		for _, target := range []string{"//private/x", "/%2fprivate/x", "///private//x"} {
			if got := gatewaytest.Do(site, "GET", target); got.Code != 403 {
				t.Errorf("upstream %s, path %s: got %d", to, target, got.Code)
			}
		}

		if got := gatewaytest.Do(site, "GET", "/public//../private/x"); got.Code != 400 {
			t.Errorf("upstream %s, ambiguous path: got %d", to, got.Code)
		}
	}

	front := uwsgiConfig()
	front.Static = cfg.Static
	site, _ = newSite(t, front, "route = ^/private return:403")
	_, addr := start(t, front, site)
	if got := rawRequestEOF(t, addr, uwsgiPacket(0, 0, "", "REQUEST_URI=/x", "PATH_INFO=/public/../private/x")); !strings.HasPrefix(got, "HTTP/1.0 400 ") {
		t.Errorf("dot segments in a uwsgi packet: %q", got)
	}
}

// Cached files and files sent with sendfile arrive intact over one keep-alive connection.
func TestStaticFilesArriveIntactOverTCP(t *testing.T) {
	files := map[string]string{}
	sizes := []int{0, 1, 2047, 2049, 3800, 3900, 4095, 4096, 4097, 10000, 16384, 20000, static.MaxCachedFileSize, static.MaxCachedFileSize + 1, 3 << 20}
	for _, n := range sizes {
		files[fmt.Sprint(n)] = strings.Repeat("x", n)
	}

	site, _ := newSite(t, Config{Static: static.Config{Maps: []static.Map{{Prefix: "/", Dir: gatewaytest.WriteTree(t, files)}}}}, "route = ^/4096 addheader:X-Y: z")
	_, addr := start(t, loopbackConfig(), site)
	client := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}}
	defer client.CloseIdleConnections()

	for range 2 {
		for _, n := range sizes {
			resp, err := client.Get(fmt.Sprintf("http://%s/%d", addr, n))
			if err != nil {
				t.Fatal(err)
			}

			body, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if err != nil || len(body) != n || resp.ContentLength != int64(n) || len(bytes.Trim(body, "x")) > 0 {
				t.Errorf("%d bytes of %d (Content-Length %d), %v", len(body), n, resp.ContentLength, err)
			}
		}
	}
}

// If a file is truncated while it is being sent, the connection is aborted so that the client notices.
func TestTruncatedFileAbortsConnection(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"f": strings.Repeat("x", 8<<20)})
	site, _ := newSite(t, Config{Static: static.Config{Maps: []static.Map{{Prefix: "/", Dir: dir}}}})
	_, addr := start(t, loopbackConfig(), site)
	resp, err := http.Get("http://" + addr + "/f")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if err := os.Truncate(filepath.Join(dir, "f"), 6<<20); err != nil {
		t.Fatal(err)
	}
	n, err := io.Copy(io.Discard, resp.Body)
	if err == nil {
		t.Errorf("%d bytes and no error", n)
	}
}

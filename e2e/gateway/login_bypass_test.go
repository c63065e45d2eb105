//go:build integration

package gateway

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// TestAuthCannotBeBypassed checks that an unauthenticated client cannot read a protected file with any path encoding,
// method, HTTP version or header.
func TestAuthCannotBeBypassed(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "secret"), 0o755); err != nil {
		t.Fatal(err)
	}

	const secretText = "only for alice"
	harness.WriteFile(t, filepath.Join(dir, "secret", "file"), secretText)
	harness.WriteFile(t, filepath.Join(dir, "open"), "for everybody")
	v := startLoginNode(t, "static-map = /="+dir+"\nwebdav-mount = /dav="+dir+"\nroute = ^/(dav/)?secret basicauth:R,alice:wonderland\n"+
		"route = ^/dav setmodifier1:35\nroute = ^/dav last:\nroute = ^/(open|secret) last:\n")

	request := func(line, headers string) string {
		t.Helper()
		c, err := net.Dial("tcp", v.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		c.SetDeadline(time.Now().Add(20 * time.Second))
		fmt.Fprintf(c, "%s\r\nHost: localhost\r\nConnection: close\r\n%s\r\n", line, headers)
		resp, err := io.ReadAll(c)
		if err != nil && len(resp) == 0 {
			t.Errorf("no response to %q: %v", line, err)
		}
		return string(resp)
	}

	const alice = "Authorization: Basic YWxpY2U6d29uZGVybGFuZA==\r\n"
	for _, path := range []string{"/secret/file", "/dav/secret/file", "//secret//file"} {
		if got := request("GET "+path+" HTTP/1.1", alice); !strings.HasSuffix(got, secretText) {
			t.Errorf("authenticated response = %q for %s", got, path)
		}
	}

	var lines []string
	for _, path := range []string{
		"/secret/file", "//secret/file", "///secret/file", "/.//secret/file", "/./secret/file", "/secret//file", "/secret/./file", "/%73ecret/file", "/%2fsecret/file",
		"/open/../secret/file", "/open/%2e%2e/secret/file", "/open/.%2E/secret/file", "/open/..%2fsecret/file", "/open/%2e%2e%2f/secret/file", "/x//../secret/file", "/secret/x/../file",
		"/%2573ecret/file", "/open%00/../secret/file", "/secret%00/file", "/open/..;/secret/file", "/#/../secret/file", "/?/../secret/file", "/secret/file?", "/secret/file#",
		"http://localhost/secret/file", "http://localhost//secret/file", "http://elsewhere//open/%2e%2e/secret/file", "//localhost/secret/file", "secret/file", "*",
	} {
		lines = append(lines, "GET "+path+" HTTP/1.1", "GET /dav"+path+" HTTP/1.1")
	}

	for _, line := range []string{"get %s HTTP/1.1", "GET %s HTTP/1.0", "POST %s HTTP/1.1", "HEAD %s HTTP/1.1", "OPTIONS %s HTTP/1.1", "TRACE %s HTTP/1.1", "CONNECT %s HTTP/1.1", "COPY %s HTTP/1.1", "GET %s HTTP/0.9", "GET %s"} {
		lines = append(lines, fmt.Sprintf(line, "/secret/file"), fmt.Sprintf(line, "/dav/secret/file"))
	}

	for _, line := range lines {
		refusal := " 401 "
		if strings.HasPrefix(line, "get ") { // a lowercase method reaches no rule
			refusal = " 400 "
		}
		if got := request(line, ""); strings.Contains(got, secretText) || strings.Contains(line, " /secret/file HTTP/1") && !strings.Contains(got, refusal) {
			t.Errorf("%s returned %q", line, got)
		}
	}

	for _, headers := range []string{
		"Upgrade: websocket\r\n", "X-Original-URL: /open\r\n", "X-HTTP-Method-Override: GET\r\n", "REMOTE_USER: alice\r\n", "Remote-User: alice\r\n", "Expect: 100-continue\r\nContent-Length: 1\r\n",
		strings.Replace(alice, "Auth", "Proxy-Auth", 1), "HTTP_" + strings.ToUpper(alice[:13]) + alice[13:], alice + "Authorization: Basic eDp5\r\n", alice + "authorization:\r\n", strings.Replace(alice, ":", " :", 1),
		"Authorization: Basic YWxpY2U6\r\n", "Authorization: Basic YWxpY2U=\r\n", "Authorization: Basic YWxpY2U6d29uZGVybGFuZA==, Basic eDp5\r\n", "Authorization: Negotiate YWxpY2U6d29uZGVybGFuZA==\r\n",
	} {
		if got := request("GET /secret/file HTTP/1.1", headers); strings.Contains(got, secretText) {
			t.Errorf("request with header %q returned %q", headers, got)
		}
	}
}

//go:build integration

package serving

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// startNginx runs nginx in the current directory, with one server that has the given directives. It returns its address.
func startNginx(t *testing.T, directives string) (front string) {
	t.Helper()
	program := testenv.RequireProgram(t, "nginx")
	front = testenv.FreeAddr(t)
	writeSiteFile(t, "nginx.conf", fmt.Sprintf(`daemon off; master_process off; pid pid;
events {}
http {
	access_log off;
	client_body_temp_path 1; proxy_temp_path 2; uwsgi_temp_path 3; fastcgi_temp_path 4; scgi_temp_path 5;
	uwsgi_param REQUEST_URI $request_uri; uwsgi_param PATH_INFO $document_uri; uwsgi_param QUERY_STRING $query_string;
	server {
		listen %s;
		%s
	}
}
`, front, directives))

	nginx := exec.Command(program, "-e", "stderr", "-p", ".", "-c", "nginx.conf")
	nginx.Stderr = t.Output()
	nginx.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		nginx.Process.Kill()
		nginx.Wait()
	})

	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if c, err := net.Dial("tcp", front); err == nil {
			c.Close()
			break
		}
	}
	return front
}

// After an internal redirect, nginx sends the new PATH_INFO with the client's REQUEST_URI.
func TestInternalRedirectOfNginxDoesNotBypassLogin(t *testing.T) {
	enterSiteDir(t, nil)
	gateway := listenWith(t, "socket = ADDR\nroute = ^/(files/)?admin basicauth:r,ann:pw\nhttp-to = UPSTREAM")
	front := startNginx(t, `error_page 501 = /error;
		location /files/ { try_files $uri /index?from=files; }
		location / { uwsgi_pass `+gateway+`; }`)

	for _, c := range []struct{ target, header, want string }{
		{"/admin", "", "401 Authorization Required"},
		{"/admin?a=1", "Transfer-Encoding: x\r\n", "/error"},
		{"/files/admin?a=1", "", "/index?from=files"},
		{"/%61//b%2Fc%20d?e=%31+", "", "/%61//b%2Fc%20d?e=%31+"},
	} {
		request := fmt.Appendf(nil, "GET %s HTTP/1.1\r\nHost: a.test\r\n%s\r\n", c.target, c.header)
		if got := exchangeRaw(t, front, request); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestErrorPageOfNginxDoesNotUseItemOfOriginalURI(t *testing.T) {
	for name, rules := range rulesForOriginalURI {
		t.Run(name, func(t *testing.T) {
			gateway := listenWithPageCache(t, rules)
			front := startNginx(t, "error_page 413 = /error; location / { uwsgi_pass "+gateway+"; }")
			for i, c := range []struct{ header, want string }{
				{"Content-Length: 9999999999\r\n", "/error"},
				{"", "/home"},
				{"Content-Length: 9999999999\r\n", "/error"},
			} {
				request := fmt.Appendf(nil, "GET /home HTTP/1.1\r\nHost: a.test\r\n%s\r\n", c.header)
				if got := exchangeRaw(t, front, request); !strings.HasPrefix(got, c.want+" ") {
					t.Errorf("request %d: got %q, want the page %s", i+1, got, c.want)
				}
			}
		})
	}
}

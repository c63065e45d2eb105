//go:build integration

package gateway

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// startAuthServer starts a third-party server for the duration of the test and returns its address.
func startAuthServer(t *testing.T, program string, prepare func(dir, addr string) (*exec.Cmd, error)) (addr string) {
	t.Helper()
	testenv.RequireProgram(t, program)
	dir, addr := t.TempDir(), testenv.FreeAddr(t)
	cmd, err := prepare(dir, addr)
	if err != nil {
		t.Fatal(err)
	}
	testservers.Run(t, cmd, nil)
	return addr
}

// TestAuthExamplesProtectShare protects a WebDAV share with each of the four authentication methods, configured as in
// the uWSGI 1.9.9 release notes except for names and secrets. Only a client with a valid password or ticket has access.
func TestAuthExamplesProtectShare(t *testing.T) {
	kdc := testservers.StartKDC(t, "aes256-cts-hmac-sha1-96")
	for name, action := range map[string]string{
		"basicauth": "basicauth:CardDAV,alice:wonderland",
		"radius":    "radius:realm=Staff,server=" + startAuthServer(t, "freeradius", testservers.FreeRADIUS) + ",secret=" + testservers.Secret + ",message_authenticator=auto",
		"ldapauth":  "ldapauth:LDAP auth realm,url=ldap://" + startAuthServer(t, "slapd", testservers.OpenLDAP) + ";basedn=" + testservers.Base + ";binddn=" + testservers.Root + ";bindpw=" + testservers.RootPassword,
		"spnego":    "spnego:HTTP@localhost,keytab=" + kdc.Path("http.keytab"),
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			ini := fmt.Sprintf("[uwsgi]\nplugins = webdav\nhttp-socket-modifier1 = 35\nwebdav-mount = %s\nroute-run = %s\n", dir, action)
			c := harness.NewCluster(t, 1, ini, nil)
			c.StartAll()
			c.WaitReady()

			_, port, err := net.SplitHostPort(c.Nodes[0].HTTP)
			if err != nil {
				t.Fatal(err)
			}

			request := curlRequester(t, name, kdc, "http://localhost:"+port)
			harness.WaitUntil(t, "a login succeeds", func() bool { return request("good", "PROPFIND", "/", "") == http.StatusMultiStatus })
			for _, creds := range []string{"none", "bad"} {
				for _, method := range []string{"PROPFIND", "GET", "PUT", "MKCOL", "DELETE", "OPTIONS"} {
					if got := request(creds, method, "/a", "x"); got != http.StatusUnauthorized {
						t.Errorf("%s with credentials %s: status %d, want 401", method, creds, got)
					}
				}
			}

			if got := request("good", "PUT", "/card.vcf", "BEGIN:VCARD"); got != http.StatusCreated {
				t.Errorf("PUT: status %d, want 201", got)
			}
			if got := request("good", "GET", "/card.vcf", ""); got != http.StatusOK {
				t.Errorf("GET: status %d, want 200", got)
			}
			if text, err := os.ReadFile(filepath.Join(dir, "card.vcf")); err != nil || string(text) != "BEGIN:VCARD" {
				t.Errorf("stored file = %q, %v", text, err)
			}
		})
	}
}

// curlRequester returns a function that sends a request with curl and returns its status. The first argument of that
// function selects the credentials: "good", "bad" or "none".
func curlRequester(t *testing.T, scheme string, kdc *testservers.KDC, url string) func(creds, method, path, body string) int {
	testenv.RequireProgram(t, "curl")
	return func(creds, method, path, body string) (status int) {
		t.Helper()
		args := []string{"-sS", "-o", "/dev/null", "-w", "%{http_code}", "-X", method, url + path, "-H", "Depth: 0"}
		if body != "" {
			args = append(args, "--data-binary", body)
		}

		switch {
		case creds == "good" && scheme == "spnego":
			args = append(args, "--negotiate", "-u", ":")
		case creds == "good":
			args = append(args, "-u", testservers.User+":"+testservers.Password)
		case creds == "bad" && scheme == "spnego":
			args = append(args, "-H", "Authorization: Negotiate "+strings.Repeat("YIIB", 20))
		case creds == "bad":
			args = append(args, "-u", testservers.User+":looking-glass")
		}

		out, err := kdc.Command("curl", args...).CombinedOutput()
		if _, bad := fmt.Sscan(string(out), &status); err != nil || bad != nil {
			t.Logf("curl %q: %v %s", args, err, out)
			return 0
		}
		return status
	}
}

//go:build integration

package gateway

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// TestAuthServerOutageIsReportedOnce checks that the log and the status report an authentication server's outage and
// recovery once each, not once per login.
func TestAuthServerOutageIsReportedOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		program, action string
		prepare         func(dir, addr string) (*exec.Cmd, error)
	}{
		"radius":          {"freeradius", "radius:realm=R,server=%s,secret=" + testservers.Secret + ",message_authenticator=auto,timeout=1,cache=0", testservers.FreeRADIUS},
		"radius over TLS": {"freeradius", "radius:realm=R,server=%s,transport=tls,ca=DIR/ca.pem,cert=DIR/client.pem,key=DIR/client.key,timeout=1,cache=0", testservers.FreeRADIUSOverTLS},
		"ldapauth":        {"slapd", "ldapauth:R,url=ldap://%s;basedn=" + testservers.Base + ";binddn=" + testservers.Root + ";bindpw=" + testservers.RootPassword + ";cache=0", testservers.OpenLDAP},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.RequireProgram(t, tt.program)
			dir, addr := t.TempDir(), testenv.FreeAddr(t)
			cmd, err := tt.prepare(dir, addr)
			if err != nil {
				t.Fatal(err)
			}

			restart := exec.Command(cmd.Path, cmd.Args[1:]...)
			server := testservers.Run(t, cmd, nil)
			v := startLoginNode(t, "route = ^/login "+strings.ReplaceAll(fmt.Sprintf(tt.action, addr), "DIR", dir)+"\n")
			login := func() int {
				status, _ := v.get("/login", testservers.User, testservers.Password)
				return status
			}

			harness.WaitUntil(t, "a login succeeds", func() bool { return login() == http.StatusOK })
			countLogged := func(what string) int { return strings.Count(v.node.Log.String(), what) }
			serverStatus := func() api.AuthServer {
				t.Helper()
				s, err := v.node.Status()
				if err != nil || len(s.Auth) != 1 || len(s.Auth[0].Servers) != 1 {
					t.Fatalf("status does not list one auth server: %+v, %v", s.Auth, err)
				}
				return s.Auth[0].Servers[0]
			}
			was := countLogged("authentication server is down") // the server may have been slow to start

			server.Kill()
			for range 20 {
				if got := login(); got != http.StatusServiceUnavailable {
					t.Errorf("login with the server down: status %d, want 503", got)
				}
			}

			if s := serverStatus(); s.Error == "" || s.Since.IsZero() {
				t.Errorf("status of a stopped server = %+v", s)
			}
			testservers.Run(t, restart, nil)
			harness.WaitUntil(t, "a login succeeds again", func() bool { return login() == http.StatusOK })
			if s := serverStatus(); s.Error != "" || s.Since.IsZero() {
				t.Errorf("status of a recovered server = %+v", s)
			}
			harness.WaitUntil(t, "the recovery is logged", func() bool { return countLogged("authentication server recovered") > was })
			if down, back := countLogged("authentication server is down")-was, countLogged("authentication server recovered")-was; down != 1 || back != 1 {
				t.Errorf("logged %d outages and %d recoveries, want one of each", down, back)
			}
		})
	}
}

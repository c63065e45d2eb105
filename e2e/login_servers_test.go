//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testservers"
)

// TestLoginServersComeAndGo: the log and cohort status tell of a server that goes down, and of its return, once each and not with
// every login.
func TestLoginServersComeAndGo(t *testing.T) {
	for name, tt := range map[string]struct {
		program, action string
		prepare         func(dir, addr string) (*exec.Cmd, error)
	}{
		"radius":          {"freeradius", "radius:realm=R,server=%s,secret=" + testservers.Secret + ",message_authenticator=auto,timeout=1,cache=0", testservers.FreeRADIUS},
		"radius over TLS": {"freeradius", "radius:realm=R,server=%s,transport=tls,ca=DIR/ca.pem,cert=DIR/client.pem,key=DIR/client.key,timeout=1,cache=0", testservers.FreeRADIUSOverTLS},
		"ldapauth":        {"slapd", "ldapauth:R,url=ldap://%s;basedn=" + testservers.Base + ";binddn=" + testservers.Root + ";bindpw=" + testservers.RootPassword + ";cache=0", testservers.OpenLDAP},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Program(t, tt.program)
			dir, addr := t.TempDir(), testenv.Addr(t)
			cmd, err := tt.prepare(dir, addr)
			if err != nil {
				t.Fatal(err)
			}
			again := exec.Command(cmd.Path, cmd.Args[1:]...)
			server := testservers.Run(t, cmd, nil)
			v := loginCrew(t, "route = ^/login "+strings.ReplaceAll(fmt.Sprintf(tt.action, addr), "DIR", dir)+"\n")
			login := func() int {
				status, _ := v.get("/login", testservers.User, testservers.Password)
				return status
			}
			until(t, "a login comes in", func() bool { return login() == http.StatusOK })
			told := func(what string) int { return strings.Count(v.node.log.String(), what) }
			known := func() api.AuthServer {
				t.Helper()
				s, err := v.node.status()
				if err != nil || len(s.Auth) != 1 || len(s.Auth[0].Servers) != 1 {
					t.Fatalf("the status has no server: %+v, %v", s.Auth, err)
				}
				return s.Auth[0].Servers[0]
			}
			was := told("a login server is down") // it may have been late

			server.Kill()
			for range 20 {
				if got := login(); got != http.StatusServiceUnavailable {
					t.Errorf("without a server a login is answered %d", got)
				}
			}
			if s := known(); s.Down == "" || s.Since.IsZero() {
				t.Errorf("the status has %+v of a server that is gone", s)
			}
			testservers.Run(t, again, nil)
			until(t, "a login comes in again", func() bool { return login() == http.StatusOK })
			if s := known(); s.Down != "" || s.Since.IsZero() {
				t.Errorf("the status has %+v of a server that is back", s)
			}
			until(t, "the log tells of it", func() bool { return told("a login server is back") > was })
			if down, back := told("a login server is down")-was, told("a login server is back")-was; down != 1 || back != 1 {
				t.Errorf("the log tells %d times that the server is down, and %d times that it is back", down, back)
			}
		})
	}
}

//go:build integration

package ldap

import (
	"os/exec"
	"strings"
	"testing"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv"
)

// OpenLDAP's ldapsearch and ldapwhoami must reach the same result as the backend.
func TestResultsMatchOpenLDAPClients(t *testing.T) {
	ldapsearch, ldapwhoami := testenv.RequireProgram(t, "ldapsearch"), testenv.RequireProgram(t, "ldapwhoami")
	s := newServer(t)
	d := newTestBackend(t, "url="+s.plain)
	for _, creds := range [][2]string{{"alice", "wonderland"}, {"alice", "looking-glass"}, {"nobody", "wonderland"}, {"we*ird(1)", "odd"}, {"jürgen", "straße"}} {
		out, err := exec.Command(ldapsearch, "-x", "-LLL", "-o", "ldif-wrap=no", "-H", s.plain, "-D", proxy, "-w", "proxy;pw", "-b", users, "(uid="+goldap.EscapeFilter(creds[0])+")", "1.1").CombinedOutput()
		if err != nil {
			t.Fatalf("ldapsearch: %v\n%s", err, out)
		}

		found := strings.Contains(string(out), "dn:")
		in := found && exec.Command(ldapwhoami, "-x", "-H", s.plain, "-D", "uid="+goldap.EscapeDN(creds[0])+","+users, "-w", creds[1]).Run() == nil
		want := auth.Reject
		if in {
			want = auth.Accept
		}

		if got := login(t, d, creds[0], creds[1]); got.Outcome != want {
			t.Errorf("%s with %s is %s (reason %q); ldapsearch found an entry: %t, ldapwhoami succeeded: %t", creds[0], creds[1], got.Outcome, got.Reason, found, in)
		}
	}
}

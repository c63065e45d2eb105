//go:build integration

package radius

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv"
)

// FreeRADIUS's radclient must reach the same result as the backend.
func TestResultsMatchRadclient(t *testing.T) {
	radclient := testenv.RequireProgram(t, "radclient")
	f := startFreeRADIUS(t, false)
	for _, proto := range []struct{ ours, theirs string }{{"pap", "User-Password"}, {"chap", "CHAP-Password"}, {"mschapv2", "MS-CHAP-Password"}} {
		b := testBackend(t, ruleArgs(f.strict, "proto="+proto.ours))
		for _, creds := range [][2]string{{"alice", "wonderland"}, {"alice", "Wonderland"}, {"nobody", "wonderland"}, {"jürgen", "pässwörd"}, {"sixteen", "0123456789abcdef"}} {
			cmd := exec.Command(radclient, "-r", "1", "-t", "20", f.strict, "auth", secret)
			cmd.Stdin = strings.NewReader(fmt.Sprintf("User-Name = %q, %s = %q, Message-Authenticator = 0x00\n", creds[0], proto.theirs, creds[1]))
			out, _ := cmd.CombinedOutput() // exits non-zero if the login fails
			accepted, refused := strings.Contains(string(out), "Received Access-Accept"), strings.Contains(string(out), "Received Access-Reject")
			got := login(b, creds[0], creds[1]).Outcome
			if accepted == refused || accepted != (got == auth.Accept) || refused != (got == auth.Reject) {
				t.Errorf("%s: %s with %s is %s in the backend, but radclient printed\n%s", proto.ours, creds[0], creds[1], got, out)
			}
		}
	}
}

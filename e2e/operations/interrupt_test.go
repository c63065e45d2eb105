//go:build integration

package operations

import (
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// The first command runs under a shell on a pseudoterminal, as with ssh -t. Once it has ended, the second is admitted.
func TestRestartAndRolloutEndByTerminalOrAsRefusalAdvises(t *testing.T) {
	t.Parallel()
	script := testenv.RequireProgram(t, "script")
	daemon := "sleep 1000"
	const ini = "[cohort]\nattach-daemon2 = name=a,cmd="
	c := harness.StartWithOwnFiles(t, ini+daemon+"\n", nil)
	n1 := c.Nodes[0]
	advice := regexp.MustCompile("`sudo (kill (\\d+))` on n1")

	for _, command := range []string{"daemons restart a", "reload --all"} {
		for _, end := range []string{"advice", "Ctrl-C", "lost terminal", "repeated SIGHUP"} {
			t.Logf("%s, ended by %s", command, end)
			waitForHealthyDaemons(c, 3)
			if command == "reload --all" {
				daemon += "0"
				for _, p := range c.Nodes {
					harness.WriteFile(t, p.Config, ini+daemon+"\n")
				}
			}

			terminal := n1.AppCommand(script, "-qec", harness.Binary+" --data "+n1.Data+" "+command+" --settle 1h && echo next", "/dev/null")
			keyboard, err := terminal.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			terminal.Launch()
			if command == "reload --all" {
				n1.WaitAdminOutput("daemons", daemon)
			} else {
				terminal.WaitOutput("a on n1: healthy")
			}

			refused := c.Nodes[1].StartAdmin(command)
			refused.Expect(1, "is in progress")
			match := advice.FindStringSubmatch(refused.ErrOut.String())
			if match == nil {
				t.Fatalf("the refusal names no way out: %s", &refused.ErrOut)
			}

			switch end {
			case "advice":
				runRecipe(c, match[1], 0)
			case "Ctrl-C":
				io.WriteString(keyboard, "\x03")
			case "lost terminal":
				terminal.Process.Kill()
			case "repeated SIGHUP":
				runRecipe(c, "for i in $(seq 2000); do kill -HUP "+match[2]+" || break; done", 0)
			}

			harness.WaitUntil(t, "the command exits", func() bool {
				return !slices.ContainsFunc(c.Processes(), func(p harness.Process) bool { return strings.Contains(p.Command, "--settle 1h") })
			})
			runRecipe(c, "ssh -t n2 cohort "+command+" --settle 100ms", 0)
		}
	}
}

//go:build integration

package e2e

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

// TestDocumentedProcedureResolvesRollback lets n3 commit one history with n1 and, after a rollback, another with n2.
// n1 is paused instead of killed, so that it keeps its history whichever terms the elections use.
func TestDocumentedProcedureResolvesRollback(t *testing.T) {
	c := startRecoveryCluster(t)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	write := func(p *nodeProcess) {
		t.Helper()
		waitUntil(t, p.name+" can write", func() bool {
			_, err := p.cache(api.CacheRequest{Verb: "inc", Key: "other"})
			return err == nil
		})
	}

	n2.kill()
	write(n3)
	n3.signal(syscall.SIGSTOP)
	must(exec.Command("cp", "-a", n3.data, n3.data+".image").Run())
	n3.signal(syscall.SIGCONT)
	write(n3)

	waitUntil(t, "n1 is lord", func() bool { return c.lord() == n1 })
	waitUntil(t, "n1 steps down", func() bool { // it refuses until it knows that n3 can take over
		_, code := c.cohort("step-down", "l", "--to", "n3", "--data", n1.data)
		return code == 0
	})
	waitUntil(t, "n3 is lord", func() bool { return c.lord() == n3 })

	write(n1)
	epoch := c.epoch(n3)
	n1.signal(syscall.SIGSTOP)
	n3.kill()
	must(os.RemoveAll(n3.data))
	must(os.Rename(n3.data+".image", n3.data))
	n2.start()
	n3.start()

	waitUntil(t, "n2 is lord", func() bool {
		s, err := n2.status()
		return err == nil && s.Legions[0].IsLord
	})
	write(n2)
	epoch = max(epoch, c.epoch(n2))
	n1.signal(syscall.SIGCONT)

	waitUntil(t, "n3 exits", func() bool { return !n3.running() })
	for _, p := range []*nodeProcess{n1, n2} {
		waitUntil(t, "the status of "+p.name+" lists which nodes agree", func() bool {
			out, code := c.cohort("status", "--data", p.data)
			return code != 0 && strings.Contains(out, "rollback-unresolved on n3") && strings.Contains(strings.Join(strings.Fields(out), " "), "[n1] [n2]")
		})
	}

	n2.stop() // releases the lease, if it still has it
	n2.start()
	waitUntil(t, "n2 reports the problem again", func() bool {
		out, _ := c.cohort("status", "--data", n2.data)
		return strings.Contains(out, "rollback-unresolved on n3")
	})

	for until := time.Now().Add(8 * time.Second); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		if p := c.lord(); p != nil {
			t.Fatalf("%s is lord, want no lord", p.name)
		}
	}

	out, _ := c.cohort("status", "--data", n1.data)
	if strings.Contains(out, "memory and disk") {
		t.Error("the status blames the hardware")
	}

	page, err := os.ReadFile("../docs/guides/recovery.md")
	must(err)
	_, script, _ := strings.Cut(string(page), "To keep n2:\n\n```sh\n")
	script, _, _ = strings.Cut(script, "```")

	for line := range strings.Lines(script) {
		command, nodes, _ := strings.Cut(line, "# on ")
		for name := range strings.FieldsSeq(nodes) {
			p := map[string]*nodeProcess{"n1": n1, "n2": n2, "n3": n3}[name]
			switch args := strings.Fields(strings.ReplaceAll(command, "/var/lib/cohort", p.data)); {
			case args[0] == "cohort":
				c.expectCommand(0, "", args[1:]...)
			case args[0] == "mv":
				must(os.Rename(args[1], args[2]))
			case args[1] == "start":
				p.start()
			case args[1] != "stop":
				t.Fatalf("unknown command %q", command)
			case p.running():
				p.stop()
			}
		}
	}

	waitUntil(t, "three voters are healthy", func() bool {
		s, err := n1.status()
		_, code := c.cohort("status", "--data", n1.data)
		return err == nil && code == 0 && len(s.RaftGroups[0].Voters) == 3 && len(s.RaftGroups[1].Voters) == 3
	})
	if now := c.epoch(c.waitLord()); now <= epoch {
		t.Errorf("epoch %d, want more than %d", now, epoch)
	}
	c.wantVisits(30)
}

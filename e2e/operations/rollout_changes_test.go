//go:build integration

package operations

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// awaitFile waits until a file in the cluster's directory contains text.
func awaitFile(c *harness.Cluster, name, text string) {
	c.T.Helper()
	harness.WaitUntil(c.T, name+" contains "+text, func() bool {
		data, _ := os.ReadFile(filepath.Join(c.Dir, name))
		return strings.Contains(string(data), text)
	})
}

func TestReloadRefusesMoveFromRunningLegion(t *testing.T) {
	t.Parallel()
	ini := func(legion string) string {
		return strings.ReplaceAll("[cohort]\nlogto = %d/log\nlegion = NAME $(VALOR)\nlegion-timing = NAME lease=30s\n"+
			"legion-attach-daemon2 = NAME name=job,cmd=sh job\ncron2 = legion=NAME,name=report,every=1h true\n", "NAME", legion)
	}

	const job = `flock -n -E 9 single sh -c 'echo $COHORT_LEGION >>started; exec sleep 1000'; [ $? != 9 ] || touch overlap`
	c := harness.StartWithOwnFiles(t, ini("a"), map[string]string{"job": job})
	awaitFile(c, "started", "a")
	n1 := c.Nodes[0]

	const refusal = "legion a would lose daemon job to legion b and cron job report to legion b"
	reloadAllWith(c, ini("b"), 1, refusal+".*`cohort legion stop a`.*no node was reloaded")
	for _, command := range []string{"reload", "upgrade", "upgrade --all"} {
		out, code := c.Cohort(append(strings.Fields(command), "--data", n1.Data)...)
		if code != 1 || !strings.Contains(out, refusal) {
			t.Fatalf("%s: exit code %d: %s", command, code, out)
		}
	}

	n1.Signal(syscall.SIGHUP)
	awaitFile(c, "n1/log", refusal)
	if s, err := n1.Status(); err != nil || s.Upgrade != nil {
		t.Fatalf("after the refusals: %+v, %v", s.Upgrade, err)
	}

	n1.StartAdmin("legion stop a").Expect(0, "")
	reloadAllWith(c, ini("b"), 0, "", "--settle", "1s")
	awaitFile(c, "started", "b")
	n1.StartAdmin("legion start a").Expect(0, "")
	c.WaitHealthy()
	if _, err := os.Stat(filepath.Join(c.Dir, "overlap")); err == nil {
		t.Fatal("two copies ran")
	}

	reloadAllWith(c, ini("c"), 1, "`cohort legion stop b`.*the stop of a removed legion")
	n1.StartAdmin("reload --force").Expect(0, "")
	awaitFile(c, "n1/log", "--force allows a move between legions")
	reloadAllWith(c, ini("c"), 0, "", "--force")
}

func TestReloadRefusesMoveUntilLegionIsVacant(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-lord = web cmd:echo lord >>hooks\n" +
		"legion-unlord = web cmd:echo stopping >>hooks; while [ -e hold ]; do sleep 0.05; done\nlegion-on-stop-failure = continue\n"
	c := harness.StartWithOwnFiles(t, ini, nil)
	harness.WaitUntil(t, "n3 is lord", func() bool { return c.Lord() == c.Nodes[2] })
	awaitFile(c, "hooks", "lord")

	harness.WriteFile(t, filepath.Join(c.Dir, "hooks"), "")
	harness.WriteFile(t, filepath.Join(c.Dir, "hold"), "")
	defer os.Remove(filepath.Join(c.Dir, "hold"))

	c.Nodes[0].StartAdmin("legion stop web")
	awaitFile(c, "hooks", "stopping")
	reloadAllWith(c, strings.ReplaceAll(ini, "web", "www"), 1, "legion web would lose lord hook echo.*no node was reloaded")
}

func TestReloadRefusesMoveWithoutQuorum(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-attach-daemon = web sleep 1000\n"
	c := harness.StartWithOwnFiles(t, ini, nil)
	n1 := c.Nodes[0]
	n1.StartAdmin("legion stop web").Expect(0, "")
	c.Nodes[1].Signal(syscall.SIGKILL)
	c.Nodes[2].Signal(syscall.SIGKILL)

	harness.WriteFile(t, n1.Config, strings.ReplaceAll(ini, "web", "www"))
	out, code := c.Cohort("reload", "--data", n1.Data)
	if code != 1 || !strings.Contains(out, "has a quorum") || strings.Contains(out, "legion stop") {
		t.Fatalf("exit code %d: %s", code, out)
	}
}

func TestRolloutAppliesInheritedSettings(t *testing.T) {
	t.Parallel()
	ini := "[cohort]\nlegion = web $(VALOR)\nlegion = jobs $(VALOR)\nlegion = idle $(VALOR)\n" +
		"legion-timing = web lease=30s\nlegion-timing = jobs lease=30s\nlegion-timing = idle lease=30s\n" +
		"attach-daemon = sh %d/../report own && exec sleep 1000\n" +
		"legion-attach-daemon = web sh %d/../report web && exec sleep 1000\n" +
		"cron2 = legion=jobs,every=1s sh %d/../report cron\n"

	const report = `echo "$1 $A $B ${VALOR-unset} $(umask) $(basename "$(pwd -P)")" >>"$(dirname "$0")/seen"`
	c := harness.StartWithOwnFiles(t, ini, map[string]string{"report": report})
	awaitAllLordships(c.Nodes[2])

	envdir := t.TempDir()
	ini += "env = A=a\nenvdir = " + envdir + "\nunenv = VALOR\numask = 027\nchdir = %d\n"
	for _, value := range []string{"first", "second"} {
		harness.WriteFile(t, filepath.Join(envdir, "B"), value)
		reloadAllWith(c, ini, 0, `\A(waiting for cron job [^\n]*\n)*n3  reloaded [^\n]*still lord of idle`, "--settle", "500ms")
		for _, program := range []string{"own", "web", "cron"} {
			awaitFile(c, "seen", program+" a "+value+" unset 0027 n3")
		}
	}

	out, code := c.Cohort("upgrade", "--all", "--settle", "0", "--data", c.Nodes[0].Data)
	if code != 0 || strings.Contains(out, "changed:") || !strings.Contains(out, "daemons kept: 2") {
		t.Fatalf("upgrade with the same values: exit code %d: %s", code, out)
	}
}

func TestRolloutReportsCronJobsThatItStops(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\ndaemons-stop-grace = 1s\n" +
		"cron2 = legion=web,name=backup,every=8760h sh job\n" +
		"cron2 = legion=web,name=hung,every=8760h trap '' TERM; sh job\n" +
		"cron2 = name=local,every=8760h sh job\n"
	const job = "echo $COHORT_JOB >>started; exec sleep 1000"

	for name, drained := range map[string]bool{"lord stays": false, "lord moves": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.StartWithOwnFiles(t, ini, map[string]string{"job": job})
			lord := c.Nodes[2]
			awaitAllLordships(lord)
			for _, name := range []string{"backup", "hung", "local"} {
				lord.StartAdmin("cron run " + name)
				awaitFile(c, "started", name)
			}

			out, code := c.Cohort("upgrade", "--data", lord.Data)
			if code != 0 || strings.Contains(out, "stopped") {
				t.Fatalf("upgrade without a change: exit code %d: %s", code, out)
			}

			if drained {
				lord.StartAdmin("drain --wait 1h")
				lord.WaitAdminOutput("status --json", `"draining": true`)
			}

			reloadAllWith(c, ini+"env = A=a\n", 0, `new configuration\n +changed: job backup of legion web was stopped\n`+
				` +changed: job hung of legion web was stopped\nn\d`, "--no-wait")
			for _, name := range []string{"backup", "hung"} {
				c.Nodes[0].WaitAdminOutput("cron history "+name, "interrupted.*a reload stopped it")
			}
			lord.WaitAdminOutput("cron history local", "running")
		})
	}
}

func TestRolloutWaitsForCronJobsOfChangedLegion(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-attach-daemon = web sleep 1000\n" +
		"cron2 = legion=web,name=backup,every=8760h sh job\n"
	const job = "echo started >state; while [ ! -e finish ]; do sleep 0.05; done; echo finished >state; rm finish"
	c := harness.StartWithOwnFiles(t, ini, map[string]string{"job": job})
	lord := c.Nodes[2]

	for _, step := range []struct{ command, ini string }{
		{"reload", strings.Replace(ini, "1000", "2000", 1)},
		{"upgrade", ini},
		{"reload", "[cohort]\n"},
	} {
		awaitAllLordships(lord)
		c.WaitHealthy()
		lord.StartAdmin("cron run backup")
		awaitFile(c, "state", "started")

		before, _ := c.Nodes[0].Status()
		for _, p := range c.Nodes {
			harness.WriteFile(t, p.Config, step.ini)
		}
		rollout := c.Nodes[0].StartAdmin(step.command + " --all --settle 0")
		harness.WaitUntil(t, "the rollout waits or ends", func() bool { return rollout.ErrOut.String() != "" || rollout.Exited() })
		if s, err := c.Nodes[0].Status(); err != nil || !reflect.DeepEqual(s.Upgrade, before.Upgrade) {
			t.Errorf("%s: n1 has the reload %+v (%v) during the wait, want %+v", step.command, s.Upgrade, err, before.Upgrade)
		}

		harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
		rollout.Expect(0, "waiting for cron job backup of legion web")
		awaitFile(c, "state", "finished")
	}
}

// awaitAllLordships waits until the node is lord of all its legions.
func awaitAllLordships(p *harness.Node) {
	harness.WaitUntil(p.Cluster.T, p.Name+" is lord", func() bool {
		s, err := p.Status()
		for _, l := range s.Legions {
			if !l.IsLord {
				return false
			}
		}
		return err == nil
	})
}

func TestRolloutOfBadEnvironmentStopsAtLord(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-attach-daemon = web exec sleep $TIME\n"
	c := harness.StartWithOwnFiles(t, ini+"env = TIME=1000\n", nil)
	awaitAllLordships(c.Nodes[2])
	reloadAllWith(c, ini+"env = TIME=bad\n", 1, "^n3  failed: .*^n1  skipped\nn2  skipped.*legion web runs on n2", "--settle", "10s")
}

func TestRolloutKeepsLeasesOfLockClients(t *testing.T) {
	t.Parallel()
	const ini = plainGateway + "lock-max-lease = "
	c := harness.StartWithOwnFiles(t, ini+"2m\n", nil)
	lock := func(node int, options string) *harness.Command {
		return c.Nodes[node].LockScript(options+" --data "+c.Nodes[node].Data, harness.IdleScript)
	}

	holder := lock(0, "long --lease 1m").WaitOutput("ready")
	waiter := lock(1, "long --lease 1m")
	lock(2, "long")
	c.WaitWaiters("long", 2)
	lock(2, "short").WaitOutput("ready")

	for _, lower := range []string{plainGateway, ini + "59s\n"} {
		reloadAllWith(c, lower, 1, `^n1  failed: [^\n]*lock long.*^n2  failed: [^\n]*lock long.*--force.*^n3  skipped`)
	}
	reloadAllWith(c, ini+"1m\n", 0, "^n3  reloaded")
	if holder.Exited() || waiter.Exited() {
		t.Fatal("a client has exited")
	}

	reloadAllWith(c, plainGateway, 0, "^n3  reloaded", "--force")
	waiter.Expect(2, "lock-max-lease")
	reloadAllWith(c, plainGateway, 0, "^n3  reloaded") // the remaining holder does not block other changes
}

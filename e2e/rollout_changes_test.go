//go:build integration

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// awaitFile waits until a file in the cluster's directory contains text.
func (c *testCluster) awaitFile(name, text string) {
	c.t.Helper()
	waitUntil(c.t, name+" contains "+text, func() bool {
		data, _ := os.ReadFile(filepath.Join(c.dir, name))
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
	c := startRolloutCluster(t, ini("a"), map[string]string{"job": job})
	c.awaitFile("started", "a")
	n1 := c.nodes[0]

	const refusal = "legion a would lose daemon job to legion b and cron job report to legion b"
	c.reloadAllWith(ini("b"), 1, refusal+".*`cohort legion stop a`.*no node was reloaded")
	for _, command := range []string{"reload", "upgrade", "upgrade --all"} {
		out, code := c.cohort(append(strings.Fields(command), "--data", n1.data)...)
		if code != 1 || !strings.Contains(out, refusal) {
			t.Fatalf("%s: exit code %d: %s", command, code, out)
		}
	}

	n1.signal(syscall.SIGHUP)
	c.awaitFile("n1/log", refusal)
	if s, err := n1.status(); err != nil || s.Upgrade != nil {
		t.Fatalf("after the refusals: %+v, %v", s.Upgrade, err)
	}

	n1.startAdmin("legion stop a").expect(0, "")
	c.reloadAllWith(ini("b"), 0, "", "--settle", "1s")
	c.awaitFile("started", "b")
	n1.startAdmin("legion start a").expect(0, "")
	c.waitUntilHealthy()
	if _, err := os.Stat(filepath.Join(c.dir, "overlap")); err == nil {
		t.Fatal("two copies ran")
	}

	c.reloadAllWith(ini("c"), 1, "`cohort legion stop b`.*the stop of a removed legion")
	n1.startAdmin("reload --force").expect(0, "")
	c.awaitFile("n1/log", "--force allows a move between legions")
	c.reloadAllWith(ini("c"), 0, "", "--force")
}

func TestReloadRefusesMoveUntilLegionIsVacant(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-timing = web lease=30s\nlegion-lord = web cmd:echo lord >>hooks\n" +
		"legion-unlord = web cmd:echo stopping >>hooks; while [ -e hold ]; do sleep 0.05; done\n"
	c := startRolloutCluster(t, ini, nil)
	waitUntil(t, "n3 is lord", func() bool { return c.lord() == c.nodes[2] })
	c.awaitFile("hooks", "lord")

	writeFile(t, filepath.Join(c.dir, "hooks"), "")
	writeFile(t, filepath.Join(c.dir, "hold"), "")
	defer os.Remove(filepath.Join(c.dir, "hold"))

	c.nodes[0].startAdmin("legion stop web")
	c.awaitFile("hooks", "stopping")
	c.reloadAllWith(strings.ReplaceAll(ini, "web", "www"), 1, "legion web would lose lord hook echo.*no node was reloaded")
}

func TestReloadRefusesMoveWithoutQuorum(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion = web $(VALOR)\nlegion-attach-daemon = web sleep 1000\n"
	c := startRolloutCluster(t, ini, nil)
	n1 := c.nodes[0]
	n1.startAdmin("legion stop web").expect(0, "")
	c.nodes[1].signal(syscall.SIGKILL)
	c.nodes[2].signal(syscall.SIGKILL)

	writeFile(t, n1.config, strings.ReplaceAll(ini, "web", "www"))
	out, code := c.cohort("reload", "--data", n1.data)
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
	c := startRolloutCluster(t, ini, map[string]string{"report": report})
	c.nodes[2].awaitAllLordships()

	envdir := t.TempDir()
	ini += "env = A=a\nenvdir = " + envdir + "\nunenv = VALOR\numask = 027\nchdir = %d\n"
	for _, value := range []string{"first", "second"} {
		writeFile(t, filepath.Join(envdir, "B"), value)
		c.reloadAllWith(ini, 0, `\An3  reloaded [^\n]*still lord of idle`, "--settle", "500ms")
		for _, program := range []string{"own", "web", "cron"} {
			c.awaitFile("seen", program+" a "+value+" unset 0027 n3")
		}
	}

	out, code := c.cohort("upgrade", "--all", "--settle", "0", "--data", c.nodes[0].data)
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
			c := startRolloutCluster(t, ini, map[string]string{"job": job})
			lord := c.nodes[2]
			lord.awaitAllLordships()
			for _, name := range []string{"backup", "hung", "local"} {
				lord.startAdmin("cron run " + name)
				c.awaitFile("started", name)
			}

			out, code := c.cohort("upgrade", "--data", lord.data)
			if code != 0 || strings.Contains(out, "stopped") {
				t.Fatalf("upgrade without a change: exit code %d: %s", code, out)
			}

			if drained {
				lord.startAdmin("drain --wait 1h")
				lord.awaitAdminOutput("status --json", `"draining": true`)
			}

			c.reloadAllWith(ini+"env = A=a\n", 0, `new configuration\n +changed: job backup of legion web was stopped\n`+
				` +changed: job hung of legion web was stopped\nn\d`)
			for _, name := range []string{"backup", "hung"} {
				c.nodes[0].awaitAdminOutput("cron history "+name, "interrupted.*a reload stopped it")
			}
			lord.awaitAdminOutput("cron history local", "running")
		})
	}
}

// awaitAllLordships waits until the node is lord of all its legions.
func (p *nodeProcess) awaitAllLordships() {
	waitUntil(p.cluster.t, p.name+" is lord", func() bool {
		s, err := p.status()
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
	c := startRolloutCluster(t, ini+"env = TIME=1000\n", nil)
	c.nodes[2].awaitAllLordships()
	c.reloadAllWith(ini+"env = TIME=bad\n", 1, "^n3  failed: .*^n1  skipped\nn2  skipped.*legion web runs on n2", "--settle", "10s")
}

func TestRolloutKeepsLeasesOfLockClients(t *testing.T) {
	t.Parallel()
	const ini = plainGateway + "lock-max-lease = "
	c := startRolloutCluster(t, ini+"2m\n", nil)
	lock := func(node int, options string) *lockProcess {
		return c.nodes[node].lockScript(options+" --data "+c.nodes[node].data, idleScript)
	}

	holder := lock(0, "long --lease 1m").awaitOutput("ready")
	waiter := lock(1, "long --lease 1m")
	lock(2, "long")
	c.awaitWaiters("long", 2)
	lock(2, "short").awaitOutput("ready")

	for _, lower := range []string{plainGateway, ini + "59s\n"} {
		c.reloadAllWith(lower, 1, `^n1  failed: [^\n]*lock long.*^n2  failed: [^\n]*lock long.*--force.*^n3  skipped`)
	}
	c.reloadAllWith(ini+"1m\n", 0, "^n3  reloaded")
	if holder.exited() || waiter.exited() {
		t.Fatal("a client has exited")
	}

	c.reloadAllWith(plainGateway, 0, "^n3  reloaded", "--force")
	waiter.expect(2, "lock-max-lease")
	c.reloadAllWith(plainGateway, 0, "^n3  reloaded") // the remaining holder does not block other changes
}

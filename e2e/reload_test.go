//go:build integration

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/internal/testenv"
)

// hangUpWithExec starts a reload that uses execve, by first adding an option that cannot be swapped.
func (p *nodeProcess) hangUpWithExec() {
	c := p.cluster
	c.t.Helper()
	ini, err := os.ReadFile(c.file)
	if err != nil {
		c.t.Fatal(err)
	}

	// An earlier reload may be reading the file.
	writeFile(c.t, c.file+".new", fmt.Sprintf("%s\nalarm = unused%d log:\n", ini, len(ini)))
	if err := os.Rename(c.file+".new", c.file); err != nil {
		c.t.Fatal(err)
	}
	p.signal(syscall.SIGHUP)
}

// TestReloadUnderLoadLosesNothing repeatedly reloads a lord under HTTP load. No request may fail, no acknowledged write
// may be lost, and the daemons and other nodes must be unaffected. An invalid configuration changes nothing.
func TestReloadUnderLoadLosesNothing(t *testing.T) {
	c := startUpgradeCluster(t, 3)
	const ini = upgradeIni + "disable-logging = true\n"
	lord := c.nodes[0]
	before := c.awaitAllDaemons(lord)
	guardians := len(lord.children())
	changes := c.nodes[1].counter("legion.l.lord_changes")
	load := startHTTPLoad(lord.http, "/load", 6, false)

	lasted, start := true, heartbeat.Now()
	checkUnchanged := func(when string, after api.Status) {
		t.Helper()
		err := checkPreserved(before, after)
		if err != nil && !c.excusedByStall(start, err) {
			t.Fatalf("%s: %v", when, err)
		} else if err != nil {
			waitUntil(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
			before, lasted = c.awaitAllDaemons(lord), false
		}
		start = heartbeat.Now()
	}

	hangUp := func(reloads int) {
		t.Helper()
		lord.signal(syscall.SIGHUP)
		waitUntil(t, "the reload completes", func() bool {
			s, err := lord.status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == reloads && s.Upgrade.Ready
		})
		checkUnchanged(fmt.Sprintf("after reload %d", reloads), c.awaitAllDaemons(lord))
	}

	writeFile(t, c.file, ini)
	hangUp(1)
	writeFile(t, c.file, ini+"legion-scroll = l later\n")
	hangUp(2)

	scroll := func() string {
		s, err := lord.status()
		if err != nil {
			return err.Error()
		}

		i := slices.IndexFunc(s.Legions[0].Members, func(m api.LegionMember) bool { return m.Node == lord.name })
		if i < 0 {
			return "not announced yet"
		}
		return s.Legions[0].Members[i].Scroll
	}
	waitUntil(t, "the node announces the new scroll", func() bool { return scroll() == "later" })

	writeFile(t, c.file, ini+"no-such-option = 1\n")
	lord.signal(syscall.SIGHUP)
	line := "node.ini:" + strconv.Itoa(strings.Count(ini, "\n")+1)
	waitUntil(t, "the configuration error is logged", func() bool {
		log := lord.log.String()
		return strings.Contains(log, "failed to reload configuration") && strings.Contains(log, "nothing was changed") && strings.Contains(log, line)
	})

	after := c.awaitAllDaemons(lord)
	if checkUnchanged("after an invalid configuration", after); after.Upgrade.Count != 2 || scroll() != "later" {
		t.Errorf("after an invalid configuration: %+v, scroll %q", after.Upgrade, scroll())
	}

	// Send a burst of signals. A signal that arrives during the handoff can be merged into it, because the
	// configuration is read afterwards.
	writeFile(t, c.file, ini)
	for range 20 {
		lord.signal(syscall.SIGHUP)
		time.Sleep(20 * time.Millisecond) // spreads the signals over the reload; the exact delay is irrelevant
	}

	waitUntil(t, "the last configuration is in effect", func() bool { return scroll() == "" })
	load.stop()
	if load.failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, the first with %s", load.failed.Load(), load.failed.Load()+load.succeeded.Load(), *load.firstFailure.Load())
	}
	if got, want := c.cacheCounter("load"), load.succeeded.Load(); got != want {
		t.Errorf("counter = %d, want %d, one per successful request", got, want)
	}
	checkUnchanged("at the end", c.awaitAllDaemons(lord))
	waitUntil(t, "the node has its original number of children", func() bool { return len(lord.children()) == guardians })
	if now := c.nodes[1].counter("legion.l.lord_changes"); now != changes && lasted {
		t.Errorf("%s saw %d lord changes", c.nodes[1].name, now-changes)
	}
}

// TestWrkSeesNoErrorsDuringReloadAndUpgrade runs wrk across reloads and upgrades. wrk is a strict client: it keeps
// connections open, sends the next request immediately and never retries.
func TestWrkSeesNoErrorsDuringReloadAndUpgrade(t *testing.T) {
	wrk := testenv.RequireProgram(t, "wrk")
	c := startUpgradeCluster(t, 1)
	n := c.nodes[0]
	writeFile(t, c.file, upgradeIni+"disable-logging = true\n")
	if res, err := http.Get("http://" + n.http + "/wrk"); err == nil {
		res.Body.Close() // the request creates the counter
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	start := heartbeat.Now()
	load := exec.CommandContext(ctx, wrk, "-c", "20", "-t", "2", "-d", "5m", "--timeout", "30s", "http://"+n.http+"/wrk")
	load.Cancel = func() error { return load.Process.Signal(os.Interrupt) } // wrk prints its report on SIGINT
	var out strings.Builder
	load.Stdout, load.WaitDelay = &out, 30*time.Second
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}

	for i := range 10 {
		was := c.cacheCounter("wrk")
		waitUntil(t, "wrk sends requests", func() bool { return c.cacheCounter("wrk") > was+100 })
		if i%2 == 0 {
			n.signal(syscall.SIGHUP)
		} else if _, output, code := n.upgrade(binary); code != 0 {
			t.Fatalf("upgrade exited with %d: %s", code, output)
		}

		waitUntil(t, "the new binary is ready", func() bool {
			s, err := n.status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == i+1 && s.Upgrade.Ready
		})
	}

	stop()
	load.Wait() // wrk was interrupted
	output := out.String()
	if stall := longestStall(start, heartbeat.Now()); stall > 150*time.Millisecond && strings.Contains(output, "Socket errors") {
		// The stall may have delayed wrk for longer than the previous binary waits for the next request on a
		// connection.
		t.Logf("the machine stalled for %v; wrk output:\n%s", stall, output)
	} else if !strings.Contains(output, "requests in") || strings.Contains(output, "Socket errors") || strings.Contains(output, "Non-2xx") {
		t.Errorf("wrk reported errors:\n%s", output)
	}
}

// TestClusterSecretRotation rotates the cluster secret in three rounds of reloads, as docs/guides/changing-configuration.md describes, and
// checks that nothing is interrupted.
func TestClusterSecretRotation(t *testing.T) {
	const two = "the second secret of this cluster"
	c := startUpgradeCluster(t, 3)
	before := c.awaitAllDaemons(c.nodes[0])
	first, err := os.ReadFile(filepath.Join(c.dir, "secret"))
	if err != nil {
		t.Fatal(err)
	}

	for i, round := range [][2]string{{string(first), two}, {two, string(first)}, {two, ""}} {
		writeFile(t, filepath.Join(c.dir, "secret"), round[0])
		ini := upgradeIni
		if round[1] != "" {
			old := filepath.Join(c.dir, "old-secret")
			writeFile(t, old, round[1])
			ini += "cluster-old-secret-file = " + old + "\n"
		}

		writeFile(t, c.file, ini)
		for _, p := range c.nodes {
			at := heartbeat.Now()
			out, code := c.cohort("reload", "--data", p.data)
			after := c.awaitAllDaemons(c.nodes[0])
			err := checkPreserved(before, after)
			if code != 0 {
				err = fmt.Errorf("reload exited with %d: %s", code, out)
			}
			if err != nil && !c.excusedByStall(at, err) {
				t.Fatalf("round %d, %s: %v", i+1, p.name, err)
			} else if err != nil {
				before = after
			}
		}
	}

	for _, p := range c.nodes {
		if log := p.log.String(); strings.Contains(log, "wrong secret") || strings.Contains(log, "different cluster-secret") {
			t.Errorf("%s rejected a peer", p.name)
		}
	}
}

// TestStatusDrainAndQuitSignals checks that SIGUSR1 logs the status, SIGTSTP toggles draining, and SIGQUIT dumps the
// goroutines and exits.
func TestStatusDrainAndQuitSignals(t *testing.T) {
	c := startUpgradeCluster(t, 1)
	p := c.nodes[0]
	p.signal(syscall.SIGUSR1)
	waitUntil(t, "the status is logged", func() bool {
		return strings.Contains(p.log.String(), `msg=status line="legion l`)
	})

	for _, drained := range []bool{true, false} {
		p.signal(syscall.SIGTSTP)
		waitUntil(t, "drain is on, then off", func() bool {
			s, err := p.status()
			return err == nil && s.Draining == drained
		})
	}

	p.signal(syscall.SIGQUIT)
	<-p.done
	if log := p.log.String(); p.cmd.ProcessState.ExitCode() != 2 || !strings.Contains(log, "SIGQUIT: quit") || !strings.Contains(log, "goroutine ") {
		t.Errorf("after SIGQUIT: %v, want exit code 2 and a goroutine dump in the log", p.cmd.ProcessState)
	}
	waitUntil(t, "all processes exit", func() bool { return len(c.processes()) == 0 })
}

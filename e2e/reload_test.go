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

// TestReloadUnderLoadLosesNothing repeatedly reloads a lord under HTTP load. No request may fail, no acknowledged write
// may be lost, and the daemons and other nodes must be unaffected. An invalid configuration changes nothing.
func TestReload(t *testing.T) {
	c := upgradeCrew(t, 3)
	const ini = upgradeIni + "disable-logging = true\n"
	lord := c.nodes[0]
	before := c.whole(lord)
	guardians := len(lord.children())
	changes := c.nodes[1].counter("legion.l.lord_changes")
	load := startFlood(lord.http, "/asked", 6, false)

	lasted, began := true, heartbeat.Now()
	stays := func(when string, after api.Status) {
		t.Helper()
		err := same(before, after)
		if err != nil && !c.excused(began, err) {
			t.Fatalf("%s: %v", when, err)
		} else if err != nil {
			until(t, "the node with the highest valor is lord", func() bool { return c.lord() == lord })
			before, lasted = c.whole(lord), false
		}
		began = heartbeat.Now()
	}
	hangUp := func(programs int) {
		t.Helper()
		lord.signal(syscall.SIGHUP)
		until(t, "the reload completes", func() bool {
			s, err := lord.status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == programs && s.Upgrade.Ready
		})
		stays(fmt.Sprintf("after reload %d", programs), c.whole(lord))
	}
	write(t, c.file, ini)
	hangUp(1)
	write(t, c.file, ini+"legion-scroll = l later\n")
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
	until(t, "the node announces the new scroll", func() bool { return scroll() == "later" })

	write(t, c.file, ini+"no-such-option = 1\n")
	lord.signal(syscall.SIGHUP)
	line := "node.ini:" + strconv.Itoa(strings.Count(ini, "\n")+1)
	until(t, "the configuration error is logged", func() bool {
		log := lord.log.String()
		return strings.Contains(log, "failed to reload configuration") && strings.Contains(log, "nothing was changed") && strings.Contains(log, line)
	})
	after := c.whole(lord)
	if stays("after an invalid configuration", after); after.Upgrade.Count != 2 || scroll() != "later" {
		t.Errorf("after an invalid configuration: %+v, scroll %q", after.Upgrade, scroll())
	}

	// Send a burst of signals. A signal that arrives during the handoff can be merged into it, because the
	// configuration is read afterwards.
	write(t, c.file, ini)
	for range 20 {
		lord.signal(syscall.SIGHUP)
		time.Sleep(20 * time.Millisecond) // spreads the signals over the reload; the exact delay is irrelevant
	}
	until(t, "the last configuration is in effect", func() bool { return scroll() == "" })
	load.stop()
	if load.failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, the first with %s", load.failed.Load(), load.failed.Load()+load.answered.Load(), *load.first.Load())
	}
	if got, want := c.number("asked"), load.answered.Load(); got != want {
		t.Errorf("counter = %d, want %d, one per successful request", got, want)
	}
	stays("at the end", c.whole(lord))
	until(t, "the node has its original number of children", func() bool { return len(lord.children()) == guardians })
	if now := c.nodes[1].counter("legion.l.lord_changes"); now != changes && lasted {
		t.Errorf("%s saw %d lord changes", c.nodes[1].name, now-changes)
	}
}

// TestWrkSeesNoErrorsDuringReloadAndUpgrade runs wrk across reloads and upgrades. wrk is a strict client: it keeps
// connections open, sends the next request immediately and never retries.
func TestWrk(t *testing.T) {
	wrk := testenv.Program(t, "wrk")
	c := upgradeCrew(t, 1)
	n := c.nodes[0]
	write(t, c.file, upgradeIni+"disable-logging = true\n")
	if res, err := http.Get("http://" + n.http + "/wrk"); err == nil {
		res.Body.Close() // the request creates the counter
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	began := heartbeat.Now()
	load := exec.CommandContext(ctx, wrk, "-c", "20", "-t", "2", "-d", "5m", "--timeout", "30s", "http://"+n.http+"/wrk")
	load.Cancel = func() error { return load.Process.Signal(os.Interrupt) } // wrk prints its report on SIGINT
	var out strings.Builder
	load.Stdout, load.WaitDelay = &out, 30*time.Second
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}
	for i := range 10 {
		was := c.number("wrk")
		until(t, "wrk sends requests", func() bool { return c.number("wrk") > was+100 })
		if i%2 == 0 {
			n.signal(syscall.SIGHUP)
		} else if _, said, code := n.upgrade(binary); code != 0 {
			t.Fatalf("upgrade exited with %d: %s", code, said)
		}
		until(t, "the new binary is ready", func() bool {
			s, err := n.status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == i+1 && s.Upgrade.Ready
		})
	}
	stop()
	load.Wait() //nolint:errcheck // wrk was interrupted
	said := out.String()
	if stall := stalled(began, heartbeat.Now()); stall > 150*time.Millisecond && strings.Contains(said, "Socket errors") {
		// The stall may have delayed wrk for longer than the previous binary waits for the next request on a
		// connection.
		t.Logf("the machine stalled for %v; wrk output:\n%s", stall, said)
	} else if !strings.Contains(said, "requests in") || strings.Contains(said, "Socket errors") || strings.Contains(said, "Non-2xx") {
		t.Errorf("wrk reported errors:\n%s", said)
	}
}

// TestClusterSecretRotation rotates the cluster secret in three rounds of reloads, as docs/running.md describes, and
// checks that nothing is interrupted.
func TestSecretsAreChanged(t *testing.T) {
	const two = "the second secret of this cluster"
	c := upgradeCrew(t, 3)
	before := c.whole(c.nodes[0])
	first, err := os.ReadFile(filepath.Join(c.dir, "secret"))
	if err != nil {
		t.Fatal(err)
	}
	for i, round := range [][2]string{{string(first), two}, {two, string(first)}, {two, ""}} {
		write(t, filepath.Join(c.dir, "secret"), round[0])
		ini := upgradeIni
		if round[1] != "" {
			ini += "cluster-old-secret = " + strings.TrimSpace(round[1]) + "\n"
		}
		write(t, c.file, ini)
		for _, p := range c.nodes {
			at := heartbeat.Now()
			out, code := c.cohort("reload", "--data", p.data)
			after := c.whole(c.nodes[0])
			err := same(before, after)
			if code != 0 {
				err = fmt.Errorf("reload exited with %d: %s", code, out)
			}
			if err != nil && !c.excused(at, err) {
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
func TestSignals(t *testing.T) {
	c := upgradeCrew(t, 1)
	p := c.nodes[0]
	p.signal(syscall.SIGUSR1)
	until(t, "the status is logged", func() bool {
		return strings.Contains(p.log.String(), `msg=status line="legion l`)
	})
	for _, drained := range []bool{true, false} {
		p.signal(syscall.SIGTSTP)
		until(t, "drain is on, then off", func() bool {
			s, err := p.status()
			return err == nil && s.Draining == drained
		})
	}
	p.signal(syscall.SIGQUIT)
	<-p.done
	if log := p.log.String(); p.cmd.ProcessState.ExitCode() != 2 || !strings.Contains(log, "SIGQUIT: quit") || !strings.Contains(log, "goroutine ") {
		t.Errorf("after SIGQUIT: %v, want exit code 2 and a goroutine dump in the log", p.cmd.ProcessState)
	}
	until(t, "all processes exit", func() bool { return len(c.marked()) == 0 })
}

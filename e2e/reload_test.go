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

// TestReload: a lord that many clients ask is told again and again to read its ini anew. Nobody is refused, nothing that was
// answered is lost, and neither the daemons nor the other nodes notice. An ini with a mistake changes nothing.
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
			until(t, "the strongest rules", func() bool { return c.lord() == lord })
			before, lasted = c.whole(lord), false
		}
		began = heartbeat.Now()
	}
	hangUp := func(programs int) {
		t.Helper()
		lord.signal(syscall.SIGHUP)
		until(t, "the ini was read again", func() bool {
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
	until(t, "the others are told the scroll of the newer ini", func() bool { return scroll() == "later" })

	write(t, c.file, ini+"no-such-option = 1\n")
	lord.signal(syscall.SIGHUP)
	line := "node.ini:" + strconv.Itoa(strings.Count(ini, "\n")+1)
	until(t, "the log says what is wrong", func() bool {
		log := lord.log.String()
		return strings.Contains(log, "failed to reload configuration") && strings.Contains(log, "nothing was changed") && strings.Contains(log, line)
	})
	after := c.whole(lord)
	if stays("after an ini with a mistake", after); after.Upgrade.Count != 2 || scroll() != "later" {
		t.Errorf("after an ini with a mistake: %+v, scroll %q", after.Upgrade, scroll())
	}

	// Some at once: those that come while one program makes way for the other are about an ini that is read after them.
	write(t, c.file, ini)
	for range 20 {
		lord.signal(syscall.SIGHUP)
		time.Sleep(20 * time.Millisecond) // on which nothing depends: somewhere in it
	}
	until(t, "the last ini counts", func() bool { return scroll() == "" })
	load.stop()
	if load.failed.Load() > 0 {
		t.Errorf("%d of %d requests failed, the first with %s", load.failed.Load(), load.failed.Load()+load.answered.Load(), *load.first.Load())
	}
	if got, want := c.number("asked"), load.answered.Load(); got != want {
		t.Errorf("the counter holds %d, want the %d that were answered", got, want)
	}
	stays("in the end", c.whole(lord))
	until(t, "it has the children that it had", func() bool { return len(lord.children()) == guardians })
	if now := c.nodes[1].counter("legion.l.lord_changes"); now != changes && lasted {
		t.Errorf("%s saw %d changes of the lord", c.nodes[1].name, now-changes)
	}
}

// TestWrk: wrk keeps its connections, sends the next request the moment it has an answer, and repeats none. It has no error
// to tell of while the node reads its ini anew and becomes another program.
func TestWrk(t *testing.T) {
	wrk := testenv.Program(t, "wrk")
	c := upgradeCrew(t, 1)
	n := c.nodes[0]
	write(t, c.file, upgradeIni+"disable-logging = true\n")
	if res, err := http.Get("http://" + n.http + "/wrk"); err == nil {
		res.Body.Close() // the counter is there from now on
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	began := heartbeat.Now()
	load := exec.CommandContext(ctx, wrk, "-c", "20", "-t", "2", "-d", "5m", "--timeout", "30s", "http://"+n.http+"/wrk")
	load.Cancel = func() error { return load.Process.Signal(os.Interrupt) } // it prints what it has seen
	var out strings.Builder
	load.Stdout, load.WaitDelay = &out, 30*time.Second
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}
	for i := range 10 {
		was := c.number("wrk")
		until(t, "wrk asks", func() bool { return c.number("wrk") > was+100 })
		if i%2 == 0 {
			n.signal(syscall.SIGHUP)
		} else if _, said, code := n.upgrade(binary); code != 0 {
			t.Fatalf("upgrade ended with %d: %s", code, said)
		}
		until(t, "the next program runs", func() bool {
			s, err := n.status()
			return err == nil && s.Upgrade != nil && s.Upgrade.Count == i+1 && s.Upgrade.Ready
		})
	}
	stop()
	load.Wait() //nolint:errcheck // it was interrupted
	said := out.String()
	if stall := stalled(began, heartbeat.Now()); stall > 150*time.Millisecond && strings.Contains(said, "Socket errors") {
		// wrk may have been kept from asking for longer than a program that leaves waits for the next request.
		t.Logf("work of 10 ms took %v, and wrk says\n%s", stall, said)
	} else if !strings.Contains(said, "requests in") || strings.Contains(said, "Socket errors") || strings.Contains(said, "Non-2xx") {
		t.Errorf("wrk says\n%s", said)
	}
}

// TestSecretsAreChanged: in three rounds over all nodes, as docs/running.md has it, and nothing stops.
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
				err = fmt.Errorf("reload ended with %d: %s", code, out)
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
			t.Errorf("%s refused somebody", p.name)
		}
	}
}

// TestSignals: what else signals ask of a node.
func TestSignals(t *testing.T) {
	c := upgradeCrew(t, 1)
	p := c.nodes[0]
	p.signal(syscall.SIGUSR1)
	until(t, "the status is in the log", func() bool {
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
		t.Errorf("after SIGQUIT it ended with %v, and the log has no goroutines", p.cmd.ProcessState)
	}
	until(t, "nothing is left", func() bool { return len(c.marked()) == 0 })
}

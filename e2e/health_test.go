//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestSickServiceMovesAndStays makes the daemon of the node with the highest valor crash or hang, with default settings.
func TestSickServiceMovesAndStays(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name  string
		kind  string // of beatd
		check bool
		fault syscall.Signal
		bound timeBound
	}{
		{"crash loop", "plain", false, syscall.SIGKILL, timeBound{2 * time.Second, 3 * time.Second}},
		{"hang", "no-term", true, syscall.SIGSTOP, timeBound{18 * time.Second, 2 * time.Second}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			f := &faultCluster{want: map[string]int{tc.kind: 1}}
			f.testCluster = newTestCluster(t, 3, "", func(i int) []string { return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)} })
			n1, n2 := f.nodes[0], f.nodes[1]
			f.checker = newSafetyChecker(t, n1.data, n2.data, f.nodes[2].data)
			writeFile(t, filepath.Join(f.dir, "service"), fmt.Sprintf(
				"test -e $COHORT_NODE.broken && exec timeout -s KILL 0.2 %[1]s\nexec %[1]s\n", beatd+" "+f.checker.path+" "+tc.kind))
			ini := "[cohort]\nlegion-attach-daemon2 = l name=service,cmd=sh service"
			if tc.check {
				ini += ",health=" + serveWhileBeating(t, f.checker.board)
			}

			writeFile(t, f.file, ini+"\n")
			for _, p := range f.nodes {
				p.http = ""
			}
			f.startAll()
			f.awaitReady()
			first := f.awaitLord(n1)
			waitUntil(t, "the daemon is healthy on n1", func() bool { return daemonOf(n1).Health == "healthy" })

			writeFile(t, filepath.Join(f.dir, "n1.broken"), "")
			spans, began := f.checker.board.Spans(), heartbeat.Now()
			if err := syscall.Kill(spans[len(spans)-1].PID, tc.fault); err != nil {
				t.Fatal(err)
			}

			second, moved := f.awaitNextEpoch(first)
			t.Logf("the service ran on another node after %v", moved-began)
			if limit := tc.bound.during(began, moved); moved-began > limit {
				t.Errorf("the service moved after %v, want at most %v", moved-began, limit)
			}
			f.awaitLord(n2)

			time.Sleep(moved + 90*time.Second - heartbeat.Now())
			f.checkEpochUnchanged(second, moved)
			if out, code := f.cohort("status", "--data", n1.data); code != 5 || !strings.Contains(out, "n1 failed as lord") {
				t.Errorf("status exited with %d, want 5 because n1 is held down: %s", code, out)
			}

			spans = heartbeat.Lifetimes(f.checker.board.Spans())
			if overlaps := append(heartbeat.Overlaps(spans), heartbeat.Duplicates(spans)...); len(overlaps) > 0 {
				t.Errorf("copies of the daemon overlapped: %v", overlaps)
			}
		})
	}
}

// serveWhileBeating returns the URL of a server that responds to a request after the next heartbeat. It therefore hangs
// when the daemon does.
func serveWhileBeating(t *testing.T, board *heartbeat.Board) string {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		for asked := heartbeat.Now(); r.Context().Err() == nil; time.Sleep(20 * time.Millisecond) {
			for _, s := range board.Spans() {
				if s.Last > asked {
					return
				}
			}
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// daemonOf returns the first daemon of p, or the zero value if there is none or p does not respond.
func daemonOf(p *nodeProcess) api.Daemon {
	if s, err := p.status(); err == nil && len(s.Daemons) > 0 {
		return s.Daemons[0]
	}
	return api.Daemon{}
}

// TestOnlyMemberRestartsUnhealthyDaemon checks that a lord without a better member stays, restarts its daemon and reports
// the legion as unhealthy, also after a reload.
func TestOnlyMemberRestartsUnhealthyDaemon(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1, `[cohort]
legion = l 1 bf-cbc:abc
legion-attach-daemon2 = l cmd=sleep 1000,health=cmd:test ! -e broken,health-interval=200ms,health-timeout=20s
`, nil)

	p, broken := c.nodes[0], filepath.Join(c.dir, "broken")
	p.http = ""
	c.startAll()
	waitUntil(t, "the daemon is healthy", func() bool { return daemonOf(p).Health == "healthy" })
	epoch := c.epoch(p)

	writeFile(t, broken, "")
	waitUntil(t, "the daemon is restarted", func() bool { return daemonOf(p).Restarts > 0 })
	if out, code := c.cohort("upgrade", "--data", p.data); code != 0 {
		t.Fatalf("upgrade exited with %d: %s", code, out)
	}
	if d := daemonOf(p); d.Health != "unhealthy" {
		t.Errorf("after the upgrade: %+v", d)
	}
	waitUntil(t, "status reports the unhealthy legion", func() bool {
		out, code := c.cohort("status", "--data", p.data)
		return code == 4 && strings.Contains(out, "legion l is unhealthy: daemon sleep: health check failed: exit status 1")
	})

	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "status exits with 0", func() bool {
		_, code := c.cohort("status", "--data", p.data)
		return code == 0
	})
	if now := c.epoch(p); now != epoch {
		t.Errorf("epoch changed from %d to %d", epoch, now)
	}

	p.stop()
	if left := c.processes(); len(left) > 0 {
		t.Errorf("the node stopped and left %v", left)
	}
}

// TestCrashLoopThatCausesFailoverRaisesAlarm checks that the handover, which ends the crash loop on the old lord, does
// not prevent its alarm, and that the alarm, the history and the log use the same name.
func TestCrashLoopThatCausesFailoverRaisesAlarm(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3, `[cohort]
legion-attach-daemon2 = l name=service,cmd=test -e $COHORT_NODE.broken && exit 3; exec sleep 1000
alarm = ops cmd:cat >> alarms
alarm-on = ops daemon-crashloop
`, func(i int) []string { return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)} })

	n1, n2 := c.nodes[0], c.nodes[1]
	for _, p := range c.nodes {
		p.http = ""
	}
	c.startAll()
	c.awaitReady()
	waitUntil(t, "the daemon is healthy on n1", func() bool { return daemonOf(n1).Health == "healthy" })

	writeFile(t, filepath.Join(c.dir, "n1.broken"), "")
	if out, code := c.cohort("daemons", "restart", "service", "--data", n1.data); code > 1 {
		t.Fatalf("restart exited with %d: %s", code, out)
	}

	var events string
	waitUntil(t, "the crash loop causes a failover", func() bool {
		events, _ = c.cohort("events", "--data", n2.data)
		return strings.Contains(events, "l: n1 -> n2")
	})

	alarms := func() string {
		b, _ := os.ReadFile(filepath.Join(c.dir, "alarms")) // missing until the first alarm
		return string(b)
	}

	waitUntil(t, "the alarm is raised", func() bool { return alarms() != "" })
	if got := alarms(); strings.Count(got, "daemon service is in a crash loop") != 1 {
		t.Errorf("alarms = %q, want one about the crash loop", got)
	}
	waitUntil(t, "the history has the crash loop", func() bool {
		events, _ = c.cohort("events", "--data", n2.data)
		return regexp.MustCompile(`daemon-crashloop +service on n1`).MatchString(events)
	})
}

// The daemon has no check, and fails on every node while its database is away.
func TestLoadBalancerFindsLordSoonAfterDatabaseReturns(t *testing.T) {
	t.Parallel()
	apis := []string{testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)}
	c := newTestCluster(t, 3, "[cohort]\nlegion = l 100\nlegion-attach-daemon = l test -e database && exec sleep 1000\n",
		func(i int) []string {
			return []string{"--api", apis[i], "--api-token", "read:" + strings.Repeat("t0ken", 8)}
		})
	c.startAll()
	for _, p := range c.nodes {
		waitUntil(t, "the daemon has failed on "+p.name, func() bool { return strings.Contains(p.log.String(), "event=daemon-crashloop") })
	}

	writeFile(t, filepath.Join(c.dir, "database"), "")
	var lord *nodeProcess
	waitUntil(t, "the daemon has run for 6 s", func() bool {
		lord = c.waitLord()
		d := daemonOf(lord)
		return d.State == "running" && time.Since(d.Since) > 6*time.Second
	})
	for i, p := range c.nodes {
		want := http.StatusServiceUnavailable
		if p == lord {
			want = http.StatusOK
		}
		openResponse(t, "http://"+apis[i]+"/v1/legions/l/lord", want)
	}
	if d := daemonOf(lord); d.Health != "unhealthy" {
		t.Errorf("the status shows %+v, want a daemon that is still unhealthy", d)
	}
}

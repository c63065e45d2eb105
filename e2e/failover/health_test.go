//go:build integration

package failover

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
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/e2e/internal/safety"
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
		bound safety.TimeBound
	}{
		{"crash loop", "plain", false, syscall.SIGKILL, safety.TimeBound{Wait: 2 * time.Second, Work: 3 * time.Second}},
		{"hang", "no-term", true, syscall.SIGSTOP, safety.TimeBound{Wait: 18 * time.Second, Work: 2 * time.Second}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			f := &faultCluster{want: map[string]int{tc.kind: 1}}
			f.Cluster = harness.NewCluster(t, 3, "", func(i int) []string { return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)} })
			n1, n2 := f.Nodes[0], f.Nodes[1]
			f.checker = safety.NewChecker(t, n1.Data, n2.Data, f.Nodes[2].Data)
			harness.WriteFile(t, filepath.Join(f.Dir, "service"), fmt.Sprintf(
				"test -e $COHORT_NODE.broken && exec timeout -s KILL 0.2 %[1]s\nexec %[1]s\n", harness.Beatd+" "+f.checker.Path+" "+tc.kind))
			ini := "[cohort]\nlegion-attach-daemon2 = l name=service,cmd=sh service"
			if tc.check {
				ini += ",health=" + serveWhileBeating(t, f.checker.Board)
			}

			harness.WriteFile(t, f.File, ini+"\n")
			for _, p := range f.Nodes {
				p.HTTP = ""
			}
			f.StartAll()
			f.WaitReady()
			first := f.awaitLord(n1)
			harness.WaitUntil(t, "the daemon is healthy on n1", func() bool { return daemonOf(n1).Health == "healthy" })

			harness.WriteFile(t, filepath.Join(f.Dir, "n1.broken"), "")
			spans, began := f.checker.Board.Spans(), heartbeat.Now()
			if err := syscall.Kill(spans[len(spans)-1].PID, tc.fault); err != nil {
				t.Fatal(err)
			}

			second, moved := f.awaitNextEpoch(first)
			t.Logf("the service ran on another node after %v", moved-began)
			if limit := tc.bound.During(began, moved); moved-began > limit {
				t.Errorf("the service moved after %v, want at most %v", moved-began, limit)
			}
			f.awaitLord(n2)

			time.Sleep(moved + 90*time.Second - heartbeat.Now())
			f.checkEpochUnchanged(second, moved)
			if out, code := f.Cohort("status", "--data", n1.Data); code != 5 || !strings.Contains(out, "n1 failed as lord") {
				t.Errorf("status exited with %d, want 5 because n1 is held down: %s", code, out)
			}

			spans = heartbeat.Lifetimes(f.checker.Board.Spans())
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
func daemonOf(p *harness.Node) api.Daemon {
	if s, err := p.Status(); err == nil && len(s.Daemons) > 0 {
		return s.Daemons[0]
	}
	return api.Daemon{}
}

// TestOnlyMemberRestartsUnhealthyDaemon checks that a lord without a better member stays, restarts its daemon and reports
// the legion as unhealthy, also after a reload.
func TestOnlyMemberRestartsUnhealthyDaemon(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 1, `[cohort]
legion = l 1 bf-cbc:abc
legion-attach-daemon2 = l cmd=sleep 1000,health=cmd:test ! -e broken,health-interval=200ms,health-timeout=20s
`, nil)

	p, broken := c.Nodes[0], filepath.Join(c.Dir, "broken")
	p.HTTP = ""
	c.StartAll()
	harness.WaitUntil(t, "the daemon is healthy", func() bool { return daemonOf(p).Health == "healthy" })
	epoch := c.Epoch(p)

	harness.WriteFile(t, broken, "")
	harness.WaitUntil(t, "the daemon is restarted", func() bool { return daemonOf(p).Restarts > 0 })
	if out, code := c.Cohort("upgrade", "--data", p.Data); code != 0 {
		t.Fatalf("upgrade exited with %d: %s", code, out)
	}
	if d := daemonOf(p); d.Health != "unhealthy" {
		t.Errorf("after the upgrade: %+v", d)
	}
	harness.WaitUntil(t, "status reports the unhealthy legion", func() bool {
		out, code := c.Cohort("status", "--data", p.Data)
		return code == 4 && strings.Contains(out, "legion l is unhealthy: daemon sleep: health check failed: exit status 1")
	})

	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	harness.WaitUntil(t, "status exits with 0", func() bool {
		_, code := c.Cohort("status", "--data", p.Data)
		return code == 0
	})
	if now := c.Epoch(p); now != epoch {
		t.Errorf("epoch changed from %d to %d", epoch, now)
	}

	p.Stop()
	if left := c.Processes(); len(left) > 0 {
		t.Errorf("the node stopped and left %v", left)
	}
}

// TestCrashLoopThatCausesFailoverRaisesAlarm checks that the handover, which ends the crash loop on the old lord, does
// not prevent its alarm, and that the alarm, the history and the log use the same name.
func TestCrashLoopThatCausesFailoverRaisesAlarm(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, 3, `[cohort]
legion-attach-daemon2 = l name=service,cmd=test -e $COHORT_NODE.broken && exit 3; exec sleep 1000
alarm = ops cmd:cat >> alarms
alarm-on = ops daemon-crashloop
`, func(i int) []string { return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)} })

	n1, n2 := c.Nodes[0], c.Nodes[1]
	for _, p := range c.Nodes {
		p.HTTP = ""
	}
	c.StartAll()
	c.WaitReady()
	harness.WaitUntil(t, "the daemon is healthy on n1", func() bool { return daemonOf(n1).Health == "healthy" })

	harness.WriteFile(t, filepath.Join(c.Dir, "n1.broken"), "")
	if out, code := c.Cohort("daemons", "restart", "service", "--data", n1.Data); code > 1 {
		t.Fatalf("restart exited with %d: %s", code, out)
	}

	var events string
	harness.WaitUntil(t, "the crash loop causes a failover", func() bool {
		events, _ = c.Cohort("events", "--data", n2.Data)
		return strings.Contains(events, "l: n1 -> n2")
	})

	alarms := func() string {
		b, _ := os.ReadFile(filepath.Join(c.Dir, "alarms")) // missing until the first alarm
		return string(b)
	}

	harness.WaitUntil(t, "the alarm is raised", func() bool { return alarms() != "" })
	if got := alarms(); strings.Count(got, "daemon service is in a crash loop") != 1 {
		t.Errorf("alarms = %q, want one about the crash loop", got)
	}
	harness.WaitUntil(t, "the history has the crash loop", func() bool {
		events, _ = c.Cohort("events", "--data", n2.Data)
		return regexp.MustCompile(`daemon-crashloop +service on n1`).MatchString(events)
	})
}

// The daemon has no check, and fails on every node while its database is away.
func TestLoadBalancerFindsLordSoonAfterDatabaseReturns(t *testing.T) {
	t.Parallel()
	apis := []string{testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)}
	c := harness.NewCluster(t, 3, "[cohort]\nlegion = l 100\nlegion-attach-daemon = l test -e database && exec sleep 1000\n",
		func(i int) []string {
			return []string{"--api", apis[i], "--api-token", "read:" + strings.Repeat("t0ken", 8)}
		})
	c.StartAll()
	for _, p := range c.Nodes {
		harness.WaitUntil(t, "the daemon has failed on "+p.Name, func() bool { return strings.Contains(p.Log.String(), "event=daemon-crashloop") })
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "database"), "")
	var lord *harness.Node
	harness.WaitUntil(t, "the daemon has run for 6 s", func() bool {
		lord = c.WaitLord()
		d := daemonOf(lord)
		return d.State == "running" && time.Since(d.Since) > 6*time.Second
	})
	for i, p := range c.Nodes {
		want := http.StatusServiceUnavailable
		if p == lord {
			want = http.StatusOK
		}
		httpcheck.OpenResponse(t, "http://"+apis[i]+"/v1/legions/l/lord", want)
	}
	if d := daemonOf(lord); d.Health != "unhealthy" {
		t.Errorf("the status shows %+v, want a daemon that is still unhealthy", d)
	}
}

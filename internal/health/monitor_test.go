package health

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/testenv"
)

var errRefused = errors.New("refused")

func defaultCheck(daemon, legion string) Check {
	c, _ := NewCheck("tcp:127.0.0.1:1")
	c.Daemon, c.Legion = daemon, legion
	return c
}

func TestTrackerAppliesRiseFallAndStart(t *testing.T) {
	// One probe every 2 s: + passes and - fails. want is the first letter of the state after each probe.
	for _, tc := range []struct{ name, probes, want string }{
		{"rise", "+++", "shh"},
		{"fall needs consecutive failures", "++--+---", "shhhhhhu"},
		{"recovery needs consecutive successes", "++---+-++-", "shhhuuuuhh"},
		{"failures are ignored for the start period", "------------------", "sssssssssssssssssu"},
		{"first success ends the start period", "--+---", "sssssu"},
		{"alternating check does not start forever", "+-+-+-", "sssssu"},
	} {
		c, now := defaultCheck("d", ""), time.Unix(0, 0)
		tr, got := newTracker(c, now), ""
		for _, result := range tc.probes {
			tr.record(c, now, map[rune]error{'-': errRefused}[result])
			got, now = got+string(tr.State[0]), now.Add(c.Interval)
		}

		if got != tc.want {
			t.Errorf("%s: %s gives %s, want %s", tc.name, tc.probes, got, tc.want)
		}
	}
}

// fixture runs a Monitor in virtual time, with one simulated daemon "d" of legion "l" in epoch 1.
type fixture struct {
	t       *testing.T
	checks  []Check
	monitor *Monitor
	stop    func()

	mu       sync.Mutex
	status   daemons.Status
	result   error
	hang     bool
	stuck    chan struct{} // if not nil, a probe ignores its context and passes once this is closed
	probes   int           // started so far
	loading  bool
	loadErr  error
	failOver bool
	paused   bool
	restarts []time.Time
	events   []host.Event
}

func runFixture(t *testing.T, test func(f *fixture), checks ...Check) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t, checks: checks, status: daemons.Status{Name: "d", Legion: "l", Epoch: 1, State: daemons.Running, Since: time.Now()}}
		f.start(nil)
		defer func() { f.stop() }()
		test(f)
	})
}

func (f *fixture) with(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) start(previous *Snapshot) {
	m := NewMonitor([]daemons.Daemon{{Name: "d", Legion: "l"}}, f.checks, previous, Deps{
		Log:     slog.New(slog.DiscardHandler),
		Publish: func(e host.Event) { f.with(func() { f.events = append(f.events, e) }) },
		Daemons: func() (all []daemons.Status) { f.with(func() { all = append(all, f.status) }); return all },
		Serving: func(daemons.Status) (serving bool, err error) {
			f.with(func() { serving, err = !f.loading && f.loadErr == nil, f.loadErr })
			return serving, err
		},
		WouldFailOver: func(string) (yes bool) { f.with(func() { yes = f.failOver }); return yes },
		Paused:        func(string) (yes bool) { f.with(func() { yes = f.paused }); return yes },
		Restart: func(daemons.Status) error {
			f.with(func() { f.restarts, f.status.Since = append(f.restarts, time.Now()), time.Now() })
			return nil
		},
		Probe: func(ctx context.Context, c Check) (err error) {
			var stuck chan struct{}
			f.with(func() {
				f.probes++
				stuck = f.stuck
			})
			if stuck != nil {
				<-stuck
				return nil
			}

			var hang bool
			if f.with(func() { err, hang = f.result, f.hang }); hang {
				ctx, cancel := context.WithTimeout(ctx, c.Timeout)
				defer cancel()
				<-ctx.Done()
				return ctx.Err()
			}
			return err
		},
	})

	ctx, cancel := context.WithCancel(f.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(ctx, func() {}) })
	f.monitor, f.stop = m, func() { cancel(); wg.Wait() }
}

// reload replaces the monitor as an in-place upgrade does.
func (f *fixture) reload() {
	f.stop()
	var s Snapshot
	b, err := json.Marshal(f.monitor.Snapshot())
	if err := errors.Join(err, json.Unmarshal(b, &s)); err != nil {
		f.t.Fatal(err)
	}
	f.with(func() { f.status.UnplannedExits = 0 })
	f.start(&s)
}

// exitAfter lets the daemon run for uptime, exit, and start again.
func (f *fixture) exitAfter(uptime time.Duration, how string) {
	time.Sleep(uptime)
	f.with(func() {
		s := &f.status
		s.State, s.LastExit, s.LastUptime, s.UnplannedExits = daemons.Backoff, how, time.Since(s.Since), s.UnplannedExits+1
	})
	time.Sleep(200 * time.Millisecond)
	f.with(func() { f.status.State, f.status.Since = daemons.Running, time.Now() })
}

// want waits and then checks the state that the legion sees, and the counts of failed runs and restarts.
func (f *fixture) want(after time.Duration, state State, failedRuns, restarts int) {
	f.t.Helper()
	synctest.Sleep(after)
	var restarted int
	f.with(func() { restarted = len(f.restarts) })
	l, d := f.monitor.Legion("l", 1), f.monitor.Daemon("d", 1)
	if l.Daemons != state || d.FailedRuns != failedRuns || restarted != restarts || (l.Reason != "") != (state == Unhealthy) {
		f.t.Fatalf("got %+v, %+v and %d restarts, want %s, %d failed runs and %d restarts", l, d, restarted, state, failedRuns, restarts)
	}
}

func TestUnhealthyDaemonOfPausedLegionIsRestartedOnlyAfterResume(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(5*time.Second, Healthy, 0, 0)
		f.with(func() { f.paused, f.result = true, errRefused })
		f.want(time.Minute, Unhealthy, 0, 0)
		f.with(func() { f.paused = false })
		f.want(time.Second, Unhealthy, 0, 1)
	}, defaultCheck("d", ""))
}

func TestThreeFailedRunsAreACrashLoopUntilARunIsStable(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.exitAfter(59*time.Second, "exit status 1")
		f.exitAfter(0, "signal: killed")
		f.want(time.Second, Healthy, 2, 0)
		f.reload()
		f.exitAfter(time.Second, "exit status 1")
		f.want(0, Unhealthy, 3, 0)
		f.reload()
		f.want(59*time.Second, Unhealthy, 3, 0)
		f.want(2*time.Second, Healthy, 0, 0)
	})
}

func TestCrashLoopIsRetryingWhileLatestRunLasts(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.exitAfter(0, "exit status 1")
		f.exitAfter(0, "exit status 1")
		for range 2 {
			f.exitAfter(0, "exit status 1")
			for _, retrying := range []bool{false, true} {
				time.Sleep(handoverWait * 2 / 3)
				if r := f.monitor.Legion("l", 1); r.Daemons != Unhealthy || r.Retrying != retrying {
					f.t.Fatalf("got %+v, want Unhealthy with Retrying = %t", r, retrying)
				}
			}
		}
	})
}

func TestCleanExitsLateCrashesAndRequestedStopsAreNotFailedRuns(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.exitAfter(0, "exit status 1")
		f.exitAfter(0, "exit status 1")
		f.with(func() { f.status.State, f.status.LastExit = daemons.Waiting, "signal: terminated" })
		f.want(time.Second, Starting, 2, 0)

		for _, exit := range []struct {
			uptime time.Duration
			how    string
		}{{0, "exit status 0"}, {61 * time.Second, "exit status 1"}} {
			for range 3 {
				f.exitAfter(exit.uptime, exit.how)
			}
			f.want(time.Second, Healthy, 0, 0)
		}
	})
}

func TestDaemonThatKeepsExitingCleanlyIsReportedWithoutFailing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.with(func() { f.status.State = daemons.Waiting })
		f.want(time.Minute, Starting, 0, 0) // a slow restart by cohort
		f.exitAfter(0, "exit status 0")
		f.want(2*time.Second, Healthy, 0, 0)

		f.with(func() { f.status.State = daemons.Backoff })
		f.want(2*time.Second, Starting, 0, 0)
		f.exitAfter(0, "exit status 0")
		time.Sleep(200 * time.Millisecond) // a brief run
		f.with(func() { f.status.State = daemons.Backoff })
		time.Sleep(time.Second)
		want := LegionReport{Daemons: Starting, Reason: "daemon d: not running (exit status 0); waiting to restart"}
		if got := f.monitor.Legion("l", 1); got != want {
			f.t.Errorf("got %+v, want %+v", got, want)
		}
		f.exitAfter(0, "exit status 0")
		f.want(time.Second, Healthy, 0, 0)
	})
}

func TestCrashLoopReportSaysWhenTheDaemonRunsAgain(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for range 3 {
			f.exitAfter(0, "exit status 1")
		}
		const loop = "3 failed runs in a row (exit status 1)"

		for _, want := range []string{loop + "; running now, and counts as healthy after 60 s", loop} {
			time.Sleep(time.Second)
			if got := f.monitor.Daemon("d", 1).Error; got != want {
				f.t.Errorf("got %q, want %q", got, want)
			}
			f.with(func() { f.status.State = daemons.Backoff })
		}
	})
}

func TestNewEpochStartsWithoutFailedRuns(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for range 3 {
			f.exitAfter(0, "exit status 1")
		}
		if r := f.monitor.Legion("l", 2); r.Daemons != Starting {
			f.t.Errorf("before the epoch's daemons are known: %+v", r)
		}

		f.with(func() { f.status.Epoch, f.status.UnplannedExits = 2, 0 })
		time.Sleep(time.Second)
		if r := f.monitor.Daemon("d", 2); r != (DaemonReport{State: Healthy}) {
			f.t.Errorf("in the new epoch: %+v", r)
		}
	})
}

func TestHungDaemonIsRestartedWithoutABetterMember(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(time.Second, Starting, 0, 0)
		f.want(2*time.Second, Healthy, 0, 0)
		f.with(func() { f.hang = true })
		f.want(6*time.Second, Healthy, 0, 0)
		f.want(2*time.Second, Unhealthy, 0, 1)
		f.with(func() { f.hang = false })
		f.want(5*time.Second, Healthy, 0, 1)
	}, defaultCheck("d", ""))
}

func TestRestartWaitsForAnExpectedHandover(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(3*time.Second, Healthy, 0, 0)
		f.with(func() { f.result, f.failOver = errRefused, true })
		f.want(6*time.Second, Unhealthy, 0, 0)
		f.want(handoverWait, Unhealthy, 0, 1) // the handover did not happen
	}, defaultCheck("d", ""))
}

func TestDaemonThatNeverBecomesHealthyIsRetriedWithBackoff(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.with(func() { f.result = errRefused })
		f.want(33*time.Second, Starting, 0, 0)
		f.want(2*time.Second, Starting, 1, 1)
		f.want(70*time.Second, Unhealthy, 3, 3)

		time.Sleep(10 * time.Minute)
		f.with(func() {
			n := len(f.restarts)
			if grew := f.restarts[n-1].Sub(f.restarts[n-2]) - f.restarts[1].Sub(f.restarts[0]); grew.Round(time.Second) != maxRestartDelay {
				f.t.Errorf("the time between restarts grew by %v, want %v", grew, maxRestartDelay)
			}
		})
	}, defaultCheck("d", ""))
}

func TestReloadKeepsCheckStateAndIgnoresInterruptedProbes(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(3*time.Second, Healthy, 0, 0)
		f.with(func() { f.hang = true })
		for range 5 {
			f.reload()
			f.want(time.Second, Healthy, 0, 0)
		}
		f.want(4*time.Second, Healthy, 0, 0) // two timeouts
		f.reload()
		f.want(2500*time.Millisecond, Unhealthy, 0, 1)
	}, defaultCheck("d", ""))
}

func TestMachineCheckFailsAndRecoversAcrossAReload(t *testing.T) {
	runFixture(t, func(f *fixture) {
		want := func(after time.Duration, failing bool) {
			f.t.Helper()
			time.Sleep(after)
			if r := f.monitor.Legion("l", 1); r.CheckFailing != failing || r.Daemons != Healthy || f.monitor.Legion("other", 0).CheckFailing {
				f.t.Fatalf("got %+v, want CheckFailing = %v in this legion only", r, failing)
			}
		}

		want(3*time.Second, false)
		f.with(func() { f.result = errRefused })
		want(4*time.Second, false)
		want(2*time.Second, true)
		f.with(func() { f.result = nil })
		f.reload()
		want(900*time.Millisecond, true)
		want(2200*time.Millisecond, false) // the second check is due 0.5 to 1.5 intervals after the first
	}, defaultCheck("", "l"))
}

func TestStartPeriodOfMachineCheckProtectsOnlyALord(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.stop()
		f.result = errRefused
		f.start(nil)
		time.Sleep(20 * time.Second)
		if lord, member := f.monitor.Legion("l", 1), f.monitor.Legion("l", 0); lord.CheckFailing || !member.CheckFailing {
			f.t.Errorf("as lord %+v, as member %+v", lord, member)
		}
	}, defaultCheck("", "l"))
}

// wantEvents checks the kinds of the events since the last call. An exclamation mark follows those that raise an alarm.
func (f *fixture) wantEvents(want string) {
	f.t.Helper()
	synctest.Sleep(pollInterval)
	var got []string

	f.with(func() {
		for _, e := range f.events {
			got = append(got, e.Kind+map[bool]string{true: "!"}[e.Text != ""])
		}
		f.events = nil
	})

	if strings.Join(got, " ") != want {
		f.t.Fatalf("events = %q, want %q", got, want)
	}
}

func TestCrashLoopIsPublishedOnceWhenTheLegionSeesIt(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.exitAfter(0, "exit status 1")
		f.exitAfter(0, "exit status 1")
		f.wantEvents("daemon-exited! daemon-exited")
		f.want(0, Healthy, 2, 0)

		f.exitAfter(0, "exit status 1")
		f.want(0, Unhealthy, 3, 0)
		f.wantEvents("daemon-exited daemon-crashloop!")
		f.exitAfter(0, "exit status 1")
		f.wantEvents("daemon-exited")

		f.reload()
		f.wantEvents("")
		if r := f.monitor.Daemon("d", 1); r.Fault != DaemonCrashLoop {
			f.t.Errorf("after a reload: %+v", r)
		}
		f.exitAfter(2*stableUptime, "exit status 1")
		f.wantEvents("daemon-recovered daemon-exited!")
	})
}

func TestReloadDoesNotRepeatUnhealthyDaemon(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.want(3*time.Second, Healthy, 0, 0)
		f.with(func() { f.result, f.failOver = errRefused, true })
		f.want(6*time.Second, Unhealthy, 0, 0)
		f.wantEvents("daemon-unhealthy!")
		f.reload()
		f.wantEvents("")
	}, defaultCheck("d", ""))
}

func TestDeathOfGuardianIsAFaultButCausesNoHoldDown(t *testing.T) {
	runFixture(t, func(f *fixture) {
		f.with(func() { f.status.State = daemons.Failed })
		f.want(time.Second, Starting, 0, 0)
		f.wantEvents("daemon-exited! daemon-unhealthy!")
		if r := f.monitor.Daemon("d", 1); r.Fault != DaemonUnhealthy || r.Error != guardianDied {
			f.t.Errorf("got %+v", r)
		}
	})
}

func TestExitJustBeforeShutdownIsPublished(t *testing.T) {
	runFixture(t, func(f *fixture) {
		synctest.Wait()
		f.with(func() {
			f.status.State, f.status.LastExit, f.status.UnplannedExits = daemons.Backoff, "exit status 1", 1
		})
		f.stop()
		f.wantEvents("daemon-exited!")
	})
}

func TestOnlyPlainExitReasonsAreRecorded(t *testing.T) {
	for exit, want := range map[string]string{
		"signal: killed":                        "signal: killed",
		"exec serve --token=hunter2: not found": "see the node's log",
		"exit status 1\nhunter2":                "see the node's log",
	} {
		w := watchedDaemon{status: daemons.Status{LastExit: exit, LastLines: []string{"a", "b", "c", "d"}}}
		if e := w.exitEvent(time.Unix(1e9, 0)); e.Detail != want || e.Tags["output_3"] != "d" {
			t.Errorf("event for %q = %+v, want the detail %q and the last line of output", exit, e, want)
		}
	}
}

func TestSnapshotFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	check := tracker{Target: "tcp:127.0.0.1:1", Inherited: "digest", Timeout: time.Second, State: Unhealthy, Since: at, Passed: true, Successes: 1, Failures: 2, Error: "refused"}
	testenv.GoldenJSON(t, "snapshot", Snapshot{
		Version: snapshotVersion, Machine: map[string][]tracker{"l": {check}},
		Daemons: map[string]daemonRecord{"d": {Epoch: 3, LoadError: "application shop failed to load", FailedRuns: 4, Problem: "problem", Kind: DaemonCrashLoop, Started: at, Running: true, Dir: "/srv/1", Check: check, WasHealthy: true, Counted: true}},
	})
}

func TestLoadErrorLastsUntilApplicationServes(t *testing.T) {
	runFixture(t, func(f *fixture) {
		failed := errors.New("application shop failed to load")
		for i, step := range []struct {
			loading bool
			err     error
			want    State
		}{{true, nil, Starting}, {false, failed, Unhealthy}, {true, nil, Unhealthy}, {false, nil, Healthy}} {
			f.with(func() { f.loading, f.loadErr = step.loading, step.err })
			time.Sleep(2 * stableUptime)
			f.reload()
			time.Sleep(time.Second)
			got, text := f.monitor.Daemon("d", 1), f.monitor.LoadError()
			if got.State != step.want || got.Error != text || (text == failed.Error()) != (step.want == Unhealthy) {
				t.Errorf("step %d: %+v with load error %q, want %s", i, got, text, step.want)
			}
		}

		f.with(func() {
			if len(f.restarts) > 0 || len(f.events) != 2 || f.events[0].Kind != DaemonUnhealthy {
				t.Errorf("restarts %v and events %v, want none, and one fault with its end", f.restarts, f.events)
			}
		})
	})
}

// A clock step leaves a probe at an arbitrary offset, as a start does.
func TestOnlyMachineChecksAreAlignedToWallClock(t *testing.T) {
	machine := defaultCheck("", "l")
	daemon := defaultCheck("d", "l")
	interval := machine.Interval

	for offset := time.Duration(0); offset <= interval; offset += 50 * time.Millisecond {
		now := time.Unix(1000, 0).Add(offset)
		wait := machine.untilNextProbe(now)
		aligned := now.Add(wait).UnixNano()%int64(interval) == 0
		if !aligned || wait < interval/2 || wait > interval*3/2 {
			t.Errorf("offset %v: the machine is probed after %v, want at a multiple, after 0.5 to 1.5 intervals", offset, wait)
		}

		if got := daemon.untilNextProbe(now); got != interval {
			t.Errorf("offset %v: the daemon is probed after %v, want %v", offset, got, interval)
		}
	}
}

func TestDaemonWithoutCheckIsRecoveringAfterFiveSeconds(t *testing.T) {
	for _, checks := range [][]Check{nil, {defaultCheck("d", "")}} {
		runFixture(t, func(f *fixture) {
			wantRecovering := func(want bool) {
				f.t.Helper()
				if got := f.monitor.Legion("l", 1).Health(); got.Recovering != want {
					f.t.Errorf("with %d checks: %+v, want Recovering = %t", len(checks), got, want)
				}
			}
			f.with(func() { f.result = errRefused })
			for range crashLoopRuns {
				f.exitAfter(time.Second, "exit status 1")
			}

			f.want(4900*time.Millisecond, Unhealthy, 3, 0)
			wantRecovering(false)
			f.want(100*time.Millisecond, Unhealthy, 3, 0)
			wantRecovering(checks == nil)
			f.exitAfter(0, "exit status 1")
			wantRecovering(false)
		}, checks...)
	}
}

func TestRequestedRestartForgetsFailedRuns(t *testing.T) {
	runFixture(t, func(f *fixture) {
		for range crashLoopRuns {
			f.exitAfter(time.Second, "exit status 1")
		}
		f.want(time.Second, Unhealthy, crashLoopRuns, 0)

		f.monitor.ForgetRuns("d", time.Now())
		f.want(time.Second, Starting, 0, 0)
		f.with(func() { f.status.Since = time.Now() })
		f.want(time.Second, Healthy, 0, 0)

		f.exitAfter(time.Second, "exit status 1")
		f.want(time.Second, Healthy, 1, 0)
	})
}

//go:build simulation

package node

import (
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/config"
)

// startWithAlarm starts three nodes, of which the named ones have an alarm for errors, and waits until they publish problems.
func startWithAlarm(w *simCluster, names ...string) (*alarmLog, []*simMachine) {
	log := &alarmLog{}
	w.log = slog.New(slog.NewTextHandler(log, nil))
	w.rules = func(c *config.Config) {
		if slices.Contains(names, c.Node) {
			withAlarm(w.t, c, "ops", "errors")
		}
	}
	all := w.startReady(3, withDisk)
	time.Sleep(10 * time.Second)
	return log, all
}

func TestDeadLeaderRaisesOneAlarmAndOneWhenItReturns(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log, all := startWithAlarm(w, "n1", "n2", "n3")
		leader := w.leader("control")
		leader.kill()
		time.Sleep(30 * time.Second)
		for _, b := range w.others(leader) {
			b.upgrade(300 * time.Millisecond)
			time.Sleep(5 * time.Second)
		}

		leader.start()
		time.Sleep(30 * time.Second)
		log.wantOnce(t, all, "node-down on "+leader.name+": ", "node-down on "+leader.name+" has cleared")
	})
}

// n1, which would send first, is interrupted after it has detected the problem and before it has sent the alarm. The
// problem is no-lord, in which each node names itself.
func TestProblemAlarmSurvivesInterruptedSender(t *testing.T) {
	detected := regexp.MustCompile(`msg="health problem detected" node=n1 .*kind=no-lord`)
	for name, tt := range map[string]struct {
		configured []string
		interrupt  func(*simMachine)
	}{
		"crash":                   {[]string{"n1", "n2", "n3"}, (*simMachine).crash},
		"reload of the only node": {[]string{"n1"}, func(b *simMachine) { b.upgrade(300 * time.Millisecond) }},
		"no alarm":                {[]string{"n2", "n3"}, func(*simMachine) {}},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				log, all := startWithAlarm(w, tt.configured...)
				drain := func(b *simMachine, on bool) {
					if err := b.running().Drain(w.t.Context(), on); err != nil {
						w.t.Fatal(err)
					}
				}

				for _, b := range all {
					drain(b, true)
				}
				w.eventually(time.Minute, "n1 detects the problem", func() bool {
					log.mu.Lock()
					defer log.mu.Unlock()
					return detected.MatchString(log.b.String())
				})
				if sent := log.alarms("n1"); len(sent) > 0 {
					w.t.Fatalf("n1 has already sent %q", sent)
				}

				tt.interrupt(all[0])
				time.Sleep(20 * time.Second)
				drain(all[2], false)
				time.Sleep(20 * time.Second)
				log.wantOnce(t, w.live(), "no-lord (blue): ", "no-lord (blue) has cleared")
			})
		})
	}
}

func TestEachNodeSendsItsOwnAlarmsWithoutQuorum(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log, all := startWithAlarm(w, "n1", "n2", "n3")
		for _, b := range all {
			w.net.Isolate(b.name)
		}
		time.Sleep(40 * time.Second)
		w.net.Heal()
		time.Sleep(time.Minute)
		for _, b := range all {
			log.wantAlarms(t, b.name, "no-quorum on "+b.name+": ", "no-lord (blue): ", "no-quorum on "+b.name+" has cleared")
		}
	})
}

// The required lock never has a holder, so its problem must not clear while the nodes wait to detect it again.
func TestAlarmsClearOnceAfterAllNodesRestart(t *testing.T) {
	runSim(t, func(w *simCluster) {
		log := &alarmLog{}
		w.log = slog.New(slog.NewTextHandler(log, nil))
		w.rules = func(c *config.Config) { withAlarm(t, c, "ops", "errors") }
		all := w.startReady(3, withDisk, requireJobLock)
		for _, b := range all {
			time.Sleep(40 * time.Second)
			b.kill()
		}
		log.wantOnce(t, all, "node-down on n1: ", "node-down on n2: ", "no-quorum on n3: ", "lock-not-held (job): ")

		for range 2 {
			for _, b := range all {
				b.start()
			}
			time.Sleep(8 * time.Second)
			all[2].upgrade(300 * time.Millisecond)
			time.Sleep(time.Minute)

			log.wantOnce(t, all, "node-down on n1 has cleared", "node-down on n2 has cleared", "no-quorum on n3 has cleared")
			for _, b := range all {
				if sent := strings.Join(log.alarms(b.name), "\n"); strings.Contains(sent, "(job) has cleared") {
					t.Errorf("%s cleared a problem that persists:\n%s", b.name, sent)
				}
				b.kill()
			}
		}
	})
}

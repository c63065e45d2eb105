//go:build integration || compose

package safety

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

// TestSafetyCheckerDetectsViolations produces each violation with real processes, without a node, and checks that it is
// reported.
func TestSafetyCheckerDetectsViolations(t *testing.T) {
	for name, tt := range map[string]struct {
		do        func(w *Checker)
		violation string // substring of the expected violation; empty means none
	}{
		"sequential epochs": {func(w *Checker) {
			w.startBeatd(1, "plain").stop()
			w.startBeatd(2, "plain").stop()
		}, ""},
		"two epochs at once": {func(w *Checker) {
			first := w.startBeatd(1, "plain")
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
			first.stop()
		}, "two epochs were active at once"},
		"detached child survives": {func(w *Checker) {
			w.startBeatd(1, "orphan").stop()
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
		}, "two epochs were active at once"},
		"one of many children survives": {func(w *Checker) {
			w.startBeatd(1, "children", "20").stop()
			w.startBeatd(2, "plain").awaitOverlapWith(1).stop()
		}, "two epochs were active at once"},
		"two copies": {func(w *Checker) {
			first, second := w.startBeatd(1, "plain"), w.startBeatd(1, "plain")
			harness.WaitUntil(w.t, "both copies write heartbeats", func() bool { return len(heartbeat.Duplicates(w.Board.Spans())) > 0 })
			second.stop()
			first.stop()
		}, "two copies of a daemon"},
		"older epoch returns": {func(w *Checker) {
			w.startBeatd(2, "plain").stop()
			w.startBeatd(1, "plain").stop()
		}, "epoch decreased"},
		"two lords": {func(w *Checker) {
			for _, at := range []time.Duration{1, 3, 5} {
				for i, node := range []string{"n1", "n2"} {
					s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
					w.recordStatus(node, s, at, at+1)
				}
			}
		}, "two lords at once"},
		"sequential lords": {func(w *Checker) {
			for i, node := range []string{"n1", "n2", "n1"} {
				s := api.Status{Legions: []api.Legion{{IsLord: true, Epoch: uint64(i + 1)}}}
				for at := range time.Duration(3) {
					w.recordStatus(node, s, time.Duration(i*10)+at, time.Duration(i*10)+at+1)
				}
			}
		}, ""},
		"two lords in one epoch": {func(w *Checker) {
			for i, node := range []string{"n1", "n2"} {
				w.recordStatus(node, api.Status{Legions: []api.Legion{{IsLord: true, Epoch: 1}}}, time.Duration(i), time.Duration(i))
			}
		}, "epoch 1 was"},
		"paused process": {func(w *Checker) {
			first := w.startBeatd(1, "plain")
			first.signal(syscall.SIGSTOP)
			time.Sleep(300 * time.Millisecond)
			w.startBeatd(2, "plain").stop()
			first.signal(syscall.SIGCONT)
			first.stop()
		}, "was alive when"},
	} {
		t.Run(name, func(t *testing.T) {
			w := NewChecker(t)
			tt.do(w)
			v := w.Report()
			got := strings.Join(append(v.Violations, v.PausedViolations...), "\n")
			if tt.violation == "" && got != "" || !strings.Contains(got, tt.violation) {
				t.Errorf("violations = %q, want %q", got, tt.violation)
			}
			if tt.violation != "" && name == "paused process" && strings.Contains(strings.Join(v.Violations, ""), "were active") {
				t.Errorf("a paused process was reported as active: %q", v.Violations)
			}

			for _, p := range w.Survivors() {
				_ = syscall.Kill(p.PID, syscall.SIGKILL)
			}
			harness.WaitUntil(t, "all processes exit", func() bool { return len(w.Survivors()) == 0 })
		})
	}
}

// standaloneBeatd is a beatd process that the test starts directly, without a node.
type standaloneBeatd struct {
	w   *Checker
	cmd *exec.Cmd
}

func (sc *Checker) startBeatd(epoch uint64, args ...string) standaloneBeatd {
	sc.t.Helper()
	cmd := exec.Command(harness.Beatd, append([]string{sc.Path}, args...)...)
	cmd.Env = append(os.Environ(), fmt.Sprintf("COHORT_EPOCH=%d", epoch))
	before := sc.Board.Count()
	if err := cmd.Start(); err != nil {
		sc.t.Fatal(err)
	}

	n := 1
	switch args[0] {
	case "plain":
	case "children": // wait for every child, or some would start after the test has killed the survivors
		children, err := strconv.Atoi(args[1])
		if err != nil {
			sc.t.Fatal(err)
		}
		n += children
	default:
		n = 2
	}

	harness.WaitUntil(sc.t, "beatd writes heartbeats", func() bool { return sc.Board.Count() >= before+n })
	time.Sleep(20 * time.Millisecond) // allow a few heartbeats and one poll
	return standaloneBeatd{sc, cmd}
}

func (b standaloneBeatd) signal(sig syscall.Signal) {
	b.w.t.Helper()
	if err := b.cmd.Process.Signal(sig); err != nil {
		b.w.t.Fatal(err)
	}
}

// awaitOverlapWith waits until an older epoch writes a heartbeat while this process runs, which can take a while on a
// busy machine.
func (b standaloneBeatd) awaitOverlapWith(epoch uint64) standaloneBeatd {
	b.w.t.Helper()
	_, start := b.w.NewestEpoch()
	harness.WaitUntil(b.w.t, "the older epoch also writes a heartbeat", func() bool { return b.w.LastHeartbeat(epoch, heartbeat.Now()) > start })
	return b
}

func (b standaloneBeatd) stop() {
	b.signal(syscall.SIGTERM)
	_ = b.cmd.Wait() // the signal error is expected
}

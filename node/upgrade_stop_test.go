package node

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// logHook calls a function for each log record, so that a test can act at an exact point of a node's start.
type logHook func(slog.Record)

func (h logHook) Enabled(context.Context, slog.Level) bool { return true }
func (h logHook) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h logHook) WithGroup(string) slog.Handler            { return h }

func (h logHook) Handle(_ context.Context, r slog.Record) error {
	h(r)
	return nil
}

// upgradeWithHook upgrades a machine, and waits until the new binary has exited. hook receives each line of its log.
func (m *simMachine) upgradeWithHook(hook func(line string)) (log string) {
	m.w.t.Helper()
	var lines logBuffer
	m.w.log = slog.New(logHook(func(r slog.Record) {
		line := r.Message
		for attr := range r.Attrs {
			line += " " + attr.String()
		}
		lines.Write([]byte(line + "\n"))
		hook(line)
	}))

	m.upgrade(100 * time.Millisecond)
	select {
	case <-m.done:
	case <-time.After(time.Minute):
		m.w.t.Fatal("the node did not exit")
	}

	m.markDead()
	m.w.wantNoError(m.err)
	return lines.String()
}

func TestStopWhileNewBinaryStartsHandsOver(t *testing.T) {
	for _, component := range []string{"client turns", "control group", "lock service", "legion blue", "commands", "limiter"} {
		t.Run("after "+component, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				all := w.startReady(3, withDisk)
				log := all[2].upgradeWithHook(func(line string) {
					if line == "component ready name="+component {
						all[2].cancel()
						time.Sleep(time.Millisecond)
					}
				})

				if !strings.Contains(log, "shutdown requested") || !strings.Contains(log, "\nupgraded ") {
					t.Errorf("the log lacks the request or the end of the start:\n%s", log)
				}
				w.wantLord(time.Second, all[1]) // long before the lease would expire
			})
		})
	}
}

// The longest regular start is that of a node that waits for a quorum in vain.
func TestStopWaitsForSlowStartOfNewBinary(t *testing.T) {
	runSim(t, func(w *simCluster) {
		n1 := w.startReady(3, withDisk)[0]
		log := n1.upgradeWithHook(func(line string) {
			if line == "component ready name=client turns" {
				w.net.Isolate(n1.name)
				n1.cancel()
			}
		})

		if !strings.Contains(log, "no quorum yet") || !strings.Contains(log, "\nupgraded ") {
			t.Errorf("the start did not wait for a quorum and then finish:\n%s", log)
		}
	})
}

func TestStopInterruptsHungStartOfNewBinary(t *testing.T) {
	runSim(t, func(w *simCluster) {
		lord := w.startReady(3, withDisk)[2]
		log := lord.upgradeWithHook(func(line string) {
			if !strings.HasPrefix(line, "still lord after upgrade") { // the legion is not ready yet
				return
			}

			lord.cancel()
			for start := time.Now(); !lord.running().stopping.Load() && time.Since(start) < 2*time.Minute; {
				time.Sleep(time.Second)
			}
		})

		if !strings.Contains(log, "start has not finished") || strings.Contains(log, "\nupgraded ") {
			t.Errorf("the start was not interrupted with a warning:\n%s", log)
		}
	})
}

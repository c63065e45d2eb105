package main

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/node"
)

// signalDrainTimeout limits how long a drain started by SIGTSTP waits for the handover, in addition to the time that the
// programs may take to stop. The node stays drained after the timeout.
const signalDrainTimeout = 30 * time.Second

// nodeShutdownSignals returns the signals that shut a node down gracefully. SIGQUIT is left to the Go runtime, which
// dumps all goroutines and exits.
func nodeShutdownSignals() []os.Signal { return []os.Signal{os.Interrupt, syscall.SIGTERM} }

// controlSignals returns the signals that reload, log the status, reopen the logs and toggle draining.
func controlSignals() []os.Signal {
	return []os.Signal{syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGTSTP}
}

// signalQueue holds the control signals that the node has not yet handled.
type signalQueue chan os.Signal

type signalQueueKey struct{}

// watchControlSignals starts queuing control signals and returns a context that carries the queue. Call it before
// loading the configuration, so that a SIGHUP for a later edit is not lost.
func watchControlSignals(ctx context.Context) context.Context {
	queue := make(signalQueue, 8)
	signal.Notify(queue, controlSignals()...)
	catchSIGPIPE()
	return context.WithValue(ctx, signalQueueKey{}, queue)
}

// catchSIGPIPE lets the process survive when the reader of its stderr exits. Child processes would inherit signal.Ignore.
func catchSIGPIPE() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// stopBeforeExec returns the unhandled signals, deduplicated as in the kernel's pending set, for handoff to the new
// binary. Later control signals are ignored until the new binary watches them.
func (q signalQueue) stopBeforeExec() (unhandled []syscall.Signal) {
	signal.Ignore(controlSignals()...)
	for len(q) > 0 {
		if s := (<-q).(syscall.Signal); !slices.Contains(unhandled, s) {
			unhandled = append(unhandled, s)
		}
	}
	return unhandled
}

// run handles the queued signals in order until ctx is done or an upgrade starts.
func (q signalQueue) run(ctx context.Context, n *node.Node, notifier serviceNotifier, log *nodeLogs) {
	for {
		select {
		case s := <-q:
			if s != syscall.SIGHUP {
				handleControlSignal(ctx, s, n, log)
				continue
			}

			notifier.notifyReloading()
			err := n.Reload(ctx)
			if errors.Is(err, daemons.ErrUpgrading) {
				q.requeue(s)
			}
			if (err == nil && n.Upgrading()) || errors.Is(err, daemons.ErrUpgrading) {
				return // leave later signals to the new binary, since they may refer to a newer configuration
			}
			if ctx.Err() != nil {
				return // the node is stopping, so READY=1 would be wrong
			}
			if err != nil {
				log.Error("failed to reload configuration", "err", err)
			}
			notifier.notify("READY=1")
		case <-ctx.Done():
			return
		}
	}
}

// requeue puts a signal back in the queue. It drops the signal if the queue is full.
func (q signalQueue) requeue(s os.Signal) {
	select {
	case q <- s:
	default:
	}
}

func handleControlSignal(ctx context.Context, s os.Signal, n *node.Node, log *nodeLogs) {
	switch s {
	case syscall.SIGUSR1:
		logStatus(log.Logger, n.Status())
	case syscall.SIGUSR2:
		log.reopen() // reopen logs its errors
	case syscall.SIGTSTP:
		drain := !n.Status().Draining
		log.Info("toggling drain on signal", "draining", drain)
		ctx, cancel := context.WithTimeout(ctx, signalDrainTimeout+n.LongestStop())
		defer cancel()
		if err := n.Drain(ctx, drain); err != nil {
			log.Warn("drain did not complete", "err", err)
		}
	}
}

// logStatus logs the output of "cohort status --verbose", one record per line.
func logStatus(log *slog.Logger, s api.Status) {
	redactPasswords(s)
	var text bytes.Buffer
	aligned := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	printStatus(aligned, s, true)
	aligned.Flush() // writing to a buffer cannot fail
	for line := range strings.Lines(text.String()) {
		if line = strings.TrimSpace(line); line != "" {
			log.Info("status", "line", line)
		}
	}
}

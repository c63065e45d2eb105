package guardian

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// hookSequence runs a list of lord or unlord hook commands, one at a time.
type hookSequence struct {
	commands        []string
	label           string
	timeout         time.Duration
	continueOnError bool // run the remaining hooks after one has failed

	next     int
	current  *childProcess
	killAt   time.Duration
	timedOut bool
	exited   bool
	status   unix.WaitStatus
	failed   bool
}

// step collects a finished hook, enforces the timeout and starts the next hook. done reports that no hook is left to
// run, and ok that none has failed.
func (h *hookSequence) step(g *guardianProcess, now clock.Reading, unlord bool) (done, ok bool) {
	if h.current != nil && h.exited {
		h.finish(g)
	}
	if h.current != nil && now.Boot >= h.killAt && !h.timedOut {
		h.timedOut = true
		g.sendLog(h.name(), "hook timed out; killing it", true)
		g.killTagged(hookTag)
		signalGroup(h.current.pid, unix.SIGKILL)
	}
	for h.current == nil && h.next < len(h.commands) && (h.continueOnError || !h.failed) && (unlord || g.deadline.MayStart(now)) {
		l, err := g.spawn(h.commands[h.next], protocol.ProcAttr{}, hookTag, h.name(), unlord)
		h.next++
		if err != nil {
			g.sendLog(h.name(), "failed to start: "+err.Error(), true)
			h.failed = true
			continue
		}
		h.current, h.exited, h.timedOut, h.killAt = l, false, false, now.Boot+h.timeout
	}
	return h.current == nil && (h.failed || h.next == len(h.commands)), !h.failed
}

// finish records the result of the current hook.
func (h *hookSequence) finish(g *guardianProcess) {
	if h.current.execError == execTooLate && !h.continueOnError {
		h.next-- // too little lease was left; retry after the next renewal
		h.current = nil
		return
	}
	succeeded := h.status.Exited() && h.status.ExitStatus() == 0 && !h.timedOut && h.current.execError == ""
	if !succeeded {
		h.failed = true
		g.sendLog(h.name(), fmt.Sprintf("failed: %s %s", formatWaitStatus(h.status), h.current.execError), true)
	}
	g.closeBarrier(h.current)
	h.current = nil
}

// onChildExit records the wait status if pid is the current hook.
func (h *hookSequence) onChildExit(pid int, ws unix.WaitStatus) {
	if h.current != nil && h.current.pid == pid {
		h.exited, h.status = true, ws
	}
}

// stop sends SIGTERM to the current hook and skips the remaining ones.
func (h *hookSequence) stop(g *guardianProcess) {
	h.next = len(h.commands)
	if h.current != nil && !h.exited {
		g.closeBarrier(h.current)
		signalGroup(h.current.pid, unix.SIGTERM)
		signalGroup(h.current.pid, unix.SIGCONT)
	}
}

// name returns the log label of the current hook, or of the next one if none is running.
func (h *hookSequence) name() string {
	i := h.next
	if h.current == nil {
		i++
	}
	return fmt.Sprintf("%s %d", h.label, i)
}

// nextWakeup returns the time until the current hook times out.
func (h *hookSequence) nextWakeup(now clock.Reading) time.Duration {
	if h.current == nil || h.timedOut {
		return time.Second
	}
	return h.killAt - now.Boot
}

package guardian

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// hookSequence is hook commands, run one after the other.
type hookSequence struct {
	commands        []string
	label           string
	timeout         time.Duration
	continueOnError bool // a failed one does not keep the rest from running

	next     int
	current  *childProcess
	killAt   time.Duration
	timedOut bool
	exited   bool
	status   unix.WaitStatus
	failed   bool
}

// step goes on with the hooks: done when none is left to run, ok as long as none has failed.
func (h *hookSequence) step(g *guardianProcess, now clock.Reading, unlord bool) (done, ok bool) {
	if h.current != nil && h.exited {
		h.finish(g)
	}
	if h.current != nil && now.Boot >= h.killAt && !h.timedOut {
		h.timedOut = true
		g.sendLog(h.name(), "takes too long, killed", true)
		g.killTagged(hookTag)
		signalGroup(h.current.pid, unix.SIGKILL)
	}
	for h.current == nil && h.next < len(h.commands) && (h.continueOnError || !h.failed) && (unlord || g.deadline.MayStart(now)) {
		l, err := g.spawn(h.commands[h.next], protocol.Manner{}, hookTag, h.name(), unlord)
		h.next++
		if err != nil {
			g.sendLog(h.name(), "cannot be started: "+err.Error(), true)
			h.failed = true
			continue
		}
		h.current, h.exited, h.timedOut, h.killAt = l, false, false, now.Boot+h.timeout
	}
	return h.current == nil && (h.failed || h.next == len(h.commands)), !h.failed
}

// finish takes note of how the current hook ended.
func (h *hookSequence) finish(g *guardianProcess) {
	if h.current.execError == execTooLate && !h.continueOnError {
		h.next-- // the lease was too short just then; the next renewal lets it start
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

// onChildExit takes note of a child's end.
func (h *hookSequence) onChildExit(pid int, ws unix.WaitStatus) {
	if h.current != nil && h.current.pid == pid {
		h.exited, h.status = true, ws
	}
}

// stop ends the current hook and starts no more.
func (h *hookSequence) stop(g *guardianProcess) {
	h.next = len(h.commands)
	if h.current != nil && !h.exited {
		g.closeBarrier(h.current)
		signalGroup(h.current.pid, unix.SIGTERM)
		signalGroup(h.current.pid, unix.SIGCONT)
	}
}

// name is the tag of the current hook, or of the one about to start.
func (h *hookSequence) name() string {
	i := h.next
	if h.current == nil {
		i++
	}
	return fmt.Sprintf("%s %d", h.label, i)
}

// nextWakeup is the time until the current hook has had its time.
func (h *hookSequence) nextWakeup(now clock.Reading) time.Duration {
	if h.current == nil || h.timedOut {
		return time.Second
	}
	return h.killAt - now.Boot
}

package guardian

import (
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// hookSequence runs a list of lord or unlord hook commands, one at a time.
type hookSequence struct {
	commands []string
	label    string
	timeout  time.Duration
	results  protocol.HookResults // only of unlord hooks, which continue after one has failed
	retryAt  time.Duration        // when to run the failed unlord hooks again; 0 while hooks are running

	next       int
	current    *childProcess
	currentTag string
	stopping   gracefulStop // of a lord hook that the shutdown has interrupted
	killAt     time.Duration
	timedOut   bool
	exited     bool
	status     unix.WaitStatus
	failed     bool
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
		g.killTagged(h.currentTag)
		signalGroup(h.current.pid, unix.SIGKILL)
	}

	for h.current == nil && h.next < len(h.commands) && (unlord || (!h.failed && g.deadline.MayStart(now))) {
		// Without a lease, a failed hook is not retried: another node may be lord.
		if unlord && (h.results[h.next] == protocol.ExitSuccess || (h.results[h.next] != "" && g.deadline.Forever)) {
			h.next++
			continue
		}

		tag := hookTag
		if !unlord { // a stop distinguishes the running lord hook from what the finished ones have left
			tag = fmt.Sprintf("%s/lord-%d", hookTag, h.next)
		}

		process, err := g.spawn(h.commands[h.next], g.baseDir(unlord), protocol.ProcAttr{}, tag, h.name(), unlord)
		h.next++
		if err != nil {
			h.record(g, "could not start: "+err.Error())
			continue
		}

		h.current = process
		h.currentTag = tag
		h.exited = false
		h.timedOut = false
		h.killAt = now.Boot + h.timeout
	}
	return h.current == nil && (h.failed || h.next == len(h.commands)), !h.failed
}

// finish records the result of the current hook.
func (h *hookSequence) finish(g *guardianProcess) {
	if h.current.execError == execTooLate && h.results == nil {
		h.next-- // too little lease was left; retry after the next renewal
		h.current = nil
		return
	}

	switch {
	case h.current.execError == execTooLate: // the hook did not run
	case h.timedOut:
		h.record(g, "timed out after "+h.timeout.String())
	default:
		h.record(g, strings.TrimSpace(formatWaitStatus(h.status)+" "+h.current.execError))
	}
	g.closeBarrier(h.current)
	h.current = nil
}

// record stores the result of the hook that was started last. An unlord hook that keeps failing in the same way is
// reported only once.
func (h *hookSequence) record(g *guardianProcess, result string) {
	if h.results != nil {
		if h.results[h.next-1] == result {
			return
		}
		h.results[h.next-1] = result
		g.reportUnlord()
	}

	if result != protocol.ExitSuccess {
		h.failed = true
		g.sendLog(fmt.Sprintf("%s %d", h.label, h.next), "failed: "+result, true)
		if h.results == nil {
			if h.current == nil || h.current.execError != "" {
				result = "could not start" // the error may quote the command
			}
			g.out.push(&protocol.Message{Kind: protocol.KindLordHookFailed, Count: uint64(h.next), Text: result})
		}
	}
}

// reportUnlord sends the results of the unlord hooks to the node, and leaves a failure on disk in case the node is dead.
func (g *guardianProcess) reportUnlord() {
	if !g.eof {
		g.out.push(&protocol.Message{Kind: protocol.KindUnlord, Unlord: g.hooks.results})
	}
	path := protocol.FailurePath(g.assignment.StateFile)
	switch failure := g.hooks.results.Failure(); {
	case g.assignment.StateFile == "":
	case failure != "":
		os.WriteFile(path, []byte(failure), 0o600) // Sweep then runs the hooks again
	case g.hooks.results.Succeeded():
		os.Remove(path) // usually absent
	}
}

// onChildExit records the wait status if pid is the current hook.
func (h *hookSequence) onChildExit(pid int, ws unix.WaitStatus) {
	if h.current != nil && h.current.pid == pid {
		h.exited = true
		h.status = ws
	}
}

// stop begins the stop of the current lord hook, and skips the remaining ones.
func (h *hookSequence) stop(g *guardianProcess) {
	h.next = len(h.commands)
	if h.current != nil && !h.exited {
		g.closeBarrier(h.current)
		h.stopping.begin(g, h.currentTag, h.firstProcess(), unix.SIGTERM, g.killAt-g.clock.Now().Boot)
	}
}

func (h *hookSequence) firstProcess() firstProcess {
	if h.current == nil {
		return firstProcess{}
	}
	return firstProcess{pid: h.current.pid, running: !h.exited}
}

// name returns the log label of the current hook, or of the next one if none is running.
func (h *hookSequence) name() string {
	i := h.next
	if h.current == nil {
		i++
	}
	return fmt.Sprintf("%s %d", h.label, i)
}

// nextWakeup returns the time until the current hook times out, or failed hooks are retried.
func (h *hookSequence) nextWakeup(now clock.Reading) time.Duration {
	if h.retryAt != 0 {
		return h.retryAt - now.Boot
	}
	if h.current == nil || h.timedOut {
		return time.Second
	}
	return h.killAt - now.Boot
}

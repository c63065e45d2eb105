package guardian

import (
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// enforcer kills the guardian's programs at the kill time, wherever the event loop is waiting. A program can block the loop
// through its pidfile or its files in /proc. The enforcer runs on another thread, and makes no call that a program can delay.
type enforcer struct {
	fired atomic.Bool // the kill time has passed, which ends the epoch even if a renewal is waiting in the socket

	mu      sync.Mutex // held while killing, so that a late kill cannot hit an unlord hook that has more time
	timer   *time.Timer
	killAt  time.Time // zero while disarmed
	cgroup  proc.Cgroup
	adopted []adoptedProcess
}

// adoptedProcess is the main process of a daemon that the guardian did not start.
type adoptedProcess struct {
	pid   int
	pidfd int // not valid on the main thread
}

// arm sets the enforcer to kill the guardian's descendants and the members of cgroup after d.
func (e *enforcer) arm(d time.Duration, cgroup proc.Cgroup) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.killAt = time.Now().Add(d)
	e.cgroup = cgroup
	if e.timer == nil {
		e.timer = time.AfterFunc(d, e.kill)
		return
	}
	e.timer.Reset(d)
}

// stop disarms the enforcer.
func (e *enforcer) stop() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.killAt = time.Time{}
}

// adopt makes the enforcer also kill p and its descendants.
func (e *enforcer) adopt(p proc.Process) {
	offMainThread(func() {
		fd, err := p.OpenPidfd()
		if err != nil {
			return // the process has exited
		}

		e.mu.Lock()
		defer e.mu.Unlock()
		e.forgetExited()
		e.adopted = append(e.adopted, adoptedProcess{p.PID, fd})
	})
}

// forgetExited removes the adopted processes that have exited, because their PIDs can be reused. e.mu must be held.
func (e *enforcer) forgetExited() {
	e.adopted = slices.DeleteFunc(e.adopted, func(p adoptedProcess) bool {
		exited := proc.IsReadable(p.pidfd)
		if exited {
			unix.Close(p.pidfd)
		}
		return exited
	})
}

// kill kills all programs if the kill time has passed, and repeats that until the enforcer is rearmed or stopped.
func (e *enforcer) kill() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.killAt.IsZero() || time.Now().Before(e.killAt) {
		return
	}

	e.fired.Store(true)
	e.cgroup.Kill() // the tree walk below is the fallback
	proc.KillDescendants(os.Getpid())

	e.forgetExited()
	for _, p := range e.adopted {
		unix.PidfdSendSignal(p.pidfd, unix.SIGSTOP, nil, 0) // it must not replace its workers
		proc.KillDescendants(p.pid)
		unix.PidfdSendSignal(p.pidfd, unix.SIGKILL, nil, 0) // the process may have exited
	}
	e.timer.Reset(killRetryInterval)
}

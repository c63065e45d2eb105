package guardian

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// readControl reads and handles all pending messages from the node, without blocking.
func (g *guardianProcess) readControl() {
	for !g.eof {
		n, err := unix.Read(g.control, g.buf[:])
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EAGAIN:
			return
		case err != nil || n == 0:
			g.eof = true
			g.out = sendQueue{} // the node is dead; discard queued messages
			return
		}

		g.in.Buf = append(g.in.Buf, g.buf[:n]...)
		for {
			m, ok, err := g.in.Next()
			if err != nil {
				g.beginShutdown(deadline.ProtocolError, 0)
				g.in.Buf = nil
				break
			}
			if !ok {
				break
			}
			g.handleMessage(&m)
		}
	}
}

// handleMessage applies one message from the node.
func (g *guardianProcess) handleMessage(m *protocol.Message) {
	switch m.Kind {
	case protocol.KindAssign:
		if g.phase == phaseNew {
			g.acceptAssignment(m.Assignment)
		}
	case protocol.KindExtend:
		g.extend(m)
	case protocol.KindStop:
		g.beginShutdown(deadline.Stop, m.Grace)
	case protocol.KindAbort:
		g.beginShutdown(deadline.Abort, 0)
	case protocol.KindVoters:
		g.assignment.Spec.Voters = m.Voters
	case protocol.KindJob:
		g.jobs = append(g.jobs, &runningJob{id: m.JobID, job: m.Job})
	case protocol.KindRestart:
		if m.DaemonIndex >= 0 && m.DaemonIndex < len(g.daemons) {
			g.daemons[m.DaemonIndex].restartRequested = true // left to step, because spawn also reads messages
		}
	case protocol.KindUrgent:
		if m.DaemonIndex >= 0 && m.DaemonIndex < len(g.daemons) {
			g.daemons[m.DaemonIndex].urgent = true
		}
	case protocol.KindStopOnExit:
		g.stopOnExit = true
	case protocol.KindSignal:
		g.readBarriers()
		g.program.forward(g, m.Signal, m.Stops)
	case protocol.KindSignalAllOnStop:
		g.program.signalAll = true
	case protocol.KindJobStop:
		for _, job := range g.jobs {
			if job.id == m.JobID {
				job.stop(g)
			}
		}
	}
}

// extend moves the lease deadline after a renewal. Once the guardian has seen the soft deadline pass, or any shutdown
// has begun other than a graceful stop or that after a failed lord hook, renewals are ignored. A renewal that waited in
// the socket while the guardian was paused still counts.
func (g *guardianProcess) extend(m *protocol.Message) {
	now := g.clock.Now()
	ended := g.phase >= phaseStopping && g.reason != deadline.Stop && g.reason != deadline.HookFailed
	if m.Epoch != g.assignment.Spec.Epoch || ended || g.deadline.Forever {
		return
	}
	if g.deadline.Extend(m.Since, now) {
		g.armKillTimer()
		g.renewVIPs()
	}
}

// untilKill returns the time until the programs that are running now must be killed. The cleanup time counts only when
// no daemon is left, so the kernel timer still kills the daemons of a paused guardian in time (R35).
func (g *guardianProcess) untilKill(now clock.Reading) time.Duration {
	if g.onlyUnlordLeft {
		return g.deadline.UntilCleanupEnds(now)
	}
	return g.deadline.UntilKill(now)
}

// armKillTimer sets the enforcer to the kill time, and the kernel timer to kill this guardian Timing.Kill/2 later.
func (g *guardianProcess) armKillTimer() {
	if g.deadline.Forever {
		return
	}
	left := g.untilKill(g.clock.Now())
	if err := g.killTimer.arm(left + g.deadline.Timing.Kill/2); err != nil {
		g.sendLog("", "failed to arm the kernel kill timer: "+err.Error(), true)
	}
	g.enforcer.arm(left, g.cgroup)
}

// acceptAssignment stores what the node wants this guardian to run and enters the lord hook phase.
func (g *guardianProcess) acceptAssignment(a protocol.Assignment) {
	g.assignment = a
	g.cgroup = proc.Cgroup(a.Cgroup)
	spec := &g.assignment.Spec
	spec.Timing.Grace = cmp.Or(spec.Timing.Grace, protocol.DefaultGrace)
	spec.Timing.StopGrace = cmp.Or(spec.Timing.StopGrace, protocol.DefaultStopGrace)
	spec.HookTimeout = cmp.Or(spec.HookTimeout, protocol.DefaultHookTimeout)
	g.deadline = deadline.Deadline{Timing: spec.Timing, Since: spec.Since, Forever: spec.Forever}
	g.env = append(spec.Env, protocol.EnvNode+"="+spec.Node)
	if spec.Legion != "" {
		g.env = append(g.env, protocol.EnvLegion+"="+spec.Legion, fmt.Sprintf("%s=%d", protocol.EnvEpoch, spec.Epoch))
	}

	g.namespace.mode, _ = spec.Isolation() // the node has already rejected conflicting settings
	for i, d := range spec.Daemons {
		g.daemons = append(g.daemons, newDaemonRunner(i, d))
	}

	g.hooks = hookSequence{commands: spec.LordHooks, label: "lord hook", timeout: spec.HookTimeout}
	g.program.pending = spec.Program.Path != ""
	if !g.program.pending {
		g.releaseStandardFiles()
	}

	g.phase = phaseLordHooks
	g.onlyUnlordLeft = len(a.Unlord) > 0
	g.armKillTimer()
	g.enterEpochDir()
	g.startVIPs()
	if g.onlyUnlordLeft {
		g.started = true
		g.beginShutdown(deadline.Stop, 0)
	}
}

// finishShutdown runs after all processes of the epoch have exited. It removes the cgroup and the state file, and
// reports the result to the node or, if the node is dead, sends the release ticket.
//
// The ticket asserts that the node is dead and the epoch is over. It is sent only if the node is dead, all children are
// reaped, the floating IPs are removed and the unlord hooks succeeded. It is never sent if the deadline passed while
// the node was alive, because the node may hold a newer renewal.
func (g *guardianProcess) finishShutdown() {
	g.killTimer.stop()
	g.enforcer.stop()
	g.cgroup.Remove() // the node or Sweep tries again
	if g.result.Undone && g.assignment.StateFile != "" {
		os.Remove(g.assignment.StateFile) // Sweep handles a leftover file
	}

	if !g.eof {
		g.drainOutput(g.pipes)
		g.reportChanges()
		g.out.push(&protocol.Message{Kind: protocol.KindDown, Result: g.result})
		return
	}

	g.phase = phaseExit
	spec := &g.assignment.Spec
	if g.result.Undone && len(spec.Ticket) > 0 && !g.noTicket {
		ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(spec.Timing.Wait, spec.Timing.Lease+spec.Timing.Lease/20, time.Second))
		defer cancel()
		setProcessName(TicketProcessName)
		broadcastTicket(ctx, spec.Voters, spec.Ticket)
	}
}

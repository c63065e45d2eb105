package daemons

import (
	"context"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/daemons/vip"
)

// run owns the handle's goroutines. It returns when the guardian has exited and its processes are cleaned up, or when
// the handle is detached.
func (g *Guardian) run(conn *net.UnixConn, first []byte) {
	var wg sync.WaitGroup
	exited := make(chan struct{})
	wg.Go(func() {
		if g.awaitExit() {
			close(exited)
		}
	})

	disconnected := make(chan struct{})
	wg.Go(g.logLines)
	wg.Go(func() {
		defer close(disconnected)
		defer close(g.lines)
		g.readLoop(conn)
	})

	wg.Go(func() { g.writeLoop(conn, first, exited) })
	g.enforceDeadline(exited, disconnected)
	wg.Wait()
	conn.Close()
	g.handoff.pidfd.Close()

	select {
	case <-exited:
		g.cleanUp()
		g.failPendingJobs(g.goneError())
		close(g.down)
	default:
		setStuck(g.stateFile, nil) // the guardian repeats its report to the next handle
		g.failPendingJobs(ErrStillRunning)
		close(g.handoff.detached)
	}
}

// writeLoop writes first and then all queued messages to the control socket. It blocks while the guardian does not
// read, and returns when the guardian exits or the handle is detached.
func (g *Guardian) writeLoop(conn *net.UnixConn, first []byte, exited <-chan struct{}) {
	g.writeFrame(conn, first)
	for {
		select {
		case <-exited:
			return
		case <-g.handoff.detaching:
			g.writeQueued(conn) // job messages are never sent again, so they must not be lost
			return
		case <-g.sendReady:
			g.writeQueued(conn)
		}
	}
}

func (g *Guardian) writeQueued(conn *net.UnixConn) {
	g.mu.Lock()
	queue := g.unsent
	g.unsent = nil
	g.mu.Unlock()
	for _, m := range queue {
		b, err := protocol.AppendFrame(nil, &m)
		if err != nil {
			g.log.Error("failed to encode message for guardian", "err", err)
			continue
		}
		g.writeFrame(conn, b)
	}
}

// writeFrame writes one frame to the control socket. If Detach interrupts the write, the remainder and all later frames
// are saved for the new binary to send.
func (g *Guardian) writeFrame(conn *net.UnixConn, b []byte) {
	if len(g.handoff.unsent) > 0 {
		if g.isDetaching() {
			g.handoff.unsent = append(g.handoff.unsent, b...)
		}
		return
	}
	if n, err := conn.Write(b); err != nil { // a closed socket is detected by readLoop and awaitExit
		g.handoff.unsent = b[n:]
	}
}

// readLoop handles messages from the guardian until the control socket is closed or the handle is detached.
func (g *Guardian) readLoop(conn *net.UnixConn) {
	in := protocol.FrameParser{Buf: g.handoff.unparsed}
	defer func() { g.handoff.unparsed = in.Buf }()
	buf := make([]byte, 16<<10)
	var err error
	for {
		for { // before the first read, because a handoff may contain complete frames
			m, ok, parseErr := in.Next()
			if parseErr != nil {
				g.log.Error("guardian sent a malformed message; killing it", "err", parseErr)
				g.Kill()
				return
			}
			if !ok {
				break
			}
			g.handleMessage(m)
		}
		if err != nil {
			return
		}

		var n int
		n, err = conn.Read(buf)
		in.Buf = append(in.Buf, buf[:n]...)
	}
}

// handleMessage processes one message from the guardian. It drops output instead of blocking, so that a slow log cannot
// delay the notification of a shutdown.
func (g *Guardian) handleMessage(m protocol.Message) {
	switch m.Kind {
	case protocol.KindLine, protocol.KindLog:
		if m.Kind == protocol.KindLine {
			g.bufferLine(m)
		}
		select {
		case g.lines <- &logEntry{kind: m.Kind, warn: m.Warn, source: m.Source, stream: m.Stream, text: m.Text}:
		default:
			g.dropped.Add(1)
		}
	case protocol.KindDropped:
		g.dropped.Add(m.Count)
	case protocol.KindState:
		g.setStatus(m)
	case protocol.KindKilled:
		g.mu.Lock()
		report := g.onKill
		g.mu.Unlock()
		if all := g.Status(); report != nil && m.DaemonIndex >= 0 && m.DaemonIndex < len(all) {
			report(all[m.DaemonIndex], m.Grace)
		}
	case protocol.KindLordHookFailed:
		g.mu.Lock()
		g.failedHook = m
		g.mu.Unlock()
	case protocol.KindJobBackground:
		g.setJobBackground(m.JobID, m.Background)
	case protocol.KindStuck:
		setStuck(g.stateFile, m.Stuck)
	case protocol.KindJobExited:
		g.deliverJobResult(m)
	case protocol.KindProgramExited:
		g.mu.Lock()
		g.programResult = &m.ProgramResult
		g.mu.Unlock()
	case protocol.KindShuttingDown:
		g.markShuttingDown(m.Reason)
	case protocol.KindUnlord:
		g.setUnlordResults(m.Unlord)
	case protocol.KindDown:
		g.mu.Lock()
		g.reportedDown = true
		g.result = m.Result
		g.mu.Unlock()
	}
}

// bufferLine keeps a line of a daemon. The output of hooks and jobs is only logged.
func (g *Guardian) bufferLine(m protocol.Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !slices.ContainsFunc(g.status, func(s Status) bool { return s.Name == m.Source }) {
		return
	}

	for rest, first := m.Text, true; first || rest != ""; first = false { // only the log receives a long line in one piece
		n := min(len(rest), protocol.KeptLineBytes)
		g.keepLine(m.Source, outputLine{m.Stream, rest[:n]})
		rest = rest[n:]
	}
}

// logEntry is the part of a message that logLines needs. Every Guardian has a long queue of them, whose buffer is allocated
// at once, so the queue holds pointers.
type logEntry struct {
	kind                 protocol.Kind
	warn                 bool
	source, stream, text string
}

// logLines writes program output and the guardian's log messages to the node's log, and reports dropped lines at most
// once per second.
func (g *Guardian) logLines() {
	var reported uint64
	var reportedAt time.Time
	for e := range g.lines {
		if n := g.dropped.Load(); n > reported && time.Since(reportedAt) > time.Second {
			g.log.Warn("daemon output dropped", "lines", n-reported)
			reported = n
			reportedAt = time.Now()
		}

		switch {
		case e.kind == protocol.KindLine:
			g.log.Info("daemon output", "daemon", e.source, "stream", e.stream, "line", e.text)
		case e.warn:
			g.log.Warn("guardian event", "source", e.source, "detail", e.text)
		default:
			g.log.Info("guardian event", "source", e.source, "detail", e.text)
		}
	}
}

func (g *Guardian) setStatus(m protocol.Message) {
	if m.DaemonIndex < 0 || m.DaemonIndex >= len(g.status) {
		return
	}

	r := m.Report
	g.mu.Lock()
	s := &g.status[m.DaemonIndex]
	before := *s

	if r.State == Backoff {
		s.UnplannedExits++
		s.LastUptime = 0
		if s.State == Running {
			s.LastUptime = time.Since(s.Since)
		}
	}

	if s.State != r.State {
		s.Since = time.Now()
	}

	s.State = r.State
	s.PID = r.PID
	s.Isolated = r.Isolated
	s.Dir = r.Dir
	s.Restarts = r.Restarts
	s.LastExit = r.LastExit
	s.Exits.record(before, *s)
	name := s.Name
	g.notifyChanged()
	g.mu.Unlock()
	attrs := []any{"daemon", name, "state", r.State.String()}
	if r.PID != 0 {
		attrs = append(attrs, "pid", r.PID)
	}

	if r.Restarts != 0 {
		attrs = append(attrs, "restarts", r.Restarts)
	}
	if r.LastExit != "" {
		attrs = append(attrs, "exit", r.LastExit)
	}

	level := slog.LevelInfo
	if r.State == Backoff || r.State == Failed {
		level = slog.LevelWarn // the daemon exited unexpectedly
	}
	g.log.Log(context.Background(), level, "daemon state changed", attrs...)
}

// notifyChanged wakes the callers that wait on Changed. g.mu must be held.
func (g *Guardian) notifyChanged() {
	close(g.changed)
	g.changed = make(chan struct{})
}

func (g *Guardian) markShuttingDown(reason deadline.Reason) {
	g.mu.Lock()
	first := g.reason == 0
	if first {
		g.reason = reason
		g.downSince = earliestBackoff(g.status)
	}
	g.mu.Unlock()
	if first {
		g.log.Debug("guardian is shutting down", "reason", reason.String())
		close(g.ended)
	}
}

// earliestBackoff returns since when one of the daemons has been waiting for its restart, or the current time if none is.
func earliestBackoff(all []Status) time.Time {
	earliest := time.Now()
	for _, s := range all {
		if s.State == Backoff && s.Since.Before(earliest) {
			earliest = s.Since
		}
	}
	return earliest
}

// catchUpDelay is the time that a node gets to read its guardian's messages before it kills the guardian. After a pause
// of the node, they may show that only unlord hooks are left, which must not be interrupted.
const catchUpDelay = 20 * time.Millisecond

// enforceDeadline kills the guardian and its processes at the kill time, after an overdue Stop, or on Kill. It backs up
// the guardian's own deadline handling. It returns when the guardian has exited or the handle is detached.
func (g *Guardian) enforceDeadline(exited, disconnected <-chan struct{}) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	killed := false
	var stuck <-chan time.Time // fires if the guardian itself survives SIGKILL
	for {
		next, kill := g.nextKillCheck()
		if kill && !killed && g.spec.Timing.Cleanup > 0 {
			time.Sleep(catchUpDelay)
			next, kill = g.nextKillCheck()
		}

		if kill && !killed {
			killed = true
			g.killed.Store(true)
			g.log.Warn("killing guardian and all its processes", "pid", g.process.Pid)
			g.tree.KillAll()
			stuck = time.After(StuckAfter)
			continue
		}

		if killed {
			next = time.Hour
		}

		timer.Reset(next)
		select {
		case <-exited:
			return
		case <-g.handoff.detaching:
			return
		case <-disconnected:
			disconnected = nil
			if !g.isDetaching() { // Detach also ends readLoop, and the programs must then keep running
				g.unblockExit(exited)
			}
		case <-stuck:
			setStuck(g.stateFile, proc.Names([]proc.Process{{PID: g.tree.PID}}))
		case <-timer.C:
		case <-g.rearm:
		}
	}
}

// unblockExit handles a guardian that was killed, but does not finish its exit. It reports the loss, because a thread of the
// guardian may wait for a hung volume. It also kills the orphans, because one that holds the lock of its output pipe keeps the
// guardian from closing that pipe.
func (g *Guardian) unblockExit(exited <-chan struct{}) {
	const exitTime = 100 * time.Millisecond // normally the guardian is gone by then, and cleanUp kills the orphans
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { // ends with this call
		select {
		case <-exited:
		case <-g.handoff.detaching:
		case <-ctx.Done():
		}
		cancel()
	}()

	select {
	case <-ctx.Done():
	case <-time.After(exitTime):
		if reportedDown := g.completeTree(); !reportedDown {
			g.markShuttingDown(deadline.GuardianLost)
			g.tree.KillUntilEmpty(ctx, g.log) // cleanUp continues after a cancellation
		}
	}
}

// nextKillCheck reports whether the guardian must be killed now, and how long to wait before checking again.
func (g *Guardian) nextKillCheck() (next time.Duration, kill bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	next = time.Hour
	now := g.clock.Now()
	switch onlyUnlordLeft := len(g.unlord) > 0 && !g.spec.Forever; {
	case g.abandoned, g.killNow && (!onlyUnlordLeft || g.spec.Timing.Cleanup == 0):
		return next, true
	case onlyUnlordLeft: // retries may outlast stopDeadline
		left := g.deadline.UntilCleanupEnds(now)
		return deadline.TimerInterval(left, g.deadline.SoftExpired(now)), left <= 0
	}

	if !g.stopDeadline.IsZero() {
		next = time.Until(g.stopDeadline)
	}

	if !g.spec.Forever {
		left := g.deadline.UntilKill(now)
		kill = left <= 0
		next = min(next, deadline.TimerInterval(left, g.deadline.SoftExpired(now)))
	}
	return next, kill || (!g.stopDeadline.IsZero() && time.Until(g.stopDeadline) <= 0)
}

// completeTree adds to g.tree what identifies the orphans of a dead guardian. It returns whether the guardian reported that
// it left none.
func (g *Guardian) completeTree() (reportedDown bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.tree.OnStuck = func(stuck []proc.Process) { setStuck(g.stateFile, proc.Names(stuck)) }
	g.tree.Users = g.users
	g.tree.Adopted = proc.AdoptedPath(g.stateFile)
	g.tree.Sessions = append(g.tree.Sessions, g.tree.PID)
	for _, s := range g.status {
		if s.PID != 0 {
			g.tree.Sessions = append(g.tree.Sessions, s.PID)
		}
	}
	return g.reportedDown
}

// cleanUp runs after the guardian process has exited. It removes the floating IPs and kills the processes that a
// crashed guardian left, runs outstanding unlord hooks, and removes the cgroup and the state file.
func (g *Guardian) cleanUp() {
	reportedDown := g.completeTree()
	if !reportedDown {
		g.markShuttingDown(deadline.GuardianLost)
	}

	var vipErr error
	if !g.Outcome().Undone { // the guardian died, or may have failed to remove them
		vipErr = vip.Remove(g.spec.VIPs)
	}

	if !reportedDown {
		if !g.killed.Load() {
			attrs := []any{"pid", g.process.Pid}
			if err := g.FilterError(); err != nil {
				attrs = append(attrs, "err", err)
			}
			g.log.Error("guardian exited unexpectedly; killing its processes", attrs...)
		}
		g.tree.KillUntilEmpty(context.Background(), g.log) // cannot fail without a context deadline
		g.markFailed()
	}
	setStuck(g.stateFile, nil)

	g.finalizeUsers()
	os.Remove(g.tree.Adopted) // usually absent
	if err := g.cgroup.Remove(); err != nil {
		g.log.Warn("failed to remove cgroup", "err", err)
	}

	undone := (g.Outcome().Undone || g.finishUnlordHooks()) && vipErr == nil
	if vipErr != nil {
		g.log.Error("failed to remove floating IP; waiting for the lease to expire", "err", vipErr)
	}

	g.mu.Lock()
	g.result.Undone = undone
	g.mu.Unlock()
	if g.stateFile != "" && undone {
		if err := removeStateFile(g.stateFile); err != nil {
			g.log.Warn("failed to remove guardian state file", "err", err)
		}
	}
}

// markFailed marks the daemons of a crashed guardian as failed.
func (g *Guardian) markFailed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := range g.status {
		if s := &g.status[i]; s.State != Stopped {
			s.State = Failed
			s.PID = 0
			s.Since = time.Now()
			if err := g.FilterError(); err != nil {
				s.LastExit = err.Error()
			}
		}
	}
	g.notifyChanged()
}

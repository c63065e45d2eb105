package daemons

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/external"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Guardian is the node's handle on a guardian process. Its methods are safe for concurrent use, and none of them waits
// for the guardian to respond. All goroutines of the handle have finished when Down is closed.
type Guardian struct {
	spec               Spec
	opt                startOptions
	log                *slog.Logger
	clock              clock.Clock
	process            *os.Process
	token              string
	cgroup             proc.Cgroup
	stateFile          string
	lines              chan *logEntry // output and log messages waiting to be logged
	sendReady          chan struct{}
	rearm              chan struct{}
	ended              chan struct{}
	down               chan struct{}
	killed             atomic.Bool   // the handle has killed the guardian
	filtered           atomic.Bool   // the guardian has died of SIGSYS
	exitExpected       atomic.Bool   // see Supervisor.ExpectExit
	dropped            atomic.Uint64 // output lines dropped, here or in the guardian
	restartsAtAdoption int           // restart count of the first daemon when the guardian was adopted
	tree               proc.Tree     // used only by the run goroutine
	handoff            handoffIO

	mu            sync.Mutex
	deadline      deadline.Deadline
	unsent        []protocol.Message
	status        []Status
	output        map[string]*lineRing
	onOutput      OutputFunc
	onKill        KillFunc
	failedHook    protocol.Message          // of the kind KindLordHookFailed, or zero
	jobs          map[uint64]chan JobResult // pending results by job ID; nil once no more results can arrive
	unfinished    []UnfinishedJob           // submitted jobs without a result, including those of previous binaries
	inherited     []inheritedResult         // of the jobs that a previous binary started
	changed       chan struct{}
	reason        deadline.Reason
	downSince     time.Time // see WaitedForOrphans
	result        GuardianResult
	programResult *ProgramResult
	reportedDown  bool
	unlord        protocol.HookResults // empty until only the unlord hooks are left
	substitute    *Guardian            // the latest guardian that runs the unlord hooks in place of this one
	abandoned     bool                 // no further unlord hook may be started
	killNow       bool
	stopDeadline  time.Time // when a graceful stop is escalated to Kill

	// usersMu is held while the state file is written, which must not delay the holders of mu.
	usersMu    sync.Mutex
	users      []uint32 // see proc.Tree; a change requires usersMu and mu
	usersFinal bool     // the guardian has exited, so it starts no more jobs
}

// Extend moves the lease deadline after a confirmed renewal. since is the time at which that renewal was sent. A
// renewal that is not newer than the current one is ignored.
func (g *Guardian) Extend(since clock.Reading) {
	g.mu.Lock()
	newer := g.deadline.Extend(since, g.clock.Now())
	substitute := g.substitute
	g.mu.Unlock()
	if substitute != nil {
		substitute.Extend(since)
	}
	if newer {
		g.send(protocol.Message{Kind: protocol.KindExtend, Epoch: g.spec.Epoch, Since: since})
	}
}

// Stop begins a graceful shutdown. The guardian sends each daemon its stop signal, sends SIGKILL after grace (or the
// daemon's own StopGrace, if shorter), and then runs the unlord hooks. The caller must keep renewing the lease
// meanwhile. A grace of 0 means the Spec's Timing.StopGrace.
func (g *Guardian) Stop(grace time.Duration) {
	if grace <= 0 {
		grace = g.spec.Timing.StopGrace
	}
	g.mu.Lock()
	if g.stopDeadline.IsZero() {
		hooks := time.Duration(len(g.spec.UnlordHooks)) * g.spec.HookTimeout
		g.stopDeadline = time.Now().Add(grace + hooks + 2*time.Second)
	}
	g.mu.Unlock()
	g.send(protocol.Message{Kind: protocol.KindStop, Grace: grace})
}

// Abort begins an urgent shutdown. The guardian sends the stop signals, sends SIGKILL after Timing.Grace but never
// later than the kill time, and then runs the unlord hooks.
func (g *Guardian) Abort() { g.send(protocol.Message{Kind: protocol.KindAbort}) }

// Kill sends SIGKILL to the guardian and everything it started. It works even if the guardian is paused or hung. The
// handle does this automatically at the kill time. A guardian that only runs unlord hooks is spared until the end of
// Timing.Cleanup, if that is set.
func (g *Guardian) Kill() {
	g.mu.Lock()
	g.killNow = true
	g.mu.Unlock()
	notify(g.rearm)
}

// Abandon kills the guardian and its unlord hooks, and runs no more of them. It is for an operator's decision to
// proceed without the hooks, so the outcome counts them as undone.
func (g *Guardian) Abandon() {
	g.mu.Lock()
	g.abandoned = true
	substitute := g.substitute
	g.mu.Unlock()
	if substitute != nil {
		substitute.Abandon()
	}
	notify(g.rearm)
}

// UnlordFailure describes the first unlord hook whose latest run failed. It returns "" until all hooks have run once,
// and after a retry has succeeded.
func (g *Guardian) UnlordFailure() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.unlord.Failure()
}

// SetVoters updates the addresses to which the guardian sends its release ticket if the node dies.
func (g *Guardian) SetVoters(addrs []string) {
	g.send(protocol.Message{Kind: protocol.KindVoters, Voters: slices.Clone(addrs)})
}

// Ended returns a channel that is closed when the guardian begins to shut down, for any reason. The shutdown is
// irreversible: the epoch is over, and no renewal can revive it.
func (g *Guardian) Ended() <-chan struct{} { return g.ended }

// Down returns a channel that is closed when the guardian and every process it started have exited.
func (g *Guardian) Down() <-chan struct{} { return g.down }

// Outcome returns the result of the shutdown. It is valid once Down is closed.
func (g *Guardian) Outcome() GuardianResult {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.result
}

// FailedLordHook returns the number of the lord hook that failed, counting from 1, and how it failed. The number is 0 if
// none has.
func (g *Guardian) FailedLordHook() (number int, failure string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return int(g.failedHook.Count), g.failedHook.Text
}

// KillFunc receives a daemon that was killed because it had not exited grace after its stop signal.
type KillFunc func(d Status, grace time.Duration)

// OnKill sets the function that is called for each daemon that has to be killed.
func (g *Guardian) OnKill(f KillFunc) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.onKill = f
}

// Reason returns the cause of the shutdown as text, or "" if the shutdown has not begun.
func (g *Guardian) Reason() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.reason.String()
}

// WaitedForOrphans reports whether the guardian ends the epoch because a daemon has left orphans, and since when that
// daemon had been waiting for its restart. It is valid once Ended is closed.
func (g *Guardian) WaitedForOrphans() (since time.Time, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.downSince, g.reason == deadline.Orphans
}

// FilterError returns an error if a system call filter has killed the guardian. It is valid once Down is closed.
func (g *Guardian) FilterError() error {
	if !g.filtered.Load() {
		return nil
	}
	return errors.New("the guardian was killed: " + FilterAdvice)
}

// PID returns the process ID of the guardian.
func (g *Guardian) PID() int { return g.process.Pid }

// Dropped returns the number of output lines that were discarded because the node or its log could not keep up.
func (g *Guardian) Dropped() uint64 { return g.dropped.Load() }

// Changed returns a channel that is closed at the next change of any daemon's Status.
func (g *Guardian) Changed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// Status returns the status of each daemon, in the order of Spec.Daemons.
func (g *Guardian) Status() []Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := slices.Clone(g.status)
	for i := range out {
		out[i].LastLines = g.lastLines(out[i].Name, protocol.TailLines)
		s := &out[i]
		if s.Legion == "" || s.PID == 0 {
			continue
		}
		if supervisor := external.Find(s.Command); supervisor != "" {
			s.Isolated = false
			s.NotIsolated = "it starts its work through " + supervisor
		} else if !s.Isolated && os.Getpid() != 1 { // when PID 1 dies, the kernel kills every process in its namespace
			s.NotIsolated = notIsolatedReason(g.spec.Daemons, capability.Has(unix.CAP_SYS_ADMIN))
		}
	}
	return out
}

// notIsolatedReason explains to the operator why the daemons of one guardian have no PID namespace.
func notIsolatedReason(all []Daemon, hasSysAdmin bool) string {
	for _, d := range all {
		if d.Pidfile != "" || WritesOwnPidfile(d) {
			return "daemon " + d.Name + " has a pidfile"
		}
	}
	switch {
	case slices.ContainsFunc(all, func(d Daemon) bool { return d.Isolate == IsolateOff }):
		return "daemon-pid-namespace is off"
	case !hasSysAdmin:
		return "the node lacks CAP_SYS_ADMIN"
	}
	return `the namespace could not be created (see "PID namespace unavailable" in the node's log)`
}

// Lines returns up to n of the most recent output lines of the named daemon, oldest first.
func (g *Guardian) Lines(name string, n int) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lastLines(name, n)
}

func (g *Guardian) lastLines(name string, n int) []string {
	if r := g.output[name]; r != nil {
		return r.last(n)
	}
	return nil
}

// send queues m for the guardian. It replaces a queued message with the same kind, job, daemon and signal, so the
// queue stays small even if the guardian stops reading.
func (g *Guardian) send(m protocol.Message) {
	g.mu.Lock()
	g.unsent = slices.DeleteFunc(g.unsent, func(old protocol.Message) bool {
		return old.Kind == m.Kind && old.JobID == m.JobID && old.DaemonIndex == m.DaemonIndex && old.Signal == m.Signal && old.Stops == m.Stops
	})
	g.unsent = append(g.unsent, m)
	g.mu.Unlock()
	notify(g.sendReady)
	notify(g.rearm)
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// AwaitStarted returns when every daemon has been executed or has failed to start, the guardian is down, or ctx is done.
func (g *Guardian) AwaitStarted(ctx context.Context) {
	starting := func(s Status) bool { return s.State == protocol.Waiting || s.State == protocol.Starting }
	for {
		changed := g.Changed() // before the status is read, so that no change is missed
		if all := g.Status(); len(all) > 0 && !slices.ContainsFunc(all, starting) {
			return
		}

		var assumed <-chan time.Time
		if len(g.spec.Daemons) == 0 { // such a guardian reports nothing about its start
			assumed = time.After(typicalStartTime)
		}
		select {
		case <-changed:
		case <-assumed:
			return
		case <-g.down:
			return
		case <-ctx.Done():
			return
		}
	}
}

// typicalStartTime is about how long a guardian needs to initialize and to execute a hook.
const typicalStartTime = 30 * time.Millisecond

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/external"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/telemetry/logger"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/legion/lock"
)

// Exit codes of "cohort lock". The last three are those of a POSIX shell.
const (
	exitNotAcquired   = 75
	exitLockLost      = 76
	exitLeftProcesses = 77
	exitMaxHold       = 124 // as timeout(1)
	exitCannotExecute = 126
	exitNotFound      = 127
	exitSignalBase    = 128
)

// killedAdvice describes a planned stop that ended in SIGKILL.
const killedAdvice = "killed with SIGKILL, because some of its processes did not stop in time; check --stop-signal and --stop-grace"

// exitError is an error with its own exit code. An empty message is not printed.
type exitError struct {
	code    int
	message string
}

func (e exitError) Error() string { return e.message }

func (c *cli) lockCommand() *cobra.Command {
	var o lock.Options
	var socket, signalName string
	var maxHold time.Duration
	cmd := &cobra.Command{
		Use: "lock NAME [flags] -- CMD [ARG...]", Short: "Run a command while holding a cluster-wide lock",
		Long: `Waits until it holds the cluster-wide lock NAME, runs CMD with the fencing token
in COHORT_EPOCH, and exits with CMD's exit code. Waiters are served in order of
arrival. CMD and all its descendants are killed before another client can get
the lock, even if the node is killed, paused or partitioned.

Signals are forwarded to CMD. SIGTERM and SIGINT also begin a planned stop,
which ends with SIGKILL after --stop-grace. CMD receives --stop-signal in place
of SIGTERM.

CMD must stay in the foreground. After it has exited with 0, its remaining
processes may finish under the lock for up to --stop-grace.

Exits with code 75 if the lock was not acquired, 76 if it was lost or CMD was
stopped by a drain or "cohort locks stop", 77 if CMD succeeded but processes of
it had to be stopped, 124 after --max-hold, 126 if CMD cannot be executed, 127
if it was not found, and 128+N if signal N killed it.`,
		Example: `  cohort lock scheduler -- ./scheduler --verbose
  cohort lock report --nonblock --min-hold 30s -- ./report.sh`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return usageError{errors.New("usage: " + cmd.UseLine())}
			}
			return api.CheckLockName(args[0])
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if min(o.Timeout, o.StopGrace, o.MinHold, maxHold) < 0 {
				return usageError{errors.New("--timeout, --stop-grace, --min-hold and --max-hold must not be negative")}
			}
			if o.MinHold > api.MaxLockHold {
				return usageError{errors.New("--min-hold must be at most 24h")}
			}
			stopSignal, err := config.ParseSignal(signalName)
			if err != nil {
				return usageError{fmt.Errorf("--stop-signal: %w", err)}
			}

			o.Name = args[0]
			o.StopGrace = max(o.StopGrace, time.Millisecond) // zero would select the default
			o.Nonblock = o.Nonblock || (o.Timeout == 0 && cmd.Flags().Changed("timeout"))
			client, err := c.dialForLock(socket)
			if err != nil {
				return err
			}
			return runLocked(cmd.Context(), client, o, maxHold, stopSignal, args[1:])
		},
	}

	f := cmd.Flags()
	f.BoolVar(&o.Nonblock, "nonblock", false, "exit with code 75 if another client holds the lock")
	f.DurationVar(&o.Timeout, "timeout", 0, "exit with code 75 if the lock is not acquired in this time")
	f.DurationVar(&o.Lease, "lease", 0, "a longer lease, up to lock-max-lease, so that CMD survives longer outages")
	f.DurationVar(&o.StopGrace, "stop-grace", 10*time.Second, "time from the stop signal to SIGKILL in a planned stop")
	f.StringVar(&signalName, "stop-signal", "TERM", "the `signal` that stops CMD, as a name or a number")
	f.DurationVar(&o.MinHold, "min-hold", 0, "keep the lock for this long after it was acquired, without delaying the exit")
	f.DurationVar(&maxHold, "max-hold", 0, "stop all processes of CMD after this long, and exit with code 124")
	f.StringVar(&socket, "socket", "", "`path` of the node's app socket (default: $COHORT_APP_SOCKET, or else the admin socket)")
	_ = cmd.MarkFlagFilename("socket") // fails only for an unknown flag
	return cmd
}

// dialForLock is like dial, but prefers the app socket, and succeeds although the node is not running yet.
func (c *cli) dialForLock(socket string) (*api.Client, error) {
	if c.data == "" {
		socket = cmp.Or(socket, os.Getenv("COHORT_APP_SOCKET"))
	}
	if socket != "" {
		return api.NewSocketClient(socket), nil
	}
	client, err := c.dial()
	if errors.As(err, new(*api.Error)) {
		return c.discoveredClient(c.service.dataDir), nil
	}
	return client, err
}

// runLocked runs the program args under the lock. The result determines the exit code.
func runLocked(ctx context.Context, client lock.Client, o lock.Options, maxHold time.Duration, stopSignal syscall.Signal, args []string) error {
	program, err := daemons.FindProgram(args)
	if err != nil {
		return cannotRun(args[0], err.Error(), errors.Is(err, fs.ErrNotExist))
	}

	program.StopSignal = stopSignal
	if err := daemons.CheckProc(); err != nil {
		return err
	}

	catchSIGPIPE() // a message must not prevent the release

	stderr := logger.Stderr(logger.Warning, nil) // a stalled reader of stderr must not delay a renewal or a kill
	flush := sync.OnceValue(stderr.Close)
	defer flush()
	if supervisor := external.FindArgs(args); supervisor != "" {
		fmt.Fprintln(stderr, "cohort: warning: the command", external.Warning(supervisor))
	}

	o.Log = slog.New(slog.NewTextHandler(logger.Records(stderr), &slog.HandlerOptions{Level: slog.LevelWarn}))
	errorLog := slog.New(slog.NewTextHandler(logger.Records(stderr), &slog.HandlerOptions{Level: slog.LevelError}))
	if o.Nonblock { // the wait is short, and its failure is reported
		o.Log = errorLog
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	run := &lockedProgram{program: program, log: errorLog, maxHold: maxHold, stop: cancel}
	stopForwarding := run.forwardSignals(cancel)

	// The stop is reported before the release, which may time out only after the next holder has started.
	reported := false
	o.Exit = func(held lock.Result) lock.Exit {
		run.mu.Lock()
		defer run.mu.Unlock()
		if !reported {
			reported = true
			run.report(stderr, o.Name, held)
		}
		return lock.Exit{Code: uint8(run.exit(o.Name, held).code), Signaled: run.stopSignal != 0, Killed: run.killed()}
	}

	held, err := lock.Hold(ctx, client, o, run)
	stopForwarding()
	if err != nil {
		return err
	}

	_, terminalErr := unix.IoctlGetTermios(2, unix.TCGETS)
	quiet := held.Refused && terminalErr != nil // cron would mail the message from every machine but one
	if !reported && !quiet {
		run.report(stderr, o.Name, held)
	}

	exit := run.exit(o.Name, held)
	if run.stopSignal != 0 && exit.code == exitSignalBase+int(run.stopSignal) && run.stopSignal != syscall.SIGQUIT {
		// Die from the signal, so that a shell ends its loop and systemd records a clean stop. PID 1 cannot, and exits.
		flush()
		restoreDefaultAction(run.stopSignal)
		syscall.Kill(os.Getpid(), run.stopSignal) // the exit code follows
	}
	if exit.code == 0 {
		return nil
	}
	return exitError{code: exit.code}
}

func cannotRun(name, cause string, notFound bool) exitError {
	e := exitError{exitCannotExecute, "cannot run " + name + ": " + cause}
	if notFound {
		e.code = exitNotFound
	}
	return e
}

// lockedProgram runs the command of "cohort lock" under a guardian. It implements lease.WorkloadStarter.
type lockedProgram struct {
	program  daemons.Program
	log      *slog.Logger
	maxHold  time.Duration // 0 means no limit
	stop     func()        // begins a planned stop
	timedOut atomic.Bool   // maxHold began the stop

	mu         sync.Mutex
	guardian   *daemons.Guardian // nil until the lock is acquired
	stopSignal syscall.Signal    // the first signal that ended the wait or began a planned stop
}

// Start starts the guardian, without a state file or a release ticket: if this process dies, the lease must expire.
func (p *lockedProgram) Start(spec lease.WorkloadSpec) (lease.Workload, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := spec.Timing
	g, err := daemons.StartProgram(daemons.Spec{
		Legion: spec.Legion, Epoch: spec.Epoch, Since: spec.Since,
		Timing: daemons.Timing{Lease: t.Lease, Soft: t.Soft, Kill: t.Kill, Grace: t.Grace, StopGrace: t.StopGrace},
	}, p.program, p.log)
	if err != nil {
		return nil, err
	}

	p.guardian = g
	if p.maxHold > 0 {
		time.AfterFunc(p.maxHold, p.stopAfterMaxHold)
	}
	return programWorkload{g}, nil
}

func (p *lockedProgram) stopAfterMaxHold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timedOut.Store(p.stopSignal == 0)
	if p.timedOut.Load() {
		p.guardian.SignalAllOnStop() // a shell runs its trap only when the command that hangs has exited
	}
	p.stop()
}

// killed reports whether a planned stop ended in SIGKILL.
func (p *lockedProgram) killed() bool {
	if p.guardian == nil {
		return false
	}
	r, _ := p.guardian.ProgramResult()
	return r.Killed
}

// programWorkload adapts a daemons.Guardian to lease.Workload.
type programWorkload struct{ *daemons.Guardian }

func (w programWorkload) Outcome() lease.WorkloadOutcome {
	r, _ := w.ProgramResult()
	return lease.WorkloadOutcome{Undone: w.Guardian.Outcome().Undone, Expired: r.Shutdown == deadline.Expired}
}

// forwardSignals passes signals to the program until the returned function is called. It calls stop for a signal that
// ends the wait or begins a planned stop. It also reaps the orphans that PID 1 of a container inherits.
func (p *lockedProgram) forwardSignals(stop func()) (finish func()) {
	signals := make(chan os.Signal, 256) // a burst of SIGCHLD must not displace a SIGTERM
	signal.Notify(signals, append(shutdownSignals(), syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM, syscall.SIGWINCH,
		syscall.SIGCHLD)...)
	var wg sync.WaitGroup
	wg.Go(func() {
		for s := range signals {
			sig := s.(syscall.Signal)
			if sig == syscall.SIGCHLD {
				daemons.ReapExitedOrphans()
				continue
			}

			stops := sig == syscall.SIGTERM || sig == syscall.SIGINT
			p.mu.Lock()
			if p.guardian != nil {
				p.guardian.Forward(sig, stops)
			}

			if stops || (p.guardian == nil && (sig == syscall.SIGHUP || sig == syscall.SIGQUIT)) {
				p.stopSignal = cmp.Or(p.stopSignal, sig)
				stop()
			}
			p.mu.Unlock()
		}
	})

	return func() {
		signal.Stop(signals)
		close(signals)
		wg.Wait()
	}
}

// report explains why the program was stopped or did not run. It writes nothing after an ordinary exit.
func (p *lockedProgram) report(stderr io.Writer, name string, held lock.Result) {
	if p.killed() {
		fmt.Fprintf(stderr, "cohort: lock %s: the command was %s\n", name, killedAdvice)
	}
	printError(escapingWriter{logger.Errors(stderr)}, p.exit(name, held))
}

// exit returns the exit code and message for a finished lock.Hold. The program's own code counts only if it ended on its
// own or in a stop that the caller requested. A program that was cut short may well exit with code 0.
func (p *lockedProgram) exit(name string, held lock.Result) exitError {
	var r daemons.ProgramResult
	reported := false
	if p.guardian != nil {
		r, reported = p.guardian.ProgramResult()
	}

	requested := held.Outcome == lock.Stopped && r.Shutdown == deadline.Stop
	completed := r.Started && (r.Shutdown == 0 || (requested && r.Remaining == ""))
	switch {
	case r.Error != "":
		return cannotRun(p.program.Args[0], r.Error, r.Error == syscall.ENOENT.Error())
	case requested && p.timedOut.Load():
		return exitError{exitMaxHold, fmt.Sprintf("lock %s: the command was stopped because it ran longer than --max-hold %v", name, p.maxHold)}
	case completed && r.Remaining != "":
		return exitError{
			cmp.Or(r.Status.ExitStatus(), exitLeftProcesses),
			"lock " + name + ": stopped processes that outlived the command: " + r.Remaining +
				"; the command must stay in the foreground until its work is done",
		}
	case completed && p.stopSignal == syscall.SIGTERM && r.Status.Signal() == p.program.StopSignal:
		return exitError{code: exitSignalBase + int(syscall.SIGTERM)} // the caller expects the signal that it sent
	case completed && r.Status.Signal() == syscall.SIGSYS:
		return exitError{exitSignalBase + int(syscall.SIGSYS), "lock " + name + ": the command was killed: " + daemons.FilterAdvice}
	case completed && r.Status.Signaled():
		return exitError{code: exitSignalBase + int(r.Status.Signal())}
	case completed:
		return exitError{code: r.Status.ExitStatus()}
	case requested, held.Outcome == lock.NotAcquired && p.stopSignal != 0:
		return exitError{code: exitSignalBase + int(p.stopSignal)}
	case held.Outcome == lock.NotAcquired:
		return exitError{exitNotAcquired, "lock " + name + " was not acquired: " + held.Reason}
	case p.guardian != nil && p.guardian.FilterError() != nil:
		held.Reason = p.guardian.FilterError().Error()
	case held.Outcome == lock.Drained:
		held.Reason = cmp.Or(held.Reason, "the node is drained or shutting down")
	case !reported:
		held.Reason = cmp.Or(held.Reason, "the guardian was killed")
	}

	return exitError{
		exitLockLost,
		"lock " + name + " was lost, so the command was stopped: " + cmp.Or(held.Reason, "the lease was not renewed in time"),
	}
}

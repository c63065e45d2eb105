//go:build integration

package guardian

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// A guardian accepts only renewals of its own epoch. A renewal of another epoch does not extend its lease.
func TestExtendIgnoresRenewalOfOtherEpoch(t *testing.T) {
	now := clock.System{}.Now()
	before := now
	before.Boot, before.Mono, before.Raw = before.Boot-time.Minute, before.Mono-time.Minute, before.Raw-time.Minute
	g := &guardianProcess{clock: clock.System{}, phase: phaseRunning, deadline: deadline.Deadline{Timing: protocol.Timing{Lease: time.Hour, Kill: time.Second}, Since: before}}
	defer g.killTimer.stop()
	defer g.enforcer.stop()

	g.assignment.Spec.Epoch = 7
	g.extend(&protocol.Message{Kind: protocol.KindExtend, Epoch: 8, Since: now})
	if g.deadline.Since != before {
		t.Error("a renewal of epoch 8 extended epoch 7")
	}

	g.extend(&protocol.Message{Kind: protocol.KindExtend, Epoch: 7, Since: now})
	if g.deadline.Since != now {
		t.Error("a renewal of the guardian's own epoch was ignored")
	}
}

// If init exits before it is ready, auto mode continues without a namespace instead of retrying.
func TestFailedInitDisablesIsolationOnlyInAutoMode(t *testing.T) {
	for _, mode := range []protocol.Isolation{protocol.IsolateAuto, protocol.IsolateOn} {
		t.Run(mode.String(), func(t *testing.T) {
			var p [2]int
			if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
				t.Fatal(err)
			}
			defer unix.Close(p[1])

			g := &guardianProcess{namespace: pidNamespace{mode: mode, initPID: 42, initSocket: p[0]}}
			g.namespace.onChildExit(g, 42)
			ready, err := g.ensureNamespace()
			if want := mode == protocol.IsolateAuto; ready != want || (err == nil) != want {
				t.Errorf("ensureNamespace = %v, %v; want fallback without a namespace: %v", ready, err, want)
			}
			if mode == protocol.IsolateAuto && (g.namespace.mode != protocol.IsolateOff || !g.out.pending()) {
				t.Errorf("mode = %v, log message queued: %v; want off and true", g.namespace.mode, g.out.pending())
			}
		})
	}
}

// startExecHelper starts an exec helper, which then waits for its permit on barrier.
func startExecHelper(t *testing.T, command string) (pid int, barrier int) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}

	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()

	pid, err = syscall.ForkExec("/proc/self/exe", append([]string{ExecHelperName, command}, new(protocol.ProcAttr).Args(protocol.BaseDir{})...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{null.Fd(), null.Fd(), null.Fd(), uintptr(pair[1])},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})

	unix.Close(pair[1])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(pair[0]) })
	return pid, pair[0]
}

// A guardian that is paused between its check and the start must start nothing after the deadline, so the exec helper
// checks the clock itself.
func TestExecHelperChecksDeadlineBeforeExec(t *testing.T) {
	since := clock.System{}.Now()
	for name, tt := range map[string]struct {
		permit *execPermit
		stop   time.Duration // pause the helper this long before its check
		gone   bool          // the guardian died meanwhile
		want   int
	}{
		"in time":                        {&execPermit{since: since, maxAge: time.Hour}, 0, false, 42},
		"no limit":                       {&execPermit{since: since, maxAge: -1}, 0, false, 42},
		"too late":                       {&execPermit{since: since, maxAge: 0}, 0, false, exitTooLate},
		"guardian died":                  {nil, 0, true, exitTooLate},
		"paused past the deadline":       {&execPermit{since: since, maxAge: 50 * time.Millisecond}, 50 * time.Millisecond, false, exitTooLate},
		"guardian died after the permit": {&execPermit{since: since, maxAge: -1}, time.Millisecond, true, exitTooLate},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pid, barrier := startExecHelper(t, "exit 42")
			if tt.stop > 0 {
				unix.Kill(pid, unix.SIGSTOP)
				await(t, "stopped", longTimeout, func() bool { p, err := proc.Stat(pid); return err == nil && p.State == 'T' })
				tt.permit.since = clock.System{}.Now()
			}

			if tt.permit != nil {
				unix.Write(barrier, tt.permit.encode())
			}
			if tt.gone {
				unix.Shutdown(barrier, unix.SHUT_RDWR)
			}

			if tt.stop > 0 {
				await(t, "time past", longTimeout, func() bool { return clock.System{}.Now().MaxSince(tt.permit.since) > tt.stop })
				unix.Kill(pid, unix.SIGCONT)
			}
			var ws unix.WaitStatus
			if _, err := unix.Wait4(pid, &ws, 0, nil); err != nil || ws.ExitStatus() != tt.want {
				t.Errorf("exit code %d, %v; want %d", ws.ExitStatus(), err, tt.want)
			}
		})
	}
}

func TestGuardianRefusesManualStart(t *testing.T) {
	t.Parallel()
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{ProcessName}
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "started by a node") {
		t.Errorf("manually started guardian: %v, %q; want it to refuse", err, out)
	}
}

// longTimeout bounds waits for events that are immediate on an idle machine.
const longTimeout = 20 * time.Second

// await polls cond until it is true and returns the time that took. It fails the test after limit.
func await(t *testing.T, what string, limit time.Duration, cond func() bool) time.Duration {
	t.Helper()
	startedAt := time.Now()
	for !cond() {
		if time.Since(startedAt) > limit {
			t.Fatalf("timed out after %v waiting for: %s", limit, what)
		}
		time.Sleep(2 * time.Millisecond)
	}
	return time.Since(startedAt)
}

//go:build integration

package daemons

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// handoffChain passes one guardian through simulated upgrades. The test's cleanup kills it through the latest handle.
type handoffChain struct {
	*Guardian
	f   *fixture
	log *slog.Logger
}

func (f *fixture) startHandoffChain(c Spec, opt startOptions) *handoffChain {
	f.t.Helper()
	r := &handoffChain{f: f, log: testLog(f.t)}
	var err error
	if r.Guardian, err = start(c, opt, r.log); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		r.Kill()
		awaitClosed(f.t, "guardian down during cleanup", r.Down(), longTimeout)
	})
	return r
}

// detach does what the previous binary does in an upgrade.
func (c *handoffChain) detach() *Handoff {
	c.f.t.Helper()
	h, err := c.Detach()
	if err != nil {
		c.f.t.Fatal(err)
	}
	return h
}

// adopt does what the new binary does in an upgrade.
func (c *handoffChain) adopt(h *Handoff) {
	c.f.t.Helper()
	g, err := Adopt(*h, "", c.log)
	if err != nil {
		c.f.t.Fatal(err)
	}
	c.Guardian = g
}

func (c *handoffChain) pids() []int {
	var out []int
	for _, s := range c.Status() {
		out = append(out, s.PID)
	}
	return out
}

func (c *handoffChain) awaitRunning() {
	c.f.t.Helper()
	awaitRenewed(c.f.t, c.Guardian, "all run", func() bool {
		return !slices.ContainsFunc(c.Status(), func(s Status) bool { return s.State != Running })
	})
}

// Daemons are unaffected by ten upgrades in a row: the control socket stays open, renewals continue, and the last
// handle reports the same as if it had started the guardian.
func TestGuardianSurvivesRepeatedUpgrades(t *testing.T) {
	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		f := newFixture(t)
		c := f.leasedSpec("sleep 1000", "echo first; exec tail -f "+f.path("said"))
		c.UnlordHooks = []string{"echo undone >> " + f.path("undone")}
		input, err := os.Create(f.path("said"))
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()

		r := f.startHandoffChain(c, opt)
		r.awaitRunning()
		awaitRenewed(t, r.Guardian, "the first line", func() bool { return len(r.Lines("d1", 9)) == 1 })
		before, guardian := r.pids(), r.PID()

		for i := range 10 {
			h := r.detach()
			// Output written while no handle exists waits in the socket.
			fmt.Fprintf(input, "line%d\n", i)
			r.adopt(h)
			r.Extend(clock.System{}.Now())
		}

		awaitRenewed(t, r.Guardian, "all lines", func() bool { return len(r.Lines("d1", 99)) == 11 })
		if got := strings.Join(r.Lines("d1", 3), " "); got != "line7 line8 line9" {
			t.Errorf("last lines %q, want those written during the upgrades", got)
		}
		if got := r.pids(); !slices.Equal(got, before) || r.PID() != guardian {
			t.Errorf("daemons %v under %d, want %v under %d", got, r.PID(), before, guardian)
		}

		for startedAt := time.Now(); time.Since(startedAt) < testTiming.Lease+time.Second; time.Sleep(50 * time.Millisecond) {
			r.Extend(clock.System{}.Now())
		}
		if s := r.Status()[0]; s.State != Running || s.Legion != "blue" || s.Epoch != 7 || s.Command != "sleep 1000" {
			t.Errorf("status after one lease = %+v, want running", s)
		}

		r.Stop(0)
		awaitRenewed(t, r.Guardian, "down", func() bool { return isClosed(r.Down()) })
		if got := r.Outcome(); got != (GuardianResult{Undone: true}) || r.Reason() != "stop" || len(f.lines("undone")) != 1 {
			t.Errorf("Outcome = %+v, %q, undone %d times; want one graceful stop", got, r.Reason(), len(f.lines("undone")))
		}
		if left, _ := filepath.Glob(filepath.Join(c.StateDir, "*")); len(left) != 0 {
			t.Errorf("left behind: %v", left)
		}
	})
}

// If a detached guardian is not adopted, closing the last copy of its socket counts as the death of the node.
func TestUnadoptedGuardianShutsDown(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.leasedSpec("sleep 1000")
	c.Timing.Lease = 10 * time.Second // leave time for the hook
	c.UnlordHooks = []string{"echo undone >> " + f.path("undone")}
	r := f.startHandoffChain(c, startOptions{})
	r.awaitRunning()

	h := r.detach()
	children := []int{r.PID()}
	h.Control.Close()
	ReapChildren(t.Context(), children) // no handle is left to reap it
	f.awaitNone(0)
	if len(f.lines("undone")) != 1 {
		t.Errorf("undone %d times, want once", len(f.lines("undone")))
	}
	close(r.down) // unblock the cleanup; a detached handle never closes down
}

// If the guardian dies during an upgrade, the new binary kills the processes that it left.
func TestAdoptCleansUpGuardianKilledDuringUpgrade(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	c := f.leasedSpec("setsid -w sleep 1000", "trap '' TERM; while :; do sleep 0.05; done")
	c.Timing.Lease = 10 * time.Second // leave time for the hook
	c.UnlordHooks = []string{"echo undone >> " + f.path("undone")}
	r := f.startHandoffChain(c, startOptions{})
	r.awaitRunning()

	h := r.detach()
	unix.Kill(r.PID(), unix.SIGKILL)
	await(t, "the guardian dead", longTimeout, func() bool { p, err := proc.Stat(r.PID()); return err == nil && p.IsZombie() })
	r.adopt(h)
	awaitClosed(t, "ended", r.Ended(), longTimeout)
	awaitClosed(t, "down", r.Down(), longTimeout)
	if n := len(f.liveProcesses()); n != 0 || r.Reason() != "guardian lost" || r.Outcome() != (GuardianResult{Undone: true}) || len(f.lines("undone")) != 1 {
		t.Errorf("%d alive, reason %q, outcome %+v, undone %v; want all killed and undone", n, r.Reason(), r.Outcome(), f.lines("undone"))
	}
}

// A guardian that is paused when it is adopted is still killed in time, because the new handle enforces the deadline.
func TestAdoptedGuardianIsKilledInTime(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.startHandoffChain(f.leasedSpec("sleep 1000"), startOptions{})
	r.awaitRunning()
	r.Extend(clock.System{}.Now())
	h := r.detach()
	unix.Kill(r.PID(), unix.SIGSTOP)
	r.adopt(h)
	awaitClosed(t, "down", r.Down(), longTimeout)
	if n := len(f.liveProcesses()); n != 0 {
		t.Errorf("%d processes are still alive, want none", n)
	}
}

// If the deadline passes while no handle exists, the guardian enforces it alone and reports that to the adopting
// handle.
func TestGuardianEnforcesDeadlineDuringUpgrade(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.startHandoffChain(f.leasedSpec("sleep 1000"), startOptions{})
	r.awaitRunning()
	h := r.detach()
	f.awaitNone(longTimeout)
	r.adopt(h)
	awaitClosed(t, "ended", r.Ended(), longTimeout)
	awaitClosed(t, "down", r.Down(), longTimeout)
	if r.Reason() != "deadline" || !r.Outcome().Undone {
		t.Errorf("reason %q, outcome %+v; want the deadline", r.Reason(), r.Outcome())
	}
}

func TestStoppingGuardianCannotBeDetached(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	g := f.startGuardian(f.spec("trap 'sleep 0.5; exit' TERM; while :; do sleep 0.05; done"), startOptions{}, testLog(t))
	f.awaitRunning("while", 1)
	g.Stop(0)
	if h, err := g.Detach(); err == nil {
		t.Errorf("Detach of a stopping guardian = %v, want an error", h)
	}
	awaitClosed(t, "down", g.Down(), longTimeout)
	if _, err := g.Detach(); err == nil {
		t.Error("Detach succeeded after the guardian exited")
	}
}

// A paused guardian has received only part of a message at the upgrade. The new binary writes the rest.
func TestPartialWriteIsCompletedAfterUpgrade(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.startHandoffChain(f.spec("sleep 1000"), startOptions{})
	r.awaitRunning()

	unix.Kill(r.PID(), unix.SIGSTOP)
	voters := slices.Repeat([]string{strings.Repeat("x", 1000)}, 900) // more than the socket buffer holds
	r.SetVoters(voters)
	await(t, "the message is being written", longTimeout, func() bool {
		r.Guardian.mu.Lock()
		defer r.Guardian.mu.Unlock()
		return len(r.unsent) == 0
	})

	h := r.detach()
	e, err := parseHandoffState(h.State)
	if err != nil || len(e.unsent) == 0 {
		t.Fatalf("unsent %d bytes, %v; want the rest of a message", len(e.unsent), err)
	}

	r.adopt(h)
	unix.Kill(r.PID(), unix.SIGCONT)
	r.Stop(0)
	awaitClosed(t, "down", r.Down(), longTimeout)
	if r.Reason() != "stop" {
		t.Errorf("reason %q, want the stop that followed the completed message", r.Reason())
	}
}

func TestAdoptRejectsInvalidHandoff(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.startHandoffChain(f.spec("sleep 1000"), startOptions{})
	h := r.detach()
	e, err := parseHandoffState(h.State)
	if err != nil {
		t.Fatal(err)
	}

	remake := func(change func(*handoffState)) []byte {
		o := *e
		change(&o)
		c := protocol.Codec{Buf: []byte{protocol.Version}}
		o.transcode(&c)
		return c.Buf
	}

	for name, state := range map[string][]byte{
		"nothing":          nil,
		"another version":  append([]byte{protocol.Version + 1}, h.State[1:]...),
		"truncated":        h.State[:len(h.State)/2],
		"trailing byte":    append(bytes.Clone(h.State), 0),
		"wrong start time": remake(func(o *handoffState) { o.startTime++ }),
		"another process":  remake(func(o *handoffState) { o.pid = os.Getpid() }),
		"no such process":  remake(func(o *handoffState) { o.pid = 1 << 30 }),
	} {
		control, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		if g, err := Adopt(Handoff{State: state, Control: control}, "", r.log); err == nil {
			t.Errorf("%s: adopted %v", name, g)
		}
		if control.Close() == nil {
			t.Errorf("%s: control descriptor was left open", name)
		}
	}

	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Adopt(Handoff{State: h.State, Control: null}, "", r.log); err == nil {
		t.Error("Adopt accepted a control descriptor that is not a socket")
	}
	r.adopt(h)
}

// Unchanged daemons keep running across an upgrade. Changed and removed ones are stopped before anything new starts.
func TestSupervisorKeepsUnchangedDaemonsAcrossUpgrade(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	run := func(guardians []*Guardian, all ...Daemon) (s *Supervisor, stop func()) {
		s = NewSupervisor(all, "n1", 1, f.path("state"), "", testLog(t))
		s.Adopt(guardians)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- s.Run(ctx, func() {}) }()

		await(t, "all run", longTimeout, func() bool {
			st := s.Status()
			return len(st) == len(all) && !slices.ContainsFunc(st, func(d Status) bool { return d.State != Running })
		})

		return s, func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}

	pids := func(s *Supervisor) map[string]int {
		out := map[string]int{}
		for _, st := range s.Status() {
			out[st.Name] = st.PID
		}
		return out
	}

	stays, changes, goes := Daemon{Name: "stays", Command: "sleep 1000"}, Daemon{Name: "changes", Command: "sleep 1000"}, Daemon{Name: "goes", Command: "sleep 1000"}
	first, stop := run(nil, stays, changes, goes)
	before := pids(first)
	first.PrepareHandoff()
	stop()
	var guardians []*Guardian

	for _, h := range first.Handoffs() {
		g, err := Adopt(*h, "", testLog(t))
		if err != nil {
			t.Fatal(err)
		}
		guardians = append(guardians, g)
	}

	if len(guardians) != 3 {
		t.Fatalf("%d guardians were detached, want 3", len(guardians))
	}
	changed := changes
	changed.Command = "sleep 2000"
	second, stop := run(guardians, stays, changed)
	after := pids(second)
	if after["stays"] != before["stays"] || after["changes"] == before["changes"] {
		t.Errorf("daemons %v after %v; want one to stay and one to change", after, before)
	}

	for _, name := range []string{"changes", "goes"} {
		if alivePid(before[name]) {
			t.Errorf("old daemon %s is still alive", name)
		}
	}

	stop()
	for name, pid := range after {
		if alivePid(pid) {
			t.Errorf("%s is still alive after shutdown", name)
		}
	}
}

// The new binary receives all running daemons, even if the upgrade interrupts a rolling restart.
func TestSupervisorDetachesDuringRollingRestart(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	all := []Daemon{{Name: "a1", Group: "a", Command: "sleep 1000"}, {Name: "a2", Group: "a", Command: "sleep 1000"}}
	s := NewSupervisor(all, "n1", 1, f.path("state"), "", testLog(t))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	s.SetRestartWrapper(func(_ context.Context, d Daemon, stop func()) error {
		s.PrepareHandoff()
		cancel()
		await(t, "both guardians detached", longTimeout, func() bool { return len(s.Handoffs()) == 2 })
		stop()
		return nil
	})

	done := make(chan error, 1)
	go func() { done <- s.Run(ctx, func() {}) }()
	await(t, "both run", longTimeout, func() bool {
		return len(s.Status()) == 2 && !slices.ContainsFunc(s.Status(), func(d Status) bool { return d.State != Running })
	})
	if err := s.RollingRestart(ctx, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("RollingRestart = %v, want context.Canceled", err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}

	for _, h := range s.Handoffs() {
		g, err := Adopt(*h, "", testLog(t))
		if err != nil {
			t.Fatal(err)
		}
		if st := g.Status()[0]; st.State != Running {
			t.Errorf("%s was detached in state %v", st.Name, st.State)
		}
		g.Stop(0)
		<-g.Down()
	}
}

// After an upgrade, a daemon that cannot be started does not shut the node down.
func TestSupervisorRetriesFailedStartOnlyAfterUpgrade(t *testing.T) {
	for upgraded, want := range map[bool]error{true: context.Canceled, false: os.ErrNotExist} {
		s := NewSupervisor([]Daemon{{Name: "a", Command: "sleep 1000"}}, "n1", 1, t.TempDir(), filepath.Join(t.TempDir(), "gone"), testLog(t))
		if upgraded {
			s.Adopt(nil)
		}
		ctx, cancel := context.WithCancel(t.Context())
		err := s.Run(ctx, cancel)
		if err == nil {
			err = ctx.Err()
		}

		if !errors.Is(err, want) {
			t.Errorf("upgraded %t: Run = %v, want %v", upgraded, err, want)
		}
		cancel()
	}
}

// A reloaded configuration may have no daemons. That must not shut the node down.
func TestSupervisorWithoutDaemonsRunsUntilCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- NewSupervisor(nil, "n1", 1, t.TempDir(), "", testLog(t)).Run(ctx, func() {}) }()
	select {
	case err := <-done:
		t.Errorf("Run returned before it was canceled: %v", err)
	case <-time.After(50 * time.Millisecond):
		cancel()
		<-done
	}
}

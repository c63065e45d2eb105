//go:build integration

package daemons

import (
	"context"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/internal/testenv"
)

// A program gets its own user, groups, directory and environment. It is still killed with its guardian, although
// changing credentials clears the parent-death signal.
func TestProcAttrSetsUserDirectoryAndEnvironment(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "starting a program as another user requires root")
	}

	withAndWithoutCgroup(t, func(t *testing.T, opt startOptions) {
		nobody, err := user.Lookup("nobody")
		if err != nil {
			t.Fatal(err)
		}

		uid, _ := strconv.ParseUint(nobody.Uid, 10, 32)
		f := newFixture(t)
		c := f.spec("id -u; id -G; pwd; echo $COLOUR; exec sleep 1000", "sleep 1000")
		c.Daemons[0].ProcAttr = ProcAttr{Dir: "/usr", Env: []string{"COLOUR=blue", "X="}, Credential: &syscall.Credential{Uid: uint32(uid), Gid: 12, Groups: []uint32{34, 56}}}
		c.Daemons[1].ProcAttr = ProcAttr{Dir: "/does/not/exist"}
		g := f.startGuardian(c, opt, testLog(t))
		await(t, "the daemon's identity output", longTimeout, func() bool { return len(g.Lines("d0", 10)) == 4 })
		if got := strings.Join(g.Lines("d0", 10), ", "); got != nobody.Uid+", 12 34 56, /usr, blue" {
			t.Errorf("daemon's user, groups, directory and variable = %s", got)
		}
		await(t, "the chdir error of the second daemon", longTimeout, func() bool {
			s := g.Status()[1]
			return s.State == Backoff && strings.Contains(s.LastExit, "/does/not/exist")
		})
		f.awaitRunning("sleep 1000", 1)

		g.Kill()
		awaitClosed(t, "down", g.Down(), longTimeout)
		if left := f.liveProcesses(); len(left) != 0 {
			t.Errorf("%d processes are still alive", len(left))
		}
	})
}

func TestHandoffStateKeepsProcAttr(t *testing.T) {
	for _, m := range []ProcAttr{{}, {Dir: "/x"}, {Env: []string{"A=b"}}, {Credential: &syscall.Credential{Uid: 1, Gid: 2, Groups: []uint32{3}}}} {
		g := newHandle(Spec{Daemons: []Daemon{{Name: "a", Command: "b", ProcAttr: m}}}, startOptions{}, testLog(t))
		b, err := g.encodeHandoffState()
		if err != nil {
			t.Fatal(err)
		}

		e, err := parseHandoffState(b)
		if err != nil {
			t.Errorf("a state with %+v: %v", m, err)
			continue
		}
		if diff := cmp.Diff(m, e.assignment.Spec.Daemons[0].ProcAttr); diff != "" {
			t.Errorf("-want +got\n%s", diff)
		}
	}
}

func TestSupervisorReportsExitOfRequiredDaemon(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	all := []Daemon{{Name: "good", Command: "sleep 1000"}, {Name: "bad", Command: "exit 3"}, {Name: "vital", Command: "sleep 1000", Required: true, Group: "vital"}}
	s := NewSupervisor(all, "n1", 1, f.path("state"), "", testLog(t))
	lost := make(chan Status, 9)
	s.OnRequiredExit(func(d Status) { lost <- d })
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan struct{})

	go func() {
		defer close(ended)
		if err := s.Run(ctx, func() {}); err != nil {
			t.Error(err)
		}
	}()
	defer func() {
		stop()
		<-ended
	}()

	await(t, "all up", longTimeout, func() bool {
		return len(s.Status()) == 3 && !slices.ContainsFunc(s.Status(), func(d Status) bool { return d.Name != "bad" && d.State != Running })
	})
	if err := s.RollingRestart(t.Context(), "vital"); err != nil {
		t.Fatal(err)
	}
	await(t, "a new process", longTimeout, func() bool { return s.Status()[2].State == Running })

	select {
	case d := <-lost:
		t.Fatalf("%s was reported as an unexpected exit", d.Name)
	default:
	}

	syscall.Kill(s.Status()[2].PID, syscall.SIGTERM)
	if d := <-lost; d.Name != "vital" || d.LastExit != "signal: terminated" {
		t.Errorf("reported exit of %+v, want the killed daemon", d)
	}
}

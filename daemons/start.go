package daemons

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// startOptions are for tests and for Sweep.
type startOptions struct {
	binary     string // the binary
	noCgroup   bool   // as on a machine without a writable cgroup v2
	unlordOnly bool   // the unlord hooks only
	stateFile  string // instead of one named after the token
}

// Start starts a guardian with its charge. self is the binary to start, empty for this one. Output of the programs goes to
// log, a record a line: message "daemon output" with daemon, stream and line.
func Start(c Charge, binary string, log *slog.Logger) (*Guardian, error) {
	return start(c, startOptions{binary: binary}, log)
}

func start(c Charge, opt startOptions, log *slog.Logger) (*Guardian, error) {
	binary := cmp.Or(opt.binary, "/proc/self/exe")
	if err := errors.Join(normalizeSpec(&c), checkIsolation(&c, binary)); err != nil {
		return nil, fmt.Errorf("start guardian: %w", err)
	}
	g := newGuardian(c, opt, log)
	g.supportsJobs = true
	conn, err := g.fork(binary)
	if err == nil {
		err = g.checkCanKill()
	}
	if err == nil {
		err = g.writeStateFile()
	}
	var first []byte
	if err == nil {
		first, err = protocol.AppendFrame(nil, &protocol.Message{Kind: protocol.KindAssign, Assignment: protocol.Assignment{
			Spec: c, Token: g.token, Cgroup: string(g.cgroup), StateFile: g.stateFile, UnlordOnly: opt.unlordOnly,
		}})
	}
	if err != nil {
		if conn != nil {
			conn.Close() // it was not told anything yet and just goes
			g.process.Wait()
			g.handoff.pidfd.Close()
		}
		err = errors.Join(err, g.removeCgroupAndStateFile())
		return nil, fmt.Errorf("start guardian: %w", err)
	}
	g.handoff.conn = conn
	go g.run(conn, first) // closes down when all that it started has ended
	return g, nil
}

// normalize fills in what was left out and checks what the guardian relies on.
func normalizeSpec(c *Charge) error {
	c.Timing.Grace = cmp.Or(c.Timing.Grace, protocol.DefaultGrace)
	c.Timing.StopGrace = cmp.Or(c.Timing.StopGrace, protocol.DefaultStopGrace)
	c.HookTimeout = cmp.Or(c.HookTimeout, protocol.DefaultHookTimeout)
	if c.Env == nil {
		c.Env = os.Environ()
	}
	c.Env = inheritableEnv(c.Env)
	c.Daemons = slices.Clone(c.Daemons)
	for i := range c.Daemons {
		d := &c.Daemons[i]
		d.StopGrace = cmp.Or(d.StopGrace, protocol.DefaultStopGrace)
		d.StopSignal = cmp.Or(d.StopSignal, syscall.SIGTERM)
		d.Name = cmp.Or(d.Name, d.Command)
	}
	t := c.Timing
	switch {
	case len(c.Daemons) > protocol.MaxDaemons:
		return fmt.Errorf("%d daemons are more than one guardian takes", len(c.Daemons))
	case len(c.Ticket) > 1<<16-1:
		return errors.New("ticket is too long")
	case !c.Forever && (t.Kill <= 0 || t.Soft <= t.Kill || t.Lease <= t.Soft+deadline.StartMargin):
		return fmt.Errorf("lease %v, soft deadline %v and kill time %v before its end do not fit", t.Lease, t.Soft, t.Kill)
	}
	for _, text := range append(append(slices.Clone(c.LordHooks), c.UnlordHooks...), daemonCommands(c)...) {
		if strings.TrimSpace(text) == "" || strings.Contains(text, "\x00") {
			return fmt.Errorf("cannot run the command %q", text)
		}
	}
	return nil
}

func daemonCommands(c *Charge) []string {
	var out []string
	for _, d := range c.Daemons {
		out = append(out, d.Command)
	}
	return out
}

func newGuardian(c Charge, opt startOptions, log *slog.Logger) *Guardian {
	g := newHandle(c, opt, log)
	g.token = newToken()
	if !opt.noCgroup {
		var err error
		if g.cgroup, err = proc.NewCgroup(g.token[:16]); err != nil {
			log.Debug("no cgroup for daemons, they are found by tree", "err", err)
		}
	}
	g.stateFile = opt.stateFile
	if c.StateDir != "" && g.stateFile == "" {
		g.stateFile = filepath.Join(c.StateDir, g.token[:16]+stateFileSuffix)
	}
	return g
}

// newHandle is a handle on nothing yet.
func newHandle(c Charge, opt startOptions, log *slog.Logger) *Guardian {
	g := &Guardian{
		spec: c, opt: opt, log: log, clock: clock.System{},
		deadline:  deadline.Deadline{Timing: c.Timing, Since: c.Since, Forever: c.Forever},
		output:    map[string]*lineRing{},
		jobs:      map[uint64]chan Outcome{},
		changed:   make(chan struct{}),
		sendReady: make(chan struct{}, 1),
		rearm:     make(chan struct{}, 1),
		ended:     make(chan struct{}),
		down:      make(chan struct{}),
		lines:     make(chan protocol.Message, 1024),
		handoff:   handoffIO{detaching: make(chan struct{}), detached: make(chan struct{})},
	}
	for _, d := range c.Daemons {
		g.status = append(g.status, Status{Name: d.Name, Command: d.Command, Legion: c.Legion, Epoch: c.Epoch, Since: time.Now()})
	}
	return g
}

func newToken() string {
	var b [16]byte
	rand.Read(b[:]) //nolint:errcheck // never fails
	return hex.EncodeToString(b[:])
}

// fork starts the process. It is told nothing yet, so it runs nothing.
func (g *Guardian) fork(binary string) (*net.UnixConn, error) {
	// Orphans of a guardian that is killed come to us.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, os.NewSyscallError("become subreaper", err)
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "control"), os.NewFile(uintptr(pair[1]), "control")
	defer ours.Close()
	defer theirs.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	conn, err := net.FileConn(ours)
	if err != nil {
		return nil, err
	}
	g.process, err = os.StartProcess(binary, []string{guardian.ProcessName, g.spec.Legion, fmt.Sprint(g.spec.Epoch)}, &os.ProcAttr{
		Env:   guardianEnv(os.Environ()),
		Files: []*os.File{null, null, os.Stderr, theirs},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		conn.Close()
		return nil, err
	}
	p, err := proc.Stat(g.process.Pid) // not waited for yet, so the pid is its own
	g.tree = proc.Tree{PID: g.process.Pid, StartTime: p.StartTime, Cgroup: g.cgroup, Token: g.token}
	return conn.(*net.UnixConn), errors.Join(err, g.openPidfd())
}

// checkCanKill says whether the guardian can end what is to run as another user. Its process is asked, for capabilities may change
// with exec. Who cannot become another user starts nothing that would have to be ended.
func (g *Guardian) checkCanKill() error {
	if g.cgroup.CanKill() || !proc.HasCapability(g.process.Pid, unix.CAP_SETUID) || proc.HasCapability(g.process.Pid, unix.CAP_KILL) {
		return nil
	}
	if mode, _ := g.spec.Isolation(); mode != IsolateOff && proc.HasCapability(g.process.Pid, unix.CAP_SYS_ADMIN) {
		return nil // it ends with its pid namespace
	}
	for _, d := range g.spec.Daemons {
		credential := d.Manner.As
		if credential == nil || int(credential.Uid) == os.Geteuid() {
			continue
		}
		err := fmt.Errorf("daemon %s is to run as user %d, and nobody here could end it: add CAP_KILL, or a cgroup v2 that can be written", d.Name, credential.Uid)
		if g.spec.Legion != "" { // it would live beside the next lord's
			return err
		}
		g.log.Warn("a daemon may outlive the node", "err", err)
	}
	return nil
}

// guardianEnv keeps a guardian small; what its programs get travels with the charge.
func guardianEnv(env []string) []string {
	out := []string{"GOMAXPROCS=2", "GOGC=20"}
	for _, name := range []string{"GOCOVERDIR", "GORACE"} { // for tests
		if value := proc.LookupEnv(env, name); value != "" {
			out = append(out, name+"="+value)
		}
	}
	return out
}

// writeStateFile writes the state file.
func (g *Guardian) writeStateFile() error {
	if g.stateFile == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(g.stateFile), 0o700); err != nil {
		return err
	}
	path, err := filepath.Abs(g.stateFile) // the guardian removes it, whatever becomes of our directory
	if err != nil {
		return err
	}
	g.stateFile = path
	c := &g.spec
	n := stateFile{
		Token: g.token, PID: g.tree.PID, StartTime: g.tree.StartTime, KernelBootID: kernelBootID(),
		Legion: c.Legion, Epoch: c.Epoch, Node: c.Node, Incarnation: c.Boot, Cgroup: g.cgroup,
		UnlordHooks: c.UnlordHooks, HookTimeout: c.HookTimeout,
		ShutdownTimeout: c.Timing.Grace + time.Duration(len(c.UnlordHooks))*c.HookTimeout,
	}
	if !c.Forever {
		n.ShutdownTimeout = min(n.ShutdownTimeout, c.Timing.Lease)
	}
	return n.write(g.stateFile)
}

// removeCgroupAndStateFile removes the leaf and the state file. One that was there before says what is still to be undone, and stays.
func (g *Guardian) removeCgroupAndStateFile() error {
	err := g.cgroup.Remove()
	if g.stateFile != "" && !g.opt.unlordOnly {
		if e := os.Remove(g.stateFile); !errors.Is(e, os.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	return err
}

// CheckIsolation says why daemons of no legion could not be started in a pid namespace, if one of them must be.
func CheckIsolation(all []Daemon) error {
	for _, d := range all {
		if d.Legion == "" && d.Isolate == IsolateOn {
			return checkIsolation(&Charge{Daemons: []Daemon{d}}, "/proc/self/exe")
		}
	}
	return nil
}

// checkIsolation says whether the daemons can be isolated, if they must be.
func checkIsolation(c *Charge, binary string) error {
	mode, err := c.Isolation()
	if err == nil && mode == IsolateOn {
		err = guardian.ProbePIDNamespace(binary)
	}
	if err != nil {
		return fmt.Errorf("daemon-pid-namespace = on: %w (it takes CAP_SYS_ADMIN and no pidfile; auto goes on without)", err)
	}
	return nil
}

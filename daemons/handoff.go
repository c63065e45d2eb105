package daemons

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/clock"
)

// Handoff is a guardian on its way from one program of a node to the next, in the same process: the guardian stays this
// process's child, and does not notice.
type Handoff struct {
	State   []byte   // for Adopt; it holds the charge with its ticket, so it is as secret as that
	Control *os.File // the channel to the guardian. When the last copy is closed, the guardian takes the node for dead
	Jobs    bool     // the guardian knows jobs, which an older one takes for nonsense
}

var (
	errShuttingDown        = errors.New("daemons: the guardian ends, and cannot be handed on")
	errInvalidHandoffState = errors.New("daemons: not the state of a guardian")
)

// handoffIO is what a Guardian needs beside itself to be handed on.
type handoffIO struct {
	conn      *net.UnixConn
	pidfd     *os.File      // a pidfd of the guardian's process
	detaching chan struct{} // closed when it is to be handed on
	detached  chan struct{} // closed when nobody of this program touches it any more
	once      sync.Once
	unparsed  []byte // of what was read: a message that is not whole yet. Belongs to read, then to Leave
	unsent    []byte // the rest of the message that was being written, and what was to follow. Belongs to write, then to Leave
}

// longAgo is a deadline that ends what waits.
var longAgo = time.Unix(1, 0)

// Leave hands a guardian on: this handle is over, without a word to the guardian, and neither Ended nor Down is closed.
// It fails, and changes nothing, when the guardian ends already.
func (g *Guardian) Leave() (*Handoff, error) {
	p := &g.handoff
	g.mu.Lock()
	ending := g.reason != 0 || !g.stopDeadline.IsZero() || g.killNow
	g.mu.Unlock()
	if ending {
		return nil, errShuttingDown
	}
	err := p.pidfd.SetReadDeadline(time.Time{}) // can awaitExit be called off at all?
	if err != nil {
		return nil, fmt.Errorf("daemons: hand a guardian on: %w", err)
	}
	control, err := p.conn.File() // before anything else: without a copy, the end of run would close the channel
	if err != nil {
		return nil, fmt.Errorf("daemons: hand a guardian on: %w", err)
	}
	p.once.Do(func() { close(p.detaching) })
	p.conn.SetDeadline(longAgo)      //nolint:errcheck // an open socket has deadlines
	p.pidfd.SetReadDeadline(longAgo) //nolint:errcheck // as before
	select {
	case <-p.detached:
	case <-g.down: // it died meanwhile
		control.Close()
		return nil, errShuttingDown
	}
	state, err := g.encodeHandoffState()
	if err != nil {
		control.Close()
		return nil, err
	}
	return &Handoff{state, control, g.supportsJobs}, nil
}

// awaitExit waits for the end of the guardian's process and reaps it; false when it is handed on before that.
func (g *Guardian) awaitExit() bool {
	raw, err := g.handoff.pidfd.SyscallConn()
	if err == nil {
		err = raw.Read(func(fd uintptr) bool { return proc.IsReadable(int(fd)) })
	}
	if err != nil && g.isDetaching() {
		return false
	}
	g.process.Wait() //nolint:errcheck // that it is gone is all we need
	return true
}

func (g *Guardian) isDetaching() bool {
	select {
	case <-g.handoff.detaching:
		return true
	default:
		return false
	}
}

// openPidfd makes what awaitExit waits on. Not a blocking wait: that could not be called off.
func (g *Guardian) openPidfd() error {
	fd, err := unix.PidfdOpen(g.process.Pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	unix.SetNonblock(fd, true) //nolint:errcheck // cannot fail; it makes Go wait for it as for a socket
	g.handoff.pidfd = os.NewFile(uintptr(fd), "guardian")
	return nil
}

// procAttrStateVersion is what a state begins with in which daemons have a Manner. Others are written so that earlier programs can
// read them, too.
const procAttrStateVersion = protocol.Version + 1

// handoffState is a handle as it travels.
type handoffState struct {
	assignment protocol.Assignment
	pid        int
	startTime  uint64
	since      clock.Reading
	status     []Status
	lines      [][]string // the last ones of each daemon
	dropped    uint64
	unparsed   []byte
	unsent     []byte
}

func (e *handoffState) transcode(c *protocol.Codec) {
	e.assignment.Transcode(c)
	c.Int(&e.pid)
	c.Uint64(&e.startTime)
	c.ClockReading(&e.since)
	if c.Decoding {
		e.status = make([]Status, len(e.assignment.Spec.Daemons))
		e.lines = make([][]string, len(e.status))
	}
	for i := range e.status {
		s := &e.status[i]
		r := protocol.DaemonReport{State: s.State, PID: s.PID, Restarts: s.Restarts, LastExit: s.LastExit, Isolated: s.Isolated}
		m := protocol.Message{Kind: protocol.KindState, DaemonIndex: i, Report: r}
		m.Transcode(c)
		s.State, s.PID, s.Restarts, s.LastExit, s.Isolated = m.Report.State, m.Report.PID, m.Report.Restarts, m.Report.LastExit, m.Report.Isolated
		at := s.Since.UnixNano()
		c.Int64(&at)
		s.Since = time.Unix(0, at)
		c.Texts(&e.lines[i])
	}
	c.Uint64(&e.dropped)
	for _, b := range []*[]byte{&e.unparsed, &e.unsent} {
		text := string(*b)
		c.Text(&text)
		*b = []byte(text)
	}
}

// encodeHandoffState is read when nobody touches the handle any more.
func (g *Guardian) encodeHandoffState() ([]byte, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	e := handoffState{
		assignment: protocol.Assignment{Spec: g.spec, Token: g.token, Cgroup: string(g.cgroup), StateFile: g.stateFile},
		pid:        g.tree.PID, startTime: g.tree.StartTime, since: g.deadline.Since,
		status: g.status, dropped: g.dropped.Load(), unparsed: g.handoff.unparsed, unsent: g.handoff.unsent,
	}
	for _, s := range g.status {
		e.lines = append(e.lines, g.lastLines(s.Name, protocol.TailLines))
	}
	c := protocol.Codec{Buf: []byte{protocol.Version}, OmitProcAttr: !slices.ContainsFunc(g.spec.Daemons, func(d Daemon) bool { return !d.Manner.IsZero() })}
	if !c.OmitProcAttr {
		c.Buf[0] = procAttrStateVersion
	}
	e.transcode(&c)
	return c.Buf, c.Err
}

func parseHandoffState(b []byte) (*handoffState, error) {
	if len(b) == 0 || b[0] != protocol.Version && b[0] != procAttrStateVersion {
		return nil, errInvalidHandoffState
	}
	e := &handoffState{}
	c := protocol.Codec{Buf: b[1:], Decoding: true, OmitProcAttr: b[0] == protocol.Version}
	e.transcode(&c)
	if c.Err != nil || len(c.Buf) > 0 {
		return nil, errInvalidHandoffState
	}
	for i, d := range e.assignment.Spec.Daemons {
		e.status[i].Name, e.status[i].Command = d.Name, d.Command
		e.status[i].Legion, e.status[i].Epoch = e.assignment.Spec.Legion, e.assignment.Spec.Epoch
	}
	return e, nil
}

// Adopt is the handle on a guardian that an earlier program of this process has left. It may have ended since: then that
// is what the handle tells. What the log gets of an epoch names it. The control channel is closed in any case, but for the
// handle's own copy.
func Adopt(h Handoff, binary string, log *slog.Logger) (*Guardian, error) {
	defer h.Control.Close()
	e, err := parseHandoffState(h.State)
	if err != nil {
		return nil, err
	}
	if c := &e.assignment.Spec; c.Legion != "" {
		log = log.With("legion", c.Legion, "epoch", c.Epoch)
	}
	g, conn, err := e.adopt(h.Control, startOptions{binary: binary}, log)
	if err != nil {
		return nil, fmt.Errorf("adopt guardian %d: %w", e.pid, err)
	}
	g.handoff.conn, g.supportsJobs = conn, h.Jobs
	g.send(protocol.Message{Kind: protocol.KindExtend, Epoch: g.spec.Epoch, Since: e.since}) // the earlier program may not have come to it
	go g.run(conn, e.unsent)                                                                 // closes down when all that it started has ended
	return g, nil
}

func (e *handoffState) adopt(control *os.File, opt startOptions, log *slog.Logger) (*Guardian, *net.UnixConn, error) {
	p, err := proc.Stat(e.pid)
	if err != nil {
		return nil, nil, err
	}
	if p.StartTime != e.startTime || p.PPID != os.Getpid() {
		return nil, nil, errors.New("its pid is another process's")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, nil, os.NewSyscallError("become subreaper", err)
	}
	g := newHandle(e.assignment.Spec, opt, log)
	g.token, g.cgroup, g.stateFile = e.assignment.Token, proc.Cgroup(e.assignment.Cgroup), e.assignment.StateFile
	g.deadline.Since = e.since
	g.tree = proc.Tree{PID: e.pid, StartTime: e.startTime, Cgroup: g.cgroup, Token: g.token}
	g.status, g.handoff.unparsed = e.status, e.unparsed
	if len(e.status) > 0 {
		g.restartsAtAdoption = e.status[0].Restarts
	}
	g.dropped.Store(e.dropped)
	for i, lines := range e.lines {
		for _, line := range lines {
			g.bufferLine(protocol.Message{Kind: protocol.KindLine, Source: e.status[i].Name, Text: line})
		}
	}
	if g.process, err = os.FindProcess(e.pid); err != nil {
		return nil, nil, err
	}
	if err := g.openPidfd(); err != nil {
		return nil, nil, err
	}
	conn, err := net.FileConn(control)
	if err != nil {
		g.handoff.pidfd.Close()
		return nil, nil, err
	}
	unixConn, ok := conn.(*net.UnixConn)
	if !ok {
		g.handoff.pidfd.Close()
		conn.Close()
		return nil, nil, errors.New("its channel is no socket")
	}
	return g, unixConn, nil
}

// Legion is whose epoch it runs; empty for daemons of no legion.
func (g *Guardian) Legion() string { return g.spec.Legion }

// Epoch is the epoch that it runs.
func (g *Guardian) Epoch() uint64 { return g.spec.Epoch }

// Runs says whether the guardian runs what c asks for: the same daemons and hooks.
func (g *Guardian) Runs(c Charge) bool {
	if normalizeSpec(&c) != nil {
		return false
	}
	return bytes.Equal(configFingerprint(&g.spec), configFingerprint(&c))
}

// configFingerprint is the part of a charge that an ini decides.
func configFingerprint(c *Charge) []byte {
	o := protocol.Assignment{Spec: Charge{Daemons: c.Daemons, LordHooks: c.LordHooks, UnlordHooks: c.UnlordHooks, HookTimeout: c.HookTimeout}}
	w := protocol.Codec{}
	o.Transcode(&w)
	return w.Buf
}

// Inherited are the children that this process has had before it started any: those of an earlier program of its own.
func Inherited() []int { return proc.Children(os.Getpid()) }

// Bury reaps children that nobody has a handle on, when they end. It returns when all have, or ctx ends.
func Bury(ctx context.Context, children []int) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for len(children) > 0 {
		left := children[:0]
		for _, pid := range children {
			got, err := syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
			if got == 0 && (err == nil || err == syscall.EINTR) {
				left = append(left, pid)
			}
		}
		children = left
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

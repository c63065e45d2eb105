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
	errEnding = errors.New("daemons: the guardian ends, and cannot be handed on")
	errState  = errors.New("daemons: not the state of a guardian")
)

// passing is what a Guardian needs beside itself to be handed on.
type passing struct {
	conn    *net.UnixConn
	exit    *os.File      // a pidfd of the guardian's process
	leaving chan struct{} // closed when it is to be handed on
	left    chan struct{} // closed when nobody of this program touches it any more
	once    sync.Once
	rest    []byte // of what was read: a message that is not whole yet. Belongs to read, then to Leave
	unsent  []byte // the rest of the message that was being written, and what was to follow. Belongs to write, then to Leave
}

// longAgo is a deadline that ends what waits.
var longAgo = time.Unix(1, 0)

// Leave hands a guardian on: this handle is over, without a word to the guardian, and neither Ended nor Down is closed.
// It fails, and changes nothing, when the guardian ends already.
func (g *Guardian) Leave() (*Handoff, error) {
	p := &g.passing
	g.mu.Lock()
	ending := g.reason != 0 || !g.stopUntil.IsZero() || g.killNow
	g.mu.Unlock()
	if ending {
		return nil, errEnding
	}
	err := p.exit.SetReadDeadline(time.Time{}) // can awaitExit be called off at all?
	if err != nil {
		return nil, fmt.Errorf("daemons: hand a guardian on: %w", err)
	}
	control, err := p.conn.File() // before anything else: without a copy, the end of run would close the channel
	if err != nil {
		return nil, fmt.Errorf("daemons: hand a guardian on: %w", err)
	}
	p.once.Do(func() { close(p.leaving) })
	p.conn.SetDeadline(longAgo)     //nolint:errcheck // an open socket has deadlines
	p.exit.SetReadDeadline(longAgo) //nolint:errcheck // as before
	select {
	case <-p.left:
	case <-g.down: // it died meanwhile
		control.Close()
		return nil, errEnding
	}
	state, err := g.state()
	if err != nil {
		control.Close()
		return nil, err
	}
	return &Handoff{state, control, g.takesJobs}, nil
}

// awaitExit waits for the end of the guardian's process and reaps it; false when it is handed on before that.
func (g *Guardian) awaitExit() bool {
	raw, err := g.passing.exit.SyscallConn()
	if err == nil {
		err = raw.Read(func(fd uintptr) bool { return ready(int(fd)) })
	}
	if err != nil && g.isLeaving() {
		return false
	}
	g.process.Wait() //nolint:errcheck // that it is gone is all we need
	return true
}

func (g *Guardian) isLeaving() bool {
	select {
	case <-g.passing.leaving:
		return true
	default:
		return false
	}
}

// openExit makes what awaitExit waits on. Not a blocking wait: that could not be called off.
func (g *Guardian) openExit() error {
	fd, err := unix.PidfdOpen(g.process.Pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	unix.SetNonblock(fd, true) //nolint:errcheck // cannot fail; it makes Go wait for it as for a socket
	g.passing.exit = os.NewFile(uintptr(fd), "guardian")
	return nil
}

// mannerVersion is what a state begins with in which daemons have a Manner. Others are written so that earlier programs can
// read them, too.
const mannerVersion = wireVersion + 1

// estate is a handle as it travels.
type estate struct {
	order   order
	pid     int
	start   uint64
	since   clock.Reading
	status  []Status
	lines   [][]string // the last ones of each daemon
	dropped uint64
	rest    []byte
	unsent  []byte
}

func (e *estate) fields(c *codec) {
	e.order.fields(c)
	c.int(&e.pid)
	c.uint(&e.start)
	c.reading(&e.since)
	if c.decode {
		e.status = make([]Status, len(e.order.charge.Daemons))
		e.lines = make([][]string, len(e.status))
	}
	for i := range e.status {
		s := &e.status[i]
		r := report{s.State, s.PID, s.Restarts, s.LastExit, s.Isolated}
		m := message{kind: kindState, daemon: i, report: r}
		m.fields(c)
		s.State, s.PID, s.Restarts, s.LastExit, s.Isolated = m.report.state, m.report.pid, m.report.restarts, m.report.lastExit, m.report.isolated
		at := s.Since.UnixNano()
		c.signed(&at)
		s.Since = time.Unix(0, at)
		c.texts(&e.lines[i])
	}
	c.uint(&e.dropped)
	for _, b := range []*[]byte{&e.rest, &e.unsent} {
		text := string(*b)
		c.text(&text)
		*b = []byte(text)
	}
}

// state is read when nobody touches the handle any more.
func (g *Guardian) state() ([]byte, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	e := estate{
		order: order{charge: g.charge, token: g.token, leaf: string(g.leaf), stateFile: g.stateFile},
		pid:   g.remains.pid, start: g.remains.start, since: g.deadline.Since,
		status: g.status, dropped: g.dropped.Load(), rest: g.passing.rest, unsent: g.passing.unsent,
	}
	for _, s := range g.status {
		e.lines = append(e.lines, g.last(s.Name, statusLines))
	}
	c := codec{b: []byte{wireVersion}, plain: !slices.ContainsFunc(g.charge.Daemons, func(d Daemon) bool { return !d.Manner.plain() })}
	if !c.plain {
		c.b[0] = mannerVersion
	}
	e.fields(&c)
	return c.b, c.err
}

func parseState(b []byte) (*estate, error) {
	if len(b) == 0 || b[0] != wireVersion && b[0] != mannerVersion {
		return nil, errState
	}
	e := &estate{}
	c := codec{b: b[1:], decode: true, plain: b[0] == wireVersion}
	e.fields(&c)
	if c.err != nil || len(c.b) > 0 {
		return nil, errState
	}
	for i, d := range e.order.charge.Daemons {
		e.status[i].Name, e.status[i].Command = d.Name, d.Command
		e.status[i].Legion, e.status[i].Epoch = e.order.charge.Legion, e.order.charge.Epoch
	}
	return e, nil
}

// Adopt is the handle on a guardian that an earlier program of this process has left. It may have ended since: then that
// is what the handle tells. What the log gets of an epoch names it. The control channel is closed in any case, but for the
// handle's own copy.
func Adopt(h Handoff, self string, log *slog.Logger) (*Guardian, error) {
	defer h.Control.Close()
	e, err := parseState(h.State)
	if err != nil {
		return nil, err
	}
	if c := &e.order.charge; c.Legion != "" {
		log = log.With("legion", c.Legion, "epoch", c.Epoch)
	}
	g, conn, err := e.adopt(h.Control, options{self: self}, log)
	if err != nil {
		return nil, fmt.Errorf("adopt guardian %d: %w", e.pid, err)
	}
	g.passing.conn, g.takesJobs = conn, h.Jobs
	g.send(message{kind: kindExtend, epoch: g.charge.Epoch, since: e.since}) // the earlier program may not have come to it
	go g.run(conn, e.unsent)                                                 // closes down when all that it started has ended
	return g, nil
}

func (e *estate) adopt(control *os.File, opt options, log *slog.Logger) (*Guardian, *net.UnixConn, error) {
	p, err := look(e.pid)
	if err != nil {
		return nil, nil, err
	}
	if p.start != e.start || p.ppid != os.Getpid() {
		return nil, nil, errors.New("its pid is another process's")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, nil, os.NewSyscallError("become subreaper", err)
	}
	g := newHandle(e.order.charge, opt, log)
	g.token, g.leaf, g.stateFile = e.order.token, leaf(e.order.leaf), e.order.stateFile
	g.deadline.Since = e.since
	g.remains = remains{pid: e.pid, start: e.start, leaf: g.leaf, token: g.token}
	g.status, g.passing.rest = e.status, e.rest
	if len(e.status) > 0 {
		g.restarted = e.status[0].Restarts
	}
	g.dropped.Store(e.dropped)
	for i, lines := range e.lines {
		for _, line := range lines {
			g.keep(message{kind: kindLine, tag: e.status[i].Name, text: line})
		}
	}
	if g.process, err = os.FindProcess(e.pid); err != nil {
		return nil, nil, err
	}
	if err := g.openExit(); err != nil {
		return nil, nil, err
	}
	conn, err := net.FileConn(control)
	if err != nil {
		g.passing.exit.Close()
		return nil, nil, err
	}
	unixConn, ok := conn.(*net.UnixConn)
	if !ok {
		g.passing.exit.Close()
		conn.Close()
		return nil, nil, errors.New("its channel is no socket")
	}
	return g, unixConn, nil
}

// Legion is whose epoch it runs; empty for daemons of no legion.
func (g *Guardian) Legion() string { return g.charge.Legion }

// Epoch is the epoch that it runs.
func (g *Guardian) Epoch() uint64 { return g.charge.Epoch }

// Runs says whether the guardian runs what c asks for: the same daemons and hooks.
func (g *Guardian) Runs(c Charge) bool {
	if c.prepare() != nil {
		return false
	}
	return bytes.Equal(g.charge.what(), c.what())
}

// what is the part of a charge that an ini decides.
func (c *Charge) what() []byte {
	o := order{charge: Charge{Daemons: c.Daemons, LordHooks: c.LordHooks, UnlordHooks: c.UnlordHooks, HookTimeout: c.HookTimeout}}
	w := codec{}
	o.fields(&w)
	return w.b
}

// Inherited are the children that this process has had before it started any: those of an earlier program of its own.
func Inherited() []int { return childrenOf(os.Getpid()) }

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

package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// A frame on the control socket has this layout:
//
//	length of the rest (4 bytes, big endian) | version (1 byte) | kind (1 byte) | fields
//
// Fields are varints and varint-prefixed strings, in the order of Message.Transcode. A guardian keeps running across an
// in-place upgrade of the node, so the encoding must stay compatible.
const (
	Version         = 1
	MaxFrameSize    = 1 << 20
	KeptLineBytes   = 4096 // max size of an output line that is kept in memory
	MaxDaemons      = 1000 // per guardian
	frameHeaderSize = 4
)

// Kind is the type of a Message. The values are part of the wire format.
type Kind uint8

const (
	KindAssign          Kind = iota + 1 // node to guardian: what to run
	KindExtend                          // a newer lease renewal was confirmed
	KindStop                            // shut down gracefully
	KindAbort                           // shut down urgently
	KindVoters                          // new addresses for the release ticket
	KindState                           // guardian to node: a daemon's state changed
	KindLine                            // a line of program output
	KindDropped                         // number of output lines that were dropped
	KindLog                             // a message for the node's log
	KindShuttingDown                    // the shutdown has begun
	KindDown                            // all processes have exited
	KindJob                             // node to guardian: run a job
	KindJobStop                         // stop a job
	KindJobExited                       // guardian to node: a job's result
	KindRestart                         // node to guardian: stop one daemon and start it again
	KindSignal                          // send a signal to the foreground program
	KindProgramExited                   // guardian to node: the foreground program's result; repeated if it changes
	KindUnlord                          // guardian to node: only unlord hooks are left; repeated with each result
	KindKilled                          // guardian to node: a daemon did not exit after its stop signal, and received SIGKILL
	KindLordHookFailed                  // guardian to node: lord hook number Count has failed, as Text describes
	KindSignalAllOnStop                 // node to guardian: a following stop signals all processes of the foreground program
	KindJobBackground                   // guardian to node: the names of a job's background work; none once it has ended
	KindStuck                           // guardian to node: the names of the processes that survive SIGKILL; none once they have exited
	KindStopOnExit                      // node to guardian: shut down when a daemon exits, instead of restarting it
	KindUrgent                          // the current run of one daemon gets Daemon.UrgentGrace when it is stopped
)

// errMalformedFrame means that the bytes received are not a valid message.
var errMalformedFrame = errors.New("daemons: malformed control message")

// Message is one message between the node and a guardian. Kind determines which other fields are used.
type Message struct {
	Kind        Kind
	Assignment  Assignment      // KindAssign
	Epoch       uint64          // KindExtend
	Since       clock.Reading   // KindExtend
	Grace       time.Duration   // KindStop, KindKilled
	Voters      []string        // KindVoters
	Source      string          // KindLine, KindLog, KindJobExited: name of the daemon, hook or job
	Stream      string          // KindLine: "stdout" or "stderr"
	Text        string          // KindLine, KindLog; for KindJobExited, why the job did not complete
	Warn        bool            // KindLog
	Count       uint64          // KindDropped
	DaemonIndex int             // KindState, KindRestart, KindKilled, KindUrgent: index in Spec.Daemons
	Report      DaemonReport    // KindState
	Reason      deadline.Reason // KindShuttingDown
	Result      GuardianResult  // KindDown
	JobID       uint64          // all job messages
	Job         Job             // KindJob
	JobResult   JobResult       // KindJobExited
	Background  []string        // KindJobBackground
	Stuck       []string        // KindStuck
	Unlord      HookResults     // KindUnlord

	Signal        syscall.Signal // KindSignal
	Stops         bool           // KindSignal: the signal replaces the stop signal of a following stop
	ProgramResult ProgramResult  // KindProgramExited
}

// Assignment is the first message to a guardian: the Spec to run, and the resources that the node has prepared for it.
type Assignment struct {
	Spec      Spec
	Token     string // random tag for every process that this guardian starts
	Cgroup    string // cgroup directory; empty if there is none
	StateFile string
	Unlord    HookResults // if not empty, only continue with the unlord hooks from these results
}

// DaemonReport is the state of one daemon, as the guardian sends it to the node.
type DaemonReport struct {
	State    State
	PID      int
	Restarts int
	LastExit string
	Isolated bool
	Dir      string // in which the latest run began; empty if unknown
}

// Transcode encodes or decodes the fields of m, depending on the direction of c. Kind must already be set.
func (m *Message) Transcode(c *Codec) {
	switch m.Kind {
	case KindAssign:
		m.Assignment.Transcode(c)
	case KindExtend:
		c.Uint64(&m.Epoch)
		c.ClockReading(&m.Since)
	case KindKilled:
		c.Int(&m.DaemonIndex)
		c.duration(&m.Grace)
	case KindLordHookFailed:
		c.Uint64(&m.Count)
		c.Text(&m.Text)
	case KindStop:
		c.duration(&m.Grace)
	case KindAbort:
	case KindVoters:
		c.Texts(&m.Voters)
	case KindState:
		c.Int(&m.DaemonIndex)
		state := uint64(m.Report.State)
		c.Uint64(&state)
		m.Report.State = State(state)
		c.Int(&m.Report.PID)
		c.Int(&m.Report.Restarts)
		c.Text(&m.Report.LastExit)
		c.bool(&m.Report.Isolated)
		c.Text(&m.Report.Dir)
	case KindLine:
		c.Text(&m.Source)
		c.Text(&m.Stream)
		c.Text(&m.Text)
	case KindDropped:
		c.Uint64(&m.Count)
	case KindLog:
		c.Text(&m.Source)
		c.Text(&m.Text)
		c.bool(&m.Warn)
	case KindShuttingDown:
		reason := uint64(m.Reason)
		c.Uint64(&reason)
		m.Reason = deadline.Reason(reason)
	case KindDown:
		c.bool(&m.Result.HookFailed)
		c.bool(&m.Result.Undone)
	case KindJob:
		c.Uint64(&m.JobID)
		c.Text(&m.Job.Name)
		c.Text(&m.Job.Command)
		m.Job.ProcAttr.transcode(c)
		c.Texts(&m.Job.Env)
		c.duration(&m.Job.Timeout)
		c.duration(&m.Job.Linger)
		c.duration(&m.Job.BackgroundTimeout)
		c.bool(&m.Job.RequireWorkDir)
	case KindJobBackground:
		c.Uint64(&m.JobID)
		c.Texts(&m.Background)
	case KindStuck:
		c.Texts(&m.Stuck)
	case KindJobStop:
		c.Uint64(&m.JobID)
	case KindUnlord:
		c.Texts((*[]string)(&m.Unlord))
	case KindRestart, KindUrgent:
		c.Int(&m.DaemonIndex)
	case KindSignal:
		c.signal(&m.Signal)
		c.bool(&m.Stops)
	case KindSignalAllOnStop, KindStopOnExit:
	case KindProgramExited:
		m.ProgramResult.transcode(c)
	case KindJobExited:
		c.Uint64(&m.JobID)
		c.Text(&m.Source)
		c.Text(&m.Text)
		c.Int(&m.JobResult.Code)
		c.signal(&m.JobResult.Signal)
		c.bool(&m.JobResult.TimedOut)
		c.Texts(&m.JobResult.Overdue)
		c.duration(&m.JobResult.Duration)
		c.Texts(&m.JobResult.Tail)
	default:
		c.fail()
	}
}

// Transcode encodes or decodes the fields of a, depending on the direction of c.
func (a *Assignment) Transcode(c *Codec) {
	spec := &a.Spec
	c.Text(&spec.Legion)
	c.Uint64(&spec.Epoch)
	c.Text(&spec.Node)
	c.Uint64(&spec.Incarnation)

	n := c.length(len(spec.Daemons))
	if n > MaxDaemons {
		c.fail()
		n = 0
	}

	if c.Decoding {
		spec.Daemons = make([]Daemon, n)
	}

	for i := range spec.Daemons {
		d := &spec.Daemons[i]
		c.Text(&d.Name)
		c.Text(&d.Command)
		c.Text(&d.Pidfile)
		c.Int(&d.Freq)
		c.signal(&d.StopSignal)
		c.duration(&d.StopGrace)
		isolate := uint64(d.Isolate)
		c.Uint64(&isolate)
		d.Isolate = Isolation(isolate)
		d.ProcAttr.transcode(c)
	}

	c.Texts(&spec.LordHooks)
	c.Texts(&spec.UnlordHooks)
	c.duration(&spec.HookTimeout)
	for _, t := range []*time.Duration{
		&spec.Timing.Lease, &spec.Timing.Soft, &spec.Timing.Kill, &spec.Timing.Grace, &spec.Timing.StopGrace,
		&spec.Timing.Cleanup, &spec.Timing.Wait,
	} {
		c.duration(t)
	}

	c.ClockReading(&spec.Since)
	c.bool(&spec.Forever)
	ticket := string(spec.Ticket)
	c.Text(&ticket)
	spec.Ticket = []byte(ticket)
	c.Texts(&spec.Voters)
	c.Texts(&spec.Env)
	c.Text(&spec.Inherited)
	c.Text(&spec.WorkDir)
	c.Text(&spec.EpochDir)
	c.Text(&a.Token)
	c.Text(&a.Cgroup)
	c.Text(&a.StateFile)
	c.Texts((*[]string)(&a.Unlord))
	spec.Program.transcode(c)
	c.vips(&spec.VIPs)
}

// Codec is a bidirectional binary codec. Each method appends its argument to Buf or, if Decoding is set, consumes a
// value from Buf into its argument. One function thus defines both directions of a format, so they cannot diverge. The
// first error is kept in Err.
type Codec struct {
	Buf      []byte
	Decoding bool
	Err      error
}

func (c *Codec) fail() {
	if c.Err == nil {
		c.Err = errMalformedFrame
	}
	c.Buf = nil
}

// Uint64 transcodes an unsigned varint.
func (c *Codec) Uint64(v *uint64) {
	if !c.Decoding {
		c.Buf = binary.AppendUvarint(c.Buf, *v)
		return
	}
	n, size := binary.Uvarint(c.Buf)
	if size <= 0 {
		c.fail()
		return
	}
	*v = n
	c.Buf = c.Buf[size:]
}

// Int64 transcodes a zigzag-encoded varint.
func (c *Codec) Int64(v *int64) {
	u := uint64(*v)<<1 ^ uint64(*v>>63)
	c.Uint64(&u)
	*v = int64(u>>1) ^ -int64(u&1)
}

// Int transcodes an int like Int64.
func (c *Codec) Int(v *int) {
	n := int64(*v)
	c.Int64(&n)
	*v = int(n)
}

func (c *Codec) signal(v *syscall.Signal) {
	n := int(*v)
	c.Int(&n)
	*v = syscall.Signal(n)
}

func (c *Codec) duration(v *time.Duration) {
	n := int64(*v)
	c.Int64(&n)
	*v = time.Duration(n)
}

// ClockReading transcodes the three clocks of a reading, in nanoseconds.
func (c *Codec) ClockReading(v *clock.Reading) {
	c.duration(&v.Boot)
	c.duration(&v.Mono)
	c.duration(&v.Raw)
}

func (c *Codec) bool(v *bool) {
	var n uint64
	if *v {
		n = 1
	}
	c.Uint64(&n)
	if n > 1 {
		c.fail()
	}
	*v = n == 1
}

// Text transcodes a length-prefixed string.
func (c *Codec) Text(v *string) {
	n := c.length(len(*v))
	if !c.Decoding {
		c.Buf = append(c.Buf, *v...)
		return
	}
	if c.Err == nil {
		*v = string(c.Buf[:n])
		c.Buf = c.Buf[n:]
	}
}

// length transcodes an element count. Every element takes at least one byte, so a count above the remaining input is
// rejected before it can cause a large allocation.
func (c *Codec) length(n int) int {
	u := uint64(n)
	c.Uint64(&u)
	if c.Decoding && u > uint64(len(c.Buf)) {
		c.fail()
		return 0
	}
	return int(u)
}

// Texts transcodes a length-prefixed list of strings.
func (c *Codec) Texts(v *[]string) {
	n := c.length(len(*v))
	if c.Decoding {
		*v = nil
		if n > 0 {
			*v = make([]string, n)
		}
	}
	for i := range *v {
		c.Text(&(*v)[i])
	}
}

// vips transcodes a length-prefixed list of floating IPs.
func (c *Codec) vips(v *[]vip.Address) {
	n := c.length(len(*v))
	for i := 0; i < n && c.Err == nil; i++ {
		if !c.Decoding {
			c.Text(new((*v)[i].String()))
			continue
		}
		var text string
		c.Text(&text)
		a, err := vip.Parse(text)
		if err != nil {
			c.fail()
		}
		*v = append(*v, a)
	}
}

// AppendFrame appends the frame for m to b. If the message exceeds MaxFrameSize, it returns b unchanged and an error.
func AppendFrame(b []byte, m *Message) ([]byte, error) {
	start := len(b)
	c := Codec{Buf: append(b, 0, 0, 0, 0, Version, byte(m.Kind))}
	m.Transcode(&c)
	if c.Err != nil {
		return b, c.Err
	}
	size := len(c.Buf) - start - frameHeaderSize
	if size > MaxFrameSize {
		return b, fmt.Errorf("daemons: message of %d bytes is too long", size)
	}
	binary.BigEndian.PutUint32(c.Buf[start:], uint32(size))
	return c.Buf, nil
}

// parseMessage decodes a frame without its length prefix.
func parseMessage(b []byte) (Message, error) {
	if len(b) < 2 || b[0] != Version {
		return Message{}, errMalformedFrame
	}

	m := Message{Kind: Kind(b[1])}
	c := Codec{Buf: b[2:], Decoding: true}
	m.Transcode(&c)
	if c.Err == nil && len(c.Buf) > 0 {
		c.fail()
	}

	if c.Err != nil {
		return Message{}, c.Err
	}
	return m, nil
}

// FrameParser splits a byte stream into messages. The caller appends received bytes to Buf.
type FrameParser struct{ Buf []byte }

// Next removes and returns the next complete message. ok is false if more bytes are needed.
func (f *FrameParser) Next() (m Message, ok bool, err error) {
	if len(f.Buf) < frameHeaderSize {
		return m, false, nil
	}

	size := binary.BigEndian.Uint32(f.Buf)
	if size > MaxFrameSize {
		return m, false, errMalformedFrame
	}

	if len(f.Buf) < frameHeaderSize+int(size) {
		return m, false, nil
	}

	m, err = parseMessage(f.Buf[frameHeaderSize : frameHeaderSize+int(size)])
	f.Buf = f.Buf[frameHeaderSize+int(size):]
	if len(f.Buf) == 0 {
		f.Buf = nil // release the memory of a large assignment
	}
	return m, err == nil, err
}

// Uint32s encodes or decodes a list of numbers. An empty list is decoded as nil.
func (c *Codec) Uint32s(list *[]uint32) {
	n := c.length(len(*list))
	if c.Decoding {
		*list = slices.Grow([]uint32(nil), n)[:n]
	}
	for i := range *list {
		v := uint64((*list)[i])
		c.Uint64(&v)
		if c.Decoding {
			(*list)[i] = uint32(v)
		}
	}
}

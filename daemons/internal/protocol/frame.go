package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

// A frame on the control channel, numbers big endian:
//
//	length 4 (of what follows) | version 1 | kind 1 | fields
//
// Fields are varints and strings with a varint length, in the order in which message.Transcode names them.
const (
	Version         = 1
	MaxFrameSize    = 1 << 20
	MaxDaemons      = 1000 // of one guardian
	frameHeaderSize = 4
)

type Kind uint8

const (
	KindAssign       Kind = iota + 1 // node to guardian: what to run
	KindExtend                       // a newer renewal was confirmed
	KindStop                         // end to plan
	KindAbort                        // end now
	KindVoters                       // where tickets go
	KindState                        // guardian to node: a daemon changed
	KindLine                         // a line of output
	KindDropped                      // so many lines were not told
	KindLog                          // something for the node's log
	KindShuttingDown                 // it began to end
	KindDown                         // everything is gone

	// Only guardians that a program with jobs has started know these; see Handoff.Jobs.
	KindJob       // node to guardian: run this once
	KindJobStop   // end it
	KindJobExited // guardian to node: how it ended
)

// errMalformedFrame says that bytes are not a message.
var errMalformedFrame = errors.New("daemons: broken message")

// Message is one frame; which fields count depends on its kind.
type Message struct {
	Kind        Kind
	Assignment  Assignment      // charge
	Epoch       uint64          // extend
	Since       clock.Reading   // extend
	Grace       time.Duration   // stop
	Voters      []string        // voters
	Source      string          // line, note, job ended: which daemon, hook or job
	Stream      string          // line
	Text        string          // line, note; job ended: why it did not run, or cut
	Warn        bool            // note
	Count       uint64          // dropped
	DaemonIndex int             // state: its place in the charge
	Report      DaemonReport    // state
	Reason      deadline.Reason // ended
	Result      End             // down
	JobID       uint64          // of a job
	Job         Job             // job
	JobResult   Outcome         // job ended
}

// Assignment is a charge as it travels, with what the node has prepared for it.
type Assignment struct {
	Spec       Charge
	Token      string // the mark of everything this guardian starts
	Cgroup     string // cgroup directory, empty for none
	StateFile  string
	UnlordOnly bool // only the unlord hooks, and at once
}

// DaemonReport is one daemon's state as it travels.
type DaemonReport struct {
	State    State
	PID      int
	Restarts int
	LastExit string
	Isolated bool
}

// Transcode walks over the message's fields, to write them or to read them.
func (m *Message) Transcode(c *Codec) {
	switch m.Kind {
	case KindAssign:
		m.Assignment.Transcode(c)
	case KindExtend:
		c.Uint64(&m.Epoch)
		c.ClockReading(&m.Since)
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
		c.Texts(&m.Job.Env)
		c.duration(&m.Job.Limit)
	case KindJobStop:
		c.Uint64(&m.JobID)
	case KindJobExited:
		c.Uint64(&m.JobID)
		c.Text(&m.Source)
		c.Text(&m.Text)
		c.Int(&m.JobResult.Code)
		c.signal(&m.JobResult.Signal)
		c.bool(&m.JobResult.Limited)
		c.duration(&m.JobResult.Took)
		c.Texts(&m.JobResult.Tail)
	default:
		c.fail()
	}
}

func (a *Assignment) Transcode(c *Codec) {
	spec := &a.Spec
	c.Text(&spec.Legion)
	c.Uint64(&spec.Epoch)
	c.Text(&spec.Node)
	c.Uint64(&spec.Boot)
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
		if !c.OmitProcAttr {
			d.Manner.transcode(c)
		}
	}
	c.Texts(&spec.LordHooks)
	c.Texts(&spec.UnlordHooks)
	c.duration(&spec.HookTimeout)
	for _, t := range []*time.Duration{&spec.Timing.Lease, &spec.Timing.Soft, &spec.Timing.Kill, &spec.Timing.Grace, &spec.Timing.StopGrace, &spec.Timing.Wait} {
		c.duration(t)
	}
	c.ClockReading(&spec.Since)
	c.bool(&spec.Forever)
	ticket := string(spec.Ticket)
	c.Text(&ticket)
	spec.Ticket = []byte(ticket)
	c.Texts(&spec.Voters)
	c.Texts(&spec.Env)
	c.Text(&a.Token)
	c.Text(&a.Cgroup)
	c.Text(&a.StateFile)
	c.bool(&a.UnlordOnly)
}

// Codec writes or reads fields; one walk serves both, so the two cannot differ.
type Codec struct {
	Buf          []byte
	Decoding     bool
	OmitProcAttr bool // daemons have no Manner
	Err          error
}

func (c *Codec) fail() {
	if c.Err == nil {
		c.Err = errMalformedFrame
	}
	c.Buf = nil
}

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
	*v, c.Buf = n, c.Buf[size:]
}

func (c *Codec) Int64(v *int64) {
	u := uint64(*v)<<1 ^ uint64(*v>>63)
	c.Uint64(&u)
	*v = int64(u>>1) ^ -int64(u&1)
}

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

func (c *Codec) Text(v *string) {
	n := c.length(len(*v))
	if !c.Decoding {
		c.Buf = append(c.Buf, *v...)
		return
	}
	if c.Err == nil {
		*v, c.Buf = string(c.Buf[:n]), c.Buf[n:]
	}
}

// length is a count of things of at least one byte each, so a lying one cannot make the reader allocate.
func (c *Codec) length(n int) int {
	u := uint64(n)
	c.Uint64(&u)
	if c.Decoding && u > uint64(len(c.Buf)) {
		c.fail()
		return 0
	}
	return int(u)
}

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

// AppendFrame appends m to b.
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

// parseMessage reads what follows a frame's length.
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

// FrameParser takes a stream apart.
type FrameParser struct{ Buf []byte }

// Next is the next whole message; ok is false when more bytes are needed.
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
		f.Buf = nil // lets go of a large charge
	}
	return m, err == nil, err
}

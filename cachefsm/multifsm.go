package cachefsm

import (
	"io"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// multiFSM runs two state machines in one raft group.
type multiFSM struct {
	first, second StateMachine
	from          byte
}

// Combine returns a state machine that routes each op by its first byte: values of from and above go to second, all
// others to first.
//
// In a snapshot, second follows first. A snapshot written before second existed can therefore be restored, and a
// version that does not know second can restore first. first.Restore must not read past the end of its own data.
func Combine(first StateMachine, from byte, second StateMachine) StateMachine {
	return &multiFSM{first, second, from}
}

func (c *multiFSM) route(o []byte) StateMachine {
	if len(o) > 0 && o[0] >= c.from {
		return c.second
	}
	return c.first
}

func (c *multiFSM) Apply(index uint64, at time.Duration, o []byte) op.Result {
	return c.route(o).Apply(index, at, o)
}

func (c *multiFSM) Read(o []byte) op.Result { return c.route(o).Read(o) }

func (c *multiFSM) Timed() bool { return c.first.Timed() || c.second.Timed() }

func (c *multiFSM) Advance(at time.Duration) {
	c.first.Advance(at)
	c.second.Advance(at)
}

func (c *multiFSM) Snapshot() func(io.Writer) error {
	first, second := c.first.Snapshot(), c.second.Snapshot()
	return func(w io.Writer) error {
		if err := first(w); err != nil {
			return err
		}
		return second(w)
	}
}

func (c *multiFSM) Restore(r io.Reader) (func(), error) {
	s, ok := r.(*op.Stream)
	if !ok {
		s = op.NewStream(r)
	}
	first, err := c.first.Restore(s)
	if err != nil {
		return nil, err
	}
	second, err := c.second.Restore(s)
	if err != nil {
		return nil, err
	}
	return func() { first(); second() }, nil
}

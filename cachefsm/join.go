package cachefsm

import (
	"io"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// multiFSM runs two state machines in one raft group.
type couple struct {
	first, second Table
	from          byte
}

// Combine returns a state machine that routes each op by its first byte: values of from and above go to second, all
// others to first.
//
// In a snapshot, second follows first. A snapshot written before second existed can therefore be restored, and a
// version that does not know second can restore first. first.Restore must not read past the end of its own data.
func Join(first Table, from byte, second Table) Table { return &couple{first, second, from} }

func (c *couple) of(o []byte) Table {
	if len(o) > 0 && o[0] >= c.from {
		return c.second
	}
	return c.first
}

func (c *couple) Apply(index uint64, at time.Duration, o []byte) op.Result {
	return c.of(o).Apply(index, at, o)
}

func (c *couple) Read(o []byte) op.Result { return c.of(o).Read(o) }

func (c *couple) Timed() bool { return c.first.Timed() || c.second.Timed() }

func (c *couple) Advance(at time.Duration) {
	c.first.Advance(at)
	c.second.Advance(at)
}

func (c *couple) Snapshot() func(io.Writer) error {
	first, second := c.first.Snapshot(), c.second.Snapshot()
	return func(w io.Writer) error {
		if err := first(w); err != nil {
			return err
		}
		return second(w)
	}
}

func (c *couple) Restore(r io.Reader) (func(), error) {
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

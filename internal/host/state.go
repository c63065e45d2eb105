package host

import (
	"encoding/json"
	"io"
	"log/slog"
	"os"
)

// Handoff carries named state from one binary of a node to the next, in a reload or an upgrade. The names and the
// encodings are part of the handoff format.
type Handoff interface {
	// TakeState and TakeStream remove the named state from the handoff. They return nil if there is none.
	TakeState(name string) []byte
	TakeStream(name string) *os.File

	PutState(name string, value []byte)
	PutStream(name string, write func(io.Writer) error) error
}

type states struct {
	previous Handoff // nil on a cold start
	log      *slog.Logger
	exports  map[string]func(Handoff) error
}

// Inherit supplies the state of the previous binary. It must be called before any state is registered. State that cannot
// be read is logged and treated as absent, because losing it is better than losing the node.
func (h *Host) Inherit(previous Handoff, log *slog.Logger) {
	h.states.previous = previous
	h.states.log = log
}

// State registers state that survives a reload or an upgrade, encoded as JSON. It returns what the previous binary
// exported under the same name, and whether there was any. The node calls export after all components have stopped.
func State[T any](h *Host, name string, export func() T) (previous T, ok bool) {
	h.states.register(name, func(next Handoff) error {
		b, err := json.Marshal(export())
		if err == nil {
			next.PutState(name, b)
		}
		return err
	})

	if h.states.previous == nil {
		return previous, false
	}

	var decoded T
	if b := h.states.previous.TakeState(name); b == nil || !h.states.check(name, json.Unmarshal(b, &decoded)) {
		return previous, false
	}
	return decoded, true
}

// Stream is like [State], for state whose size clients decide. It travels in a file of its own, so it does not count
// against the size limit of the handoff. Stream calls resume before it returns, if the previous binary left such state.
func (h *Host) Stream(name string, resume func(io.Reader) error, export func(io.Writer) error) {
	h.states.register(name, func(next Handoff) error { return next.PutStream(name, export) })
	if h.states.previous == nil {
		return
	}
	if f := h.states.previous.TakeStream(name); f != nil {
		defer f.Close()
		h.states.check(name, resume(f))
	}
}

// Export stores all registered state in next. State that cannot be written is logged and omitted.
func (h *Host) Export(next Handoff, log *slog.Logger) {
	for name, export := range h.states.exports {
		if err := export(next); err != nil {
			log.Warn("failed to hand over state to the new binary", "state", name, "err", err)
		}
	}
}

func (s *states) register(name string, export func(Handoff) error) {
	if s.exports[name] != nil {
		panic("host: duplicate state " + name)
	}
	if s.exports == nil {
		s.exports = map[string]func(Handoff) error{}
	}
	s.exports[name] = export
}

// check logs err, and reports whether it is nil.
func (s *states) check(name string, err error) bool {
	if err != nil {
		s.log.Warn("failed to resume state from the previous binary", "state", name, "err", err)
	}
	return err == nil
}

package host

import (
	"context"
	"log/slog"
)

// Event is a fact that a feature has detected. The log, the alarms and the event history each report it under the name
// Kind, if the event has the fields for them.
type Event struct {
	Kind string // such as "daemon-crashloop"; a constant in the package that detects the fact

	// What the event is about, as far as it applies.
	Node   string // empty for this node
	Legion string
	Daemon string
	Lock   string
	Job    string
	Epoch  uint64

	// For the log.
	Message string // a short, constant phrase; if it is empty, the event is not logged
	Level   slog.Level
	Attrs   []any // further keys and values

	// For the alarms.
	Text string            // one sentence; if it is empty, no alarm is raised
	Tags map[string]string // further details

	// For the alarms, if every node publishes the event because a problem of the cluster has begun or cleared.
	Problem string   // names the problem, in the same way on every node
	Alias   string   // a more specific kind, which replaces Kind for the alarms that subscribe to it
	Clears  []string // if the problem has cleared, the kinds that reported it; their subscribers receive this event too
	Local   bool     // there is no quorum, so each node sends its own alarm

	// For the event history, which every node stores and a read token may list.
	Record bool
	Detail string // must not contain a command line or output, which may contain secrets
}

// Subscribe adds a function that receives every event, in the goroutine that publishes it. Subscribers are called in
// the order in which they were added, and must be safe for concurrent use.
func (h *Host) Subscribe(f func(Event)) { h.subscribers = append(h.subscribers, f) }

// Publish passes e to the subscribers. It is safe for concurrent use. It blocks only if e is logged and the log blocks.
func (h *Host) Publish(e Event) {
	for _, f := range h.subscribers {
		f(e)
	}
}

// LogEvents returns the subscriber that writes events to log, with their kind in the attribute "event".
func LogEvents(log *slog.Logger) func(Event) {
	return func(e Event) {
		if e.Message == "" {
			return
		}

		attrs := []any{"event", e.Kind}
		if e.Legion != "" {
			attrs = append(attrs, "legion", e.Legion)
		}

		if e.Daemon != "" {
			attrs = append(attrs, "daemon", e.Daemon)
		}
		if e.Lock != "" {
			attrs = append(attrs, "lock", e.Lock)
		}
		log.Log(context.Background(), e.Level, e.Message, append(attrs, e.Attrs...)...)
	}
}

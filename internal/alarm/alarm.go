// Package alarm tells people of what they want to hear of: by the log, a command, HTTP, mail, or an error tracker.
//
// An alarm is a name for one way to tell somebody. It is raised by its name, or by an event of a kind that it listens to.
// Raising never waits: a gate lets the first of equal events pass and counts the others, and a goroutine for each alarm,
// which Run owns, tells them one after the other. Who raises faster than that loses events, and finds their number in Stats.
//
// Listen gives lines of the log to alarms. What this package says itself goes to another log, past Listen: an alarm cannot
// raise an alarm. uWSGI compares texts instead (core/alarm.c), and one line becomes hundreds.
package alarm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// Deps is what the world gives to alarms.
type Deps struct {
	Log     *slog.Logger // that Listen does not hear
	Node    string
	Version string
	Secrets []string                                                                   // that nobody is told
	Dial    func(ctx context.Context, network, addr string) (conn net.Conn, err error) // nil: the machine's network
}

// System is all alarms of a node.
type System struct {
	cfg    Config
	deps   Deps
	filter report.Filter
	alarms []*alarm
}

// New prepares the alarms of a Config that has been checked. Nothing is told before Run.
func New(cfg Config, deps Deps) *System {
	if deps.Dial == nil {
		deps.Dial = new(net.Dialer).DialContext
	}
	cfg = cfg.withDefaults()
	s := &System{cfg: cfg, deps: deps}
	secrets := slices.Clone(deps.Secrets)
	for _, spec := range cfg.Alarms {
		secrets = append(secrets, spec.secrets...)
		s.alarms = append(s.alarms, &alarm{
			spec: spec, tell: spec.open(outlet{spec.Name, deps.Log.With("alarm", spec.Name), deps.Dial}), prepare: s.prepared, log: deps.Log,
			gate: newGate(cfg.Freq), queue: make(chan report.Event, mostWaiting),
		})
	}
	s.filter = report.NewFilter(secrets...)
	return s
}

// Run tells people of what is raised until ctx ends, then of what still waits, as long as patience says.
func (s *System) Run(ctx context.Context, ready func(), patience func() time.Duration) error {
	last, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()
	var wg sync.WaitGroup
	for _, a := range s.alarms {
		wg.Go(func() { a.run(ctx, last) })
	}
	ready()
	<-ctx.Done()
	timer := time.AfterFunc(patience(), giveUp)
	defer timer.Stop()
	wg.Wait()
	return nil
}

// Publish raises every alarm that listens to events of this kind.
func (s *System) Publish(e report.Event) {
	for _, a := range s.alarms {
		if slices.Contains(a.spec.On, e.Kind) {
			a.raise(e)
		}
	}
}

// ErrUnknown says that no alarm has this name.
var ErrUnknown = errors.New("there is no such alarm")

// Raise raises one alarm.
func (s *System) Raise(name string, e report.Event) error {
	a, err := s.named(name)
	if err == nil {
		a.raise(e)
	}
	return err
}

// Known says whether there is an alarm of this name, and else which there are.
func (s *System) Known(name string) error {
	_, err := s.named(name)
	return err
}

// Test tells by one alarm that it works, at once and once, whatever else it has to tell.
func (s *System) Test(ctx context.Context, name string) error {
	a, err := s.named(name)
	if err != nil {
		return err
	}
	return a.tell(ctx, s.prepared(report.Event{Kind: "test", Text: fmt.Sprintf("test of the alarm %s on node %s", name, s.deps.Node), Level: report.Info}))
}

func (s *System) named(name string) (*alarm, error) {
	var names []string
	for _, a := range s.alarms {
		if a.spec.Name == name {
			return a, nil
		}
		names = append(names, a.spec.Name)
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%w: %q; the node has none at all: alarm = NAME ACTION:ARGS makes one", ErrUnknown, name)
	}
	return nil, fmt.Errorf("%w: %q; there are %s", ErrUnknown, name, strings.Join(names, ", "))
}

// prepared is e as people are told: with what is the same for all events, and without what is secret or too long. It takes
// a while, which whoever raises alarms does not have.
func (s *System) prepared(e report.Event) report.Event {
	e.Node, e.Version = s.deps.Node, s.deps.Version
	if e.At.IsZero() {
		e.At = time.Now()
	}
	if e.Level == "" {
		e.Level = levelOf(e.Kind)
	}
	e = s.filter.Event(e)
	e.Text = cut(e.Text, s.cfg.Size)
	return e
}

// cut shortens a text to a number of bytes, between two characters, and shows that it did.
func cut(text string, most int) string {
	const more = "..."
	if len(text) <= most {
		return text
	}
	end := max(most-len(more), 0)
	for end > 0 && !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end] + more
}

// Stats are what became of the events of one alarm, since the start.
type Stats struct {
	Raised    uint64
	Delivered uint64 // messages that went out; one may stand for many events
	Repeated  uint64 // events that were told as a number
	Dropped   uint64 // too many at once
	Failed    uint64 // messages that could not be delivered
}

// Status is where one alarm stands.
type Status struct {
	Name   string
	Action string
	To     string   // the machine that is told, if any
	On     []string // kinds of events that raise it
	Stats  Stats
}

// Status is where the alarms stand, in the order of the ini.
func (s *System) Status() []Status {
	var all []Status
	for _, a := range s.alarms {
		all = append(all, Status{a.spec.Name, a.spec.Action, a.spec.To, a.spec.On, Stats{
			Raised: a.raised.Load(), Delivered: a.delivered.Load(), Repeated: a.repeated.Load(), Dropped: a.dropped.Load(), Failed: a.failed.Load(),
		}})
	}
	return all
}

// digits differ between texts that say the same: times, pids, ports.
var digits = regexp.MustCompile(`\d+`)

// Key is the Key of events that differ in numbers only.
func Key(parts ...string) string { return digits.ReplaceAllString(strings.Join(parts, " "), "0") }

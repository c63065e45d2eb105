package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/router"
)

// openAlarms puts the alarms between the parts and the log. They hear what the parts say, and nobody hears them: what they
// say themselves goes to the log that was there before.
func (n *Node) openAlarms() {
	secrets := []string{n.cfg.Cluster.Secret, n.cfg.Cluster.OldSecret}
	for _, l := range n.cfg.Legions {
		secrets = append(secrets, l.Secret, l.OldSecret)
	}
	n.alarms = alarm.New(n.cfg.Alarm, alarm.Deps{Log: n.log.With("part", "alarms"), Node: n.cfg.Node, Version: n.deps.Version, Secrets: secrets})
	n.log = slog.New(n.alarms.Listen(n.deps.Log.Handler())).With("node", n.cfg.Node)
}

const (
	// lastAlarms is how long a node that ends waits for those who are to hear of alarms.
	lastAlarms = 2 * time.Second
	// lastAlarmsOfProgram is the same when another program goes on: clients wait meanwhile.
	lastAlarmsOfProgram = 200 * time.Millisecond
)

func (n *Node) tellAlarms(ctx context.Context, ready func()) error {
	return n.alarms.Run(ctx, ready, func() time.Duration {
		if n.next.Load() != nil {
			return lastAlarmsOfProgram
		}
		return lastAlarms
	})
}

// alarmMenu has the action alarm:, and hears of requests that have failed.
func (n *Node) alarmMenu() router.Menu {
	m := router.Menu{Actions: map[string]router.Builder{"alarm": n.alarmAction}}
	if len(n.cfg.Alarm.Alarms) > 0 {
		m.Troubled = n.troubled
	}
	return m
}

// alarmAction is alarm:NAME MESSAGE. As in uWSGI both may have variables.
func (n *Node) alarmAction(args string, s *router.Scope) (router.Action, error) {
	h, err := alarm.ParseHook(args)
	if err == nil && !strings.Contains(h.Alarm, "$") {
		err = n.alarms.Known(h.Alarm)
	}
	if err != nil {
		return nil, err
	}
	name, text := s.Text(h.Alarm), s.Text(h.Text)
	return func(r *router.Request) router.Verdict {
		e := report.Event{Kind: "rule", Text: text.Expand(r), Own: true, Request: asked(r)}
		if err := n.alarms.Raise(name.Expand(r), e); err != nil {
			r.Log().Warn("alarm not raised", "err", err)
		}
		return router.Next
	}, nil
}

// troubled tells of a request that has failed.
func (n *Node) troubled(r *router.Request, t router.Trouble) {
	e := report.Event{Kind: alarm.ServerError, Where: t.Where, Request: asked(r), Text: fmt.Sprintf("%d %s", r.Status(), http.StatusText(r.Status()))}
	switch {
	case t.Panic:
		e.Kind, e.Text = alarm.Panic, t.Err.Error()
		for _, f := range t.Stack {
			e.Stack = append(e.Stack, report.Frame{Function: f.Function, File: f.File, Line: f.Line})
		}
	case t.Late:
		e.Kind, e.Text = alarm.Deadline, fmt.Sprintf("a request took too long: %v", t.Err)
	case t.Err != nil:
		e.Text += ": " + t.Err.Error()
	}
	e.Key = alarm.Key(e.Kind, e.Where, e.Text)
	n.alarms.Publish(e)
}

// toldHeaders help to find out what happened, and are no secrets.
var toldHeaders = []string{"User-Agent", "Referer", "Content-Type", "X-Request-Id", "Traceparent"}

func asked(r *router.Request) *report.Request {
	uri, _ := r.Var("REQUEST_URI")
	client, _ := r.Var("REMOTE_ADDR")
	scheme := "http://"
	if r.HTTP.TLS != nil {
		scheme = "https://"
	}
	out := &report.Request{Method: r.HTTP.Method, URL: scheme + r.HTTP.Host + uri, Client: client, Header: map[string]string{}}
	for _, name := range toldHeaders {
		if value := r.HTTP.Header.Get(name); value != "" {
			out.Header[name] = value
		}
	}
	return out
}

// alarmStatus is where the alarms stand, in the words of the API.
func (n *Node) alarmStatus() []api.Alarm {
	out := []api.Alarm{}
	for _, a := range n.alarms.Status() {
		out = append(out, api.Alarm{
			Name: a.Name, Action: a.Action, To: a.To, On: append([]string{}, a.On...),
			Raised: a.Stats.Raised, Delivered: a.Stats.Delivered, Repeated: a.Stats.Repeated, Dropped: a.Stats.Dropped, Failed: a.Stats.Failed,
		})
	}
	return out
}

// RaiseAlarm raises an alarm for another program.
func (a admin) RaiseAlarm(_ context.Context, name, text string) error {
	if strings.TrimSpace(text) == "" {
		return &api.Error{Kind: api.BadRequest, Text: "the text is missing"}
	}
	return alarmError(a.n.alarms.Raise(name, report.Event{Kind: "api", Text: text}))
}

// TestAlarm tells by an alarm that it works.
func (a admin) TestAlarm(ctx context.Context, name string) error {
	return alarmError(a.n.alarms.Test(ctx, name))
}

func alarmError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, alarm.ErrUnknown):
		return &api.Error{Kind: api.NotFound, Text: err.Error()}
	}
	return &api.Error{Kind: api.Failed, Text: fmt.Sprintf("nobody was told: %v", err)}
}

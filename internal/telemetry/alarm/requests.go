package alarm

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/cohortd/cohort/internal/sys/redact"
	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
	"github.com/cohortd/cohort/router"
)

// Registry provides the alarm: routing action and, if any alarm is configured, the callback for failed requests.
func (mgr *Manager) Registry() router.Registry {
	m := router.Registry{Actions: map[string]router.ActionBuilder{"alarm": mgr.alarmAction}}
	if len(mgr.cfg.Alarms) > 0 {
		m.OnError = mgr.reportRequestError
	}
	return m
}

// alarmAction builds the routing action "alarm:NAME MESSAGE". As in uWSGI, both arguments may contain variables.
func (mgr *Manager) alarmAction(args string, scope *router.RuleScope) (router.Action, error) {
	h, err := ParseHook(args)
	if err == nil && !strings.Contains(h.Alarm, "$") {
		err = mgr.CheckName(h.Alarm)
	}
	if err != nil {
		return nil, err
	}

	name := scope.ParseTemplate(h.Alarm)
	text := scope.ParseTemplate(h.Text)
	return func(r *router.Request) router.Verdict {
		e := report.Event{Kind: "rule", Text: text.Expand(r), Verbatim: true, Request: requestReport(r)}
		if err := mgr.Raise(name.Expand(r), e); err != nil {
			r.Logger().Warn("failed to raise alarm", "err", err)
		}
		return router.Next
	}, nil
}

// reportRequestError publishes an alarm event for a request that ended in a 5xx status, a panic or a timeout.
func (mgr *Manager) reportRequestError(r *router.Request, t router.RequestError) {
	e := report.Event{
		Kind:     ServerError,
		Location: t.Where,
		Request:  requestReport(r),
		Text:     fmt.Sprintf("%d %s", r.Status(), http.StatusText(r.Status())),
	}

	exception, uncaught := errors.AsType[*router.Exception](t.Err)
	switch {
	case t.Panic:
		e.Kind = Panic
		e.Text = t.Err.Error()
	case uncaught:
		e.Class = exception.Class
		e.Text = exception.Error()
		t.Stack = exception.Stack
	case t.TimedOut:
		e.Kind = Deadline
		e.Text = fmt.Sprintf("request timed out: %v", t.Err)
	case t.Err != nil:
		e.Text += ": " + t.Err.Error()
	}

	for _, f := range t.Stack {
		e.Stack = append(e.Stack, report.Frame{Function: f.Function, File: f.File, Line: f.Line})
	}

	e.Key = DedupKey(e.Kind, e.Location, e.Text)
	if uncaught && len(e.Stack) > 0 { // different bugs can have the same message
		e.Key += fmt.Sprint(e.Stack[0])
	}
	mgr.Publish(e)
}

// reportedHeaders are the request headers that an alarm includes. They help with diagnosis and contain no secrets.
var reportedHeaders = []string{"User-Agent", "Referer", "Content-Type", "X-Request-Id", "Traceparent"}

func requestReport(r *router.Request) *report.Request {
	uri, _ := r.Var("REQUEST_URI")
	client, _ := r.Var("REMOTE_ADDR")
	uri = redact.URL(uri)
	scheme := "http://"
	if r.HTTP.TLS != nil {
		scheme = "https://"
	}

	out := &report.Request{Method: r.HTTP.Method, URL: scheme + r.HTTP.Host + uri, Client: client, Header: map[string]string{}}
	for _, name := range reportedHeaders {
		if value := r.HTTP.Header.Get(name); value != "" {
			out.Header[name] = redact.Text(value)
		}
	}
	return out
}

package node

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/router"
)

// alarmService connects the alarm system to the routing rules and the alarm-fd descriptors.
type alarmService struct {
	*alarm.Manager
	cfg       alarm.Config
	upgrading func() bool
	files     []alarm.FDSource // usable alarm-fd descriptors

	// log is the node's logger. Its records pass through the alarm system, so that log lines can raise alarms. The alarm
	// system itself logs to the underlying handler, which prevents loops.
	log *slog.Logger
}

func newAlarmService(cfg *config.Config, deps Deps, upgrading func() bool) *alarmService {
	secrets := []string{cfg.Cluster.Secret, cfg.Cluster.OldSecret}
	for _, l := range cfg.Legions {
		secrets = append(secrets, l.Secret, l.OldSecret)
	}
	system := alarm.New(cfg.Alarm, alarm.Deps{Log: deps.Log.With("node", cfg.Node, "component", "alarms"), Node: cfg.Node, Version: deps.Version, Secrets: secrets})
	log := slog.New(system.WrapLogHandler(deps.Log.Handler())).With("node", cfg.Node)
	return &alarmService{Manager: system, cfg: cfg.Alarm, upgrading: upgrading, log: log}
}

const (
	// alarmFlushTimeout is how long a shutdown waits for pending alarms to be delivered.
	alarmFlushTimeout = 2 * time.Second
	// alarmFlushTimeoutOnUpgrade replaces alarmFlushTimeout during an upgrade, when clients are waiting for the new
	// binary.
	alarmFlushTimeoutOnUpgrade = 200 * time.Millisecond
)

func (a *alarmService) run(ctx context.Context, ready func()) error {
	return a.Run(ctx, ready, func() time.Duration {
		if a.upgrading() {
			return alarmFlushTimeoutOnUpgrade
		}
		return alarmFlushTimeout
	})
}

// registry provides the alarm: routing action and, if any alarm is configured, the callback for failed requests.
func (a *alarmService) registry() router.Registry {
	m := router.Registry{Actions: map[string]router.ActionBuilder{"alarm": a.alarmAction}}
	if len(a.cfg.Alarms) > 0 {
		m.OnError = a.reportRequestError
	}
	return m
}

// alarmAction builds the routing action "alarm:NAME MESSAGE". As in uWSGI, both arguments may contain variables.
func (a *alarmService) alarmAction(args string, s *router.RuleScope) (router.Action, error) {
	h, err := alarm.ParseHook(args)
	if err == nil && !strings.Contains(h.Alarm, "$") {
		err = a.CheckName(h.Alarm)
	}
	if err != nil {
		return nil, err
	}
	name, text := s.ParseTemplate(h.Alarm), s.ParseTemplate(h.Text)
	return func(r *router.Request) router.Verdict {
		e := report.Event{Kind: "rule", Text: text.Expand(r), Verbatim: true, Request: requestReport(r)}
		if err := a.Raise(name.Expand(r), e); err != nil {
			r.Logger().Warn("failed to raise alarm", "err", err)
		}
		return router.Next
	}, nil
}

// reportRequestError publishes an alarm event for a request that ended in a 5xx status, a panic or a timeout.
func (a *alarmService) reportRequestError(r *router.Request, t router.RequestError) {
	e := report.Event{Kind: alarm.ServerError, Location: t.Where, Request: requestReport(r), Text: fmt.Sprintf("%d %s", r.Status(), http.StatusText(r.Status()))}
	switch {
	case t.Panic:
		e.Kind, e.Text = alarm.Panic, t.Err.Error()
		for _, f := range t.Stack {
			e.Stack = append(e.Stack, report.Frame{Function: f.Function, File: f.File, Line: f.Line})
		}
	case t.TimedOut:
		e.Kind, e.Text = alarm.Deadline, fmt.Sprintf("request timed out: %v", t.Err)
	case t.Err != nil:
		e.Text += ": " + t.Err.Error()
	}
	e.Key = alarm.DedupKey(e.Kind, e.Location, e.Text)
	a.Publish(e)
}

// reportedHeaders are the request headers that an alarm includes. They help with diagnosis and contain no secrets.
var reportedHeaders = []string{"User-Agent", "Referer", "Content-Type", "X-Request-Id", "Traceparent"}

func requestReport(r *router.Request) *report.Request {
	uri, _ := r.Var("REQUEST_URI")
	client, _ := r.Var("REMOTE_ADDR")
	scheme := "http://"
	if r.HTTP.TLS != nil {
		scheme = "https://"
	}
	out := &report.Request{Method: r.HTTP.Method, URL: scheme + r.HTTP.Host + uri, Client: client, Header: map[string]string{}}
	for _, name := range reportedHeaders {
		if value := r.HTTP.Header.Get(name); value != "" {
			out.Header[name] = value
		}
	}
	return out
}

// resume takes ownership of the alarm-fd descriptors, which stay open across upgrades. An unusable descriptor is an
// error on a cold start. After an upgrade it is only logged, so that it cannot stop a running node.
func (a *alarmService) resume(h *upgrade.Handoff) error {
	for _, f := range a.cfg.FDSources {
		if err := a.openFD(f, h); err != nil {
			return err
		}
	}
	return nil
}

func (a *alarmService) openFD(f alarm.FDSource, h *upgrade.Handoff) error {
	if !h.HasAlarmFile(f.FD) {
		err := f.Check()
		switch {
		case err != nil && h == nil:
			return err
		case err != nil:
			a.log.Error("alarm-fd is not usable; ignoring it", "alarm", f.Alarm, "err", err)
			return nil
		}
	}
	f.SetCloseOnExec()
	a.files = append(a.files, f)
	return nil
}

// watchFDs raises an alarm whenever an alarm-fd descriptor becomes readable, until ctx is done.
func (a *alarmService) watchFDs(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, f := range a.files {
		wg.Go(func() {
			if err := a.WatchFD(ctx, f); err != nil {
				a.log.Warn("stopped reading alarm-fd", "alarm", f.Alarm, "fd", f.FD, "err", err)
			}
		})
	}
	ready()
	wg.Wait()
	<-ctx.Done()
	return nil
}

func (a *alarmService) export(h *upgrade.Handoff) error {
	for _, f := range a.files {
		h.AlarmFDs = append(h.AlarmFDs, f.FD)
	}
	return nil
}

package monitor

import (
	"fmt"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/alarm/report"
)

// HealthEvent returns the alarm event for a health problem that was detected (active) or has cleared.
func HealthEvent(p api.Problem, active bool) report.Event {
	name := p.Kind + " on " + p.Node
	tags := map[string]string{"problem": p.Kind, "problem_node": p.Node}
	if p.Subject != "" {
		name += " (" + p.Subject + ")"
		tags["subject"] = p.Subject
	}
	e := report.Event{Kind: alarm.HealthCleared, Text: name + " has cleared", Tags: tags}
	if active {
		e.Kind, e.Text = alarm.HealthProblem, fmt.Sprintf("%s: %s; remedy: %s", name, p.Cause, p.Remedy)
	}
	e.Key = e.Kind + " " + name // the cause may contain changing numbers
	return e
}

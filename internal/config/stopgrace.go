package config

import (
	"cmp"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/jobs/cron"
	"github.com/cohortd/cohort/legion"
)

// shareStopGrace makes one setting enough for a slow stop. The legion's stop-grace is the default for its daemons and,
// if it is not set, follows daemons-stop-grace or the daemon that needs longest. That holds without a daemon too: the
// legion's jobs and hooks stop within its stop-grace. It adds a notice if two settings disagree.
func (p *legionParser) shareStopGrace(l *legion.Config, daemonsStopGrace time.Duration) {
	var explicit time.Duration
	if _, set := p.seen["stop-grace "+l.Name]; set {
		explicit = l.Timing.StopGrace
	}

	extendTo := func(grace time.Duration) {
		l.Timing.StopGrace = min(max(l.Timing.WithDefaults().StopGrace, grace), time.Hour)
	}

	// A uWSGI member takes over without waiting for the old lord, so a slow stop would run beside its daemons.
	usesUWSGI := p.config.findUDP(l.Name) != nil
	switch {
	case explicit != 0:
	case usesUWSGI:
		extendTo(daemonsStopGrace)
	default:
		extendTo(cmp.Or(daemonsStopGrace, daemons.PlannedStopGrace))
	}

	for i := range p.config.Daemons {
		switch d := &p.config.Daemons[i]; {
		case d.Legion != l.Name:
		case explicit == 0 && usesUWSGI:
			d.StopGrace = d.UrgentGrace()
			extendTo(d.StopGrace)
		case explicit == 0:
			extendTo(d.PlannedGrace())
		case daemonsStopGrace == 0:
			d.StopGrace = explicit
		case daemonsStopGrace != explicit:
			p.notice(p.seen["daemons-stop-grace"], "daemons-stop-grace: daemons of legion %q get %gs to stop, "+
				"the shorter of this option (%gs) and the legion's stop-grace (%gs); one of the two is enough",
				l.Name, min(explicit, daemonsStopGrace).Seconds(), daemonsStopGrace.Seconds(), explicit.Seconds())
			return
		}
	}

	hasJobs := slices.ContainsFunc(p.config.Crons, func(j cron.Job) bool { return j.Legion == l.Name })
	if hasJobs && explicit > 0 && explicit < daemonsStopGrace {
		p.notice(p.seen["daemons-stop-grace"], "daemons-stop-grace: jobs of legion %q get %gs to stop, "+
			"which is the legion's stop-grace, and not the %gs of this option", l.Name, explicit.Seconds(), daemonsStopGrace.Seconds())
	}
}

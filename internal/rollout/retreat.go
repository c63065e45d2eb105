package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// retreat moves the legion that has failed, if any, to one of the nodes with the old configuration. It returns the result
// and the steps that undo the rollout.
func (r *rollout) retreat(ctx context.Context, failure error, old []NodeResult) string {
	const goBack = "to go back, restore the previous files on every node and run `cohort reload --all`"
	f, _ := errors.AsType[*fault](failure)

	// If only an earlier rollout has changed the legion, the skipped nodes may have that change too.
	movable := f != nil && !f.noRetreat && slices.Contains(r.changedLegions, f.legion)
	switch {
	case r.upgrade && !movable: // downgrades are not supported
		return "the skipped nodes run their previous version; fix the cause, and run `cohort upgrade --all` again"
	case !movable:
		return goBack
	}

	isOld := func(name string) bool {
		return slices.ContainsFunc(old, func(n NodeResult) bool { return n.Node == name })
	}
	var l api.LegionHealth
	if len(old) > 0 { // a crash loop moves the legion by itself, but other faults do not
		_, _ = waitForStatus(ctx, r.client, old[0].ID, failoverTimeout, func(s api.Status) bool {
			l = find(s.Health.Legions, func(l api.LegionHealth) bool { return l.Name == f.legion })
			return isOld(l.Lord)
		})
	}

	err := errors.New("none is a candidate")
	if to := find(l.Candidates, isOld); isOld(l.Lord) {
		err = nil
	} else if to != "" {
		l.Lord = to
		_, err = r.client.StepDown(ctx, f.legion, to)
	}

	// A step-down may be the retreat of an earlier rollout, whose change is then still on one of the skipped nodes.
	hasAlternative := slices.ContainsFunc(l.Candidates, func(name string) bool { return name != l.Lord && isOld(name) })
	if err == nil && hasAlternative && slices.Contains(r.steppedDown, f.legion) {
		isLord := func(n NodeResult) bool { return n.Node == l.Lord }
		if !r.settlesOn(ctx, find(old, isLord).ID, f.legion) && ctx.Err() == nil {
			return r.retreat(ctx, failure, slices.DeleteFunc(slices.Clone(old), isLord))
		}
	}

	result := fmt.Sprintf("legion %s runs on %s, which has the old configuration", f.legion, l.Lord)
	if err != nil {
		result = fmt.Sprintf("legion %s could not be moved to a node with the old configuration: %v", f.legion, err)
	}
	return fmt.Sprintf("%s\n%s, then `cohort legion clear %s`", result, goBack, f.legion)
}

// settlesOn reports whether the node id is lord of legion, with healthy daemons, for the settle time. The daemons get as
// long to start as at the gate.
func (r *rollout) settlesOn(ctx context.Context, id, legion string) bool {
	start := time.Now()
	since := start
	timeout := startTimeout
	for time.Since(start) <= timeout+r.gate.settle && clock.Sleep(ctx, reloadPollInterval) {
		s, _ := r.client.MemberStatus(ctx, id) // a node that does not respond counts as not being lord
		if l := find(s.Legions, func(l api.Legion) bool { return l.Name == legion }); !l.IsLord {
			since = time.Now()
		}
		for _, d := range s.Daemons {
			if d.Legion == legion && !isServing(d) {
				since = time.Now()
				timeout = max(timeout, allowedStart(s, d))
			}
		}

		if time.Since(since) >= r.gate.settle {
			return true
		}
	}
	return false
}

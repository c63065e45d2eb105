package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cohortd/cohort/api"
)

// retreat moves the legion that has failed, if any, to one of the nodes with the old configuration. It returns the result
// and the steps that undo the rollout.
func (r *rollout) retreat(ctx context.Context, failure error, old []NodeResult) string {
	const goBack = "to go back, restore the previous files on every node and run `cohort reload --all`"
	f, _ := errors.AsType[*fault](failure)
	switch {
	case r.upgrade && (f == nil || f.legion == ""): // downgrades are not supported
		return "the skipped nodes run their previous version; fix the cause, and run `cohort upgrade --all` again"
	case f == nil || f.legion == "":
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
		err = r.client.StepDown(ctx, f.legion, to)
	}
	result := fmt.Sprintf("legion %s runs on %s, which has the old configuration", f.legion, l.Lord)
	if err != nil {
		result = fmt.Sprintf("legion %s could not be moved to a node with the old configuration: %v", f.legion, err)
	}
	return fmt.Sprintf("%s\n%s, then `cohort legion clear %s`", result, goBack, f.legion)
}

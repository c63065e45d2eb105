package limiter

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// This file detects assignments whose plan or limit the configuration lacks.

// PlanUndefined means that keys are assigned to a plan that a node does not define.
var PlanUndefined = host.DefineClusterProblem("plan-undefined", host.Advisory)

// PlanNames returns the names of the plans of each limit, by the name of the limit.
func PlanNames(definitions []Definition) map[string][]string {
	names := map[string][]string{}
	for _, d := range definitions {
		names[d.Name] = []string{}
		for _, p := range d.Plans {
			names[d.Name] = append(names[d.Name], p.Name)
		}
	}
	return names
}

// RemovedInUse describes each limit and plan that has assigned keys and is defined now, but not in next, which is a
// result of PlanNames.
func (l *Limiter) RemovedInUse(ctx context.Context, next map[string][]string) (removed []string) {
	if len(l.Policy().limits) == 0 {
		return nil
	}

	l.cluster.Counts.CatchUp(ctx)
	settings := l.cluster.Counts.SettingCounts()
	for _, lim := range l.Policy().limits {
		plans, kept := next[lim.Name]
		if !kept {
			if n := settings[lim.Name]; n > 0 {
				removed = append(removed, fmt.Sprintf("limit %s, which has %s with a plan or an override", lim.Name, countKeys(n)))
			}
			continue
		}

		assigned := l.cluster.Counts.Stats(lim.Name).Plans
		for _, p := range lim.Plans {
			if n := assigned[p.Name]; n > 0 && !slices.Contains(plans, p.Name) {
				removed = append(removed, fmt.Sprintf("plan %s of limit %s, which has %s", p.Name, lim.Name, countKeys(n)))
			}
		}
	}
	return removed
}

func (l *Limiter) undefinedPlans() (problems []host.Problem) {
	settings := l.cluster.Counts.SettingCounts()
	for _, lim := range l.Policy().limits {
		if settings[lim.Name] == 0 { // as for most limits; this function runs several times per second
			continue
		}

		_, unknown := lim.planStatus(l.cluster.Counts.Stats(lim.Name).Plans)
		for _, plan := range slices.Sorted(maps.Keys(unknown)) {
			problems = append(problems, host.Problem{
				Kind:    PlanUndefined,
				Subject: lim.Name + "/" + plan,
				Cause: fmt.Sprintf("plan %s of limit %s has %s, but is not defined on %s; the limit's own rates apply instead",
					plan, lim.Name, countKeys(unknown[plan]), l.host.Name(l.host.ID())),
				Remedy: fmt.Sprintf("define the plan on every node, or assign its keys in `cohort limit keys %s` to another plan", lim.Name),
			})
		}
	}
	return problems
}

// noticeUndefinedLimits reports the limits that have settings, but that no reachable node defines.
func (l *Limiter) noticeUndefinedLimits(s *api.Status) {
	peers := l.peerLimits.Load()
	if peers == nil {
		return
	}

	settings := l.cluster.Counts.SettingCounts()
	for name := range peers.nodes {
		delete(settings, name)
	}
	for _, lim := range l.Policy().limits {
		delete(settings, lim.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		s.Notices = append(s.Notices, api.Notice{
			Kind: "limit-undefined",
			Message: fmt.Sprintf("limit %s is not defined on any reachable node, but has %s with a plan or an override; "+
				"to delete them, see limit-undefined in docs/troubleshooting.md", name, countKeys(settings[name])),
		})
	}
}

func countKeys(n int) string {
	if n == 1 {
		return "1 key"
	}
	return fmt.Sprintf("%d keys", n)
}

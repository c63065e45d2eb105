package upgrade

import (
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/rollout"
)

// DigestWorkloads returns the workloads of cfg, whose options and rules name the given upstream addresses.
func DigestWorkloads(cfg *config.Config, upstreams []string) rollout.Workloads {
	return digestWorkloads(cfg, upstreams, cfg.InheritedByLegion)
}

// changesSince returns what next changes on a node that runs cfg. inherited returns the daemons.Spec.Inherited of a legion's
// guardian.
//
// The digest of a legion omits the inherited settings if it has no programs, so its first and its last cron job change the
// digest. As in Guardian.MatchesSpec, the legion is unchanged if its guardian has the settings, or if nothing needs them.
func changesSince(next rollout.Workloads, cfg *config.Config, upstreams []string, inherited func(legion string) string) api.Changes {
	changes := next.ChangesSince(digestWorkloads(cfg, upstreams, inherited))
	withoutPrograms := digestWorkloads(cfg, upstreams, func(string) string { return "" })
	changes.Legions = slices.DeleteFunc(changes.Legions, func(name string) bool { return next.Legions[name] == withoutPrograms.Legions[name] })
	return changes
}

func digestWorkloads(cfg *config.Config, upstreams []string, inherited func(legion string) string) rollout.Workloads {
	allChecks := cfg.ResolvedChecks()
	digest := func(spec daemons.Spec) string {
		var checks []health.Check
		for _, c := range allChecks {
			ofLegion := c.Legion != "" && c.Legion == spec.Legion
			ofDaemon := slices.ContainsFunc(spec.Daemons, func(d daemons.Daemon) bool { return d.Name == c.Daemon })
			if ofLegion || ofDaemon {
				checks = append(checks, c)
			}
		}
		return rollout.Digest(spec, checks)
	}

	w := rollout.Workloads{Legions: map[string]string{}, Daemons: map[string]string{}, Upstreams: upstreams}
	byLegion := map[string][]daemons.Daemon{}
	for _, d := range cfg.Daemons {
		byLegion[d.Legion] = append(byLegion[d.Legion], d)
	}

	for _, d := range byLegion[""] {
		w.Daemons[d.Name] = digest(daemons.Spec{Daemons: []daemons.Daemon{d}, Inherited: cfg.InheritedByDaemon(d)})
	}
	for _, l := range cfg.Legions {
		w.Legions[l.Name] = digest(daemons.Spec{
			Legion:      l.Name,
			Daemons:     byLegion[l.Name],
			LordHooks:   l.Lord,
			UnlordHooks: l.Unlord,
			HookTimeout: l.HookTimeout,
			VIPs:        cfg.VIPsOf(l.Name),
			Inherited:   inherited(l.Name),
		})
	}
	return w
}

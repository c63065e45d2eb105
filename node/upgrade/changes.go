package upgrade

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
)

// Workloads holds digests of what a configuration runs, by name, so that a node can tell what a reload would change.
// Another version of cohort may compute other digests. Everything then counts as changed, which only slows a rollout.
type Workloads struct {
	Legions map[string]string `json:"legions"` // of their daemons, hooks, addresses and checks
	Daemons map[string]string `json:"daemons"` // of those without a legion, and their checks
}

// DigestWorkloads returns the Workloads of cfg.
func DigestWorkloads(cfg *config.Config) Workloads {
	w := Workloads{Legions: map[string]string{}, Daemons: map[string]string{}}
	legionOf := map[string]string{}
	add := func(legion, daemon string, values ...any) {
		digests := w.Legions
		name := legion
		if legion == "" {
			digests = w.Daemons
			name = daemon
		}
		text, _ := json.Marshal(append(values, digests[name])) // plain data always encodes
		digests[name] = fmt.Sprintf("%x", sha256.Sum256(text))
	}
	for _, l := range cfg.Legions {
		add(l.Name, "", l.Lord, l.Unlord, l.HookTimeout, cfg.VIPsOf(l.Name))
	}
	for _, d := range cfg.Daemons {
		d.Where = ""
		legionOf[d.Name] = d.Legion
		add(d.Legion, d.Name, d)
	}
	for _, c := range cfg.HealthChecks {
		add(cmp.Or(c.Legion, legionOf[c.Daemon]), c.Daemon, c)
	}
	return w
}

func (w Workloads) changesSince(old Workloads) api.Changes {
	changed := func(next, current map[string]string) []string {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(next)), func(name string) bool { return next[name] == current[name] })
	}
	return api.Changes{Legions: changed(w.Legions, old.Legions), Daemons: changed(w.Daemons, old.Daemons)}
}

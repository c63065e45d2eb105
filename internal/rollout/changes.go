package rollout

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
)

// Workloads holds digests of what a configuration runs, by name, so that a node can tell what a reload would change.
// Another version of cohort may compute other digests. Everything then counts as changed, which only slows a rollout.
type Workloads struct {
	Legions   map[string]string `json:"legions"`             // of their daemons, hooks, addresses and checks
	Daemons   map[string]string `json:"daemons"`             // of those without a legion, and their checks
	Upstreams []string          `json:"upstreams,omitempty"` // the addresses that do not depend on the request
}

// Digest returns the digest of one legion or daemon. It differs if a reload would replace the guardian of spec, or
// would change the checks that judge it.
func Digest(spec daemons.Spec, checks []health.Check) string {
	text, _ := json.Marshal([]any{daemons.Fingerprint(spec), checks}) // plain data always encodes
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// ChangesSince returns what w adds to old, or changes in it.
func (w Workloads) ChangesSince(old Workloads) api.Changes {
	changed := func(next, current map[string]string) []string {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(next)), func(name string) bool { return next[name] == current[name] })
	}
	return api.Changes{
		Legions:   changed(w.Legions, old.Legions),
		Daemons:   changed(w.Daemons, old.Daemons),
		Upstreams: slices.DeleteFunc(slices.Clone(w.Upstreams), func(addr string) bool { return slices.Contains(old.Upstreams, addr) }),
	}
}

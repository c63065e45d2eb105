package clusterhealth

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
)

// CheckDrain returns an error if the cluster is degraded and would lose a quorum if the node id stopped. A healthy
// cluster of one or two voters loses it too, but that is how it was configured.
func CheckDrain(h api.Health, id string) error {
	self, _ := h.Node(id)
	unrelated := []Kind{CronFailed, CertificateMissing, CertificateOverdue} // to any quorum
	degraded := func(p api.Problem) bool {
		return p.Severity == api.Degraded && !slices.Contains(unrelated, Kind(p.Kind))
	}
	// Prefer a problem of another node, which is the reason why this one is required.
	i := slices.IndexFunc(h.Problems, func(p api.Problem) bool { return degraded(p) && p.Node != self.Name })
	if i < 0 {
		i = slices.IndexFunc(h.Problems, degraded)
	}
	if i < 0 || len(self.RequiredFor) == 0 {
		return nil
	}
	return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf(
		"not drained: the cluster is degraded (%s on %s), and stopping %s would lose the quorum of %s; fix the problems that `cohort status` lists, or use --force",
		h.Problems[i].Kind, h.Problems[i].Node, self.Name, strings.Join(self.RequiredFor, ", "))}
}

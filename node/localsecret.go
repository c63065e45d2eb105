package node

import (
	"github.com/cohortd/cohort/internal/cluster/localsecret"
	"github.com/cohortd/cohort/internal/config"
)

// generateSecret sets the cluster secret in cfg if the node has a cluster port and no configured secret, and returns
// it. Otherwise it returns "". A reload keeps the secret in use, so that a change of the file cannot stop the node or
// separate it from its peers.
func generateSecret(cfg *config.Config, deps Deps) (string, error) {
	if cfg.Cluster.Bind == "" || cfg.Cluster.Secret != "" || deps.Keys != nil {
		return "", nil
	}
	if h := deps.Handoff; h != nil && h.GeneratedSecret != "" {
		cfg.Cluster.Secret = h.GeneratedSecret
		return h.GeneratedSecret, nil
	}

	s, err := localsecret.Load(cfg.Data)
	if err != nil {
		return "", err
	}

	if log := deps.Log.With("node", cfg.Node, "file", s.Path); s.Shared {
		log.Info("no cluster-secret is configured; using the generated secret of this user")
	} else {
		log.Warn("no writable state directory; the generated cluster secret is in the data directory, and other nodes need cluster-secret-file")
	}
	cfg.Cluster.Secret = s.Value
	return s.Value, nil
}

package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/node/upgrade"
)

func TestNewGeneratesSecretOnlyForClusterWithoutOne(t *testing.T) {
	state := t.TempDir()
	t.Setenv("XDG_STATE_HOME", state)
	newConfig := func(bind, secret string) *config.Config {
		return &config.Config{Node: "n1", Data: t.TempDir(), Cluster: cluster.Config{Bind: bind, Secret: secret}}
	}

	secretOf := func(cfg *config.Config, h *upgrade.Handoff) string {
		t.Helper()
		n, err := New(cfg, Deps{Handoff: h})
		if err != nil {
			t.Fatal(err)
		}
		return n.cfg.Cluster.Secret
	}

	const bind = "127.0.0.1:7400"
	reload := &upgrade.Handoff{GeneratedSecret: "in use"}
	if _, _, err := Check(newConfig(bind, "")); err != nil {
		t.Fatal(err)
	}

	for want, got := range map[string]string{
		"":           secretOf(newConfig("", ""), nil),
		"configured": secretOf(newConfig(bind, "configured"), reload),
		"in use":     secretOf(newConfig(bind, ""), reload),
	} {
		if got != want {
			t.Errorf("secret = %q, want %q", got, want)
		}
	}

	if files, _ := os.ReadDir(state); len(files) > 0 {
		t.Fatal("a secret was generated although none was needed")
	}
	got := secretOf(newConfig(bind, ""), nil)
	if stored, err := os.ReadFile(filepath.Join(state, "cohort", "cluster-secret")); string(stored) != got+"\n" {
		t.Errorf("secret = %q, but the file has %q, %v", got, stored, err)
	}
}

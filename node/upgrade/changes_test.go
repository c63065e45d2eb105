package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/rollout"
)

func TestChangesNameOnlyWhatRunsDifferently(t *testing.T) {
	const ini = "[cohort]\nlegion = web 10\nlegion-lord = web exec:hook\nlegion-attach-daemon2 = web cmd=job,health=tcp:localhost:1\nattach-daemon = agent -a\n"
	digest := func(text string) rollout.Workloads {
		file := filepath.Join(t.TempDir(), "node.ini")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := config.Load(file, nil, os.LookupEnv)
		if err != nil {
			t.Fatal(err)
		}
		return DigestWorkloads(cfg, nil)
	}
	for _, tt := range []struct{ from, to, want string }{
		{"web 10", "web 20\n; moves the other lines", "{[] [] []}"},
		{"cmd=job", "cmd=job,stopsignal=15", "{[] [] []}"}, // the default, so a reload keeps the daemon
		{"cmd=job", "cmd=jbo", "{[web] [] []}"},
		{"exec:hook", "exec:other", "{[web] [] []}"},
		{"localhost:1", "localhost:2", "{[web] [] []}"},
		{"agent -a", "agent -b\nattach-daemon = added", "{[] [added agent] []}"},
	} {
		if got := fmt.Sprint(digest(strings.Replace(ini, tt.from, tt.to, 1)).ChangesSince(digest(ini))); got != tt.want {
			t.Errorf("%q to %q: changes = %s, want %s", tt.from, tt.to, got, tt.want)
		}
	}
}

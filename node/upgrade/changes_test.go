package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/rollout"
)

func loadConfig(t *testing.T, text string) *config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "node.ini")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err := config.Load(file, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func TestChangesNameOnlyWhatRunsDifferently(t *testing.T) {
	const ini = "[cohort]\nlegion = web 10\nlegion-lord = web exec:hook\nlegion-attach-daemon2 = web cmd=job,health=tcp:localhost:1\nattach-daemon = agent -a\n"
	digest := func(text string) rollout.Workloads {
		return DigestWorkloads(loadConfig(t, text), nil)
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

func TestChangesNameProgramsThatInheritASetting(t *testing.T) {
	t.Setenv("TOKEN", "0123456789abcdef0123456789abcdef")
	const ini = "[cohort]\nenv = A=1\nenv = B=2\nlegion = idle 1\nlegion = jobs 1\ncron2 = legion=jobs job\n" +
		"attach-daemon = agent\nattach-daemon2 = cmd=own,env=A=0,chdir=/\n"
	current := loadConfig(t, ini)

	for line, want := range map[string]string{
		"env = A=1":           "{[] [] []}",
		"env = A=2":           "{[jobs] [agent] []}",
		"unenv = B":           "{[jobs] [agent own] []}",
		"umask = 077":         "{[jobs] [agent own] []}",
		"chdir = /":           "{[jobs] [agent] []}",
		"hook-as-user = cd:/": "{[jobs] [agent] []}",
		"route-if = equal:${HTTP_X};$(TOKEN) return:200": "{[jobs] [agent own] []}",
	} {
		got := fmt.Sprint(DigestWorkloads(loadConfig(t, ini+line), nil).ChangesSince(DigestWorkloads(current, nil)))
		if got != want {
			t.Errorf("%s: changes = %s, want %s", line, got, want)
		}
	}

	if got := current.InheritedByLegion("jobs"); got != "561a9f388c0acee54a594b07b6c61389d531ff58d5f99e512d84828bbc52ad82" {
		t.Errorf("digest = %s; with another encoding, an upgrade restarts every daemon", got)
	}
}

func TestCronJobsChangeLegionOnlyIfItsGuardianHasOtherSettings(t *testing.T) {
	const (
		idle = "[cohort]\nenv = A=1\nlegion = web 1\n"
		job  = idle + "legion-cron = web @daily report\n"
	)
	current := loadConfig(t, idle).InheritedByDaemon(daemons.Daemon{})
	for name, tt := range map[string]struct {
		from, to, guardian string
		changed            bool
	}{
		"first job":                        {idle, job, current, false},
		"last job":                         {job, idle, current, false},
		"first job and a variable":         {idle, job + "env = A=2", current, true},
		"last job and a variable":          {job, idle + "env = A=2", current, false},
		"last job and a daemon":            {job, idle + "legion-attach-daemon = web server", current, true},
		"first job, outdated guardian":     {idle, job, "outdated", true},
		"first job, guardian without them": {idle, job, "", true},
		"no job, outdated guardian":        {idle, idle, "outdated", false},
	} {
		next := DigestWorkloads(loadConfig(t, tt.to), nil)
		changes := changesSince(next, loadConfig(t, tt.from), nil, func(string) string { return tt.guardian })
		if changed := len(changes.Legions) > 0; changed != tt.changed {
			t.Errorf("%s: the legion has changed: %t, want %t", name, changed, tt.changed)
		}
	}
}

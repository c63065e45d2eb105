package main

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
)

// None of the sockets has a listener, so the error shows which data directory was selected.
func TestDialSelectsDataDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("COHORT_DATA", "")
	serviceDir := t.TempDir()
	expectError := func(want string) {
		t.Helper()
		c := &cli{service: service{dataDir: serviceDir}}
		node, err := c.dial()
		if err == nil {
			_, err = node.Status(t.Context())
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("status = %v, want an error with %q", err, want)
		}
	}

	socket := func(dir string) {
		t.Helper()
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, api.SocketName), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	expectError(" or in " + serviceDir + ": start it, or specify its data directory with --data DIR")
	socket(serviceDir)
	expectError("data in " + serviceDir)
	socket("cohort-data/n1")
	expectError("data in cohort-data/n1")
	t.Setenv("COHORT_DATA", "elsewhere")
	expectError("data in elsewhere")
}

func TestLogStatusRedactsPasswords(t *testing.T) {
	var log bytes.Buffer
	logStatus(slog.New(slog.NewTextHandler(&log, nil)), api.Status{
		Crons: []api.CronJob{{Name: "job", Command: "PGPASSWORD=hunter2 job --token hunter2"}},
	})
	if text := log.String(); strings.Contains(text, "hunter2") || !strings.Contains(text, "PGPASSWORD=*** job --token ***") {
		t.Errorf("passwords are not redacted in the log: %s", text)
	}
}

func TestDrainWarnsIfNoOtherMemberCanBeLord(t *testing.T) {
	self := api.LegionMember{Node: "n1"}
	health := api.Health{Nodes: []api.NodeHealth{{Name: "n2", State: api.NodeOK}, {Name: "n3", State: api.NodeOK}, {Name: "n4", State: api.NodeDown}}}
	for name, tt := range map[string]struct {
		members []api.LegionMember
		warns   bool
	}{
		"the others are down":    {[]api.LegionMember{self, {Node: "n4"}}, true},
		"an arbiter and a drain": {[]api.LegionMember{self, {Node: "n2", Arbiter: true}, {Node: "n3", Draining: true}}, true},
		"another candidate":      {[]api.LegionMember{self, {Node: "n2", Arbiter: true}, {Node: "n3"}}, false},
		"a barred candidate":     {[]api.LegionMember{self, {Node: "n2", Barred: true}}, true},
		"a uWSGI candidate":      {[]api.LegionMember{self, {Node: "n1", External: true}}, false},
		"the node is an arbiter": {[]api.LegionMember{{Node: "n1", Arbiter: true}}, false},
	} {
		got := drainWarnings(api.Status{Node: "n1", Health: health, Legions: []api.Legion{{Name: "web", Members: tt.members}}})
		if (len(got) == 1 && strings.Contains(got[0], "legion web")) != tt.warns {
			t.Errorf("%s: drainWarnings = %q, want a warning: %t", name, got, tt.warns)
		}
	}
}

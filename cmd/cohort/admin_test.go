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
	service := t.TempDir()
	expectError := func(want string) {
		t.Helper()
		c := &cli{fallbackDir: service}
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
	expectError(" or in " + service + ": specify its data directory with --data DIR")
	socket(service)
	expectError("data in " + service)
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

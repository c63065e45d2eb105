package procsetup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

// A uwsgi that is built from source loads plugins from its working directory, which may be writable by another user.
func TestProbeRunsInConfiguredDirectoryOrRoot(t *testing.T) {
	for lines, want := range map[string]string{
		"module = a":                  "/",
		"psgi = a.psgi":               "/",
		"module = a\nchdir = app":     "/app",
		"psgi = a.psgi\nchdir = app":  "/app",
		"module = a\nchdir = removed": "/",
	} {
		dir, err := filepath.EvalSymlinks(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}

		t.Chdir(dir)
		err = errors.Join(
			os.Mkdir("app", 0o700),
			os.Mkdir("removed", 0o700),
			os.WriteFile("uwsgi", []byte("#!/bin/sh\npwd -P >\"$0.dir\"\necho '3.11.2 --psgi '\n"), 0o700),
			os.WriteFile("a.ini", []byte("[uwsgi]\nhttp-socket = 127.0.0.1:8080\ndata = /d\n"+lines+"\n"), 0o600),
		)
		if err != nil {
			t.Fatal(err)
		}

		cfg, err := config.Load("a.ini", nil, func(string) (string, bool) { return "", false })
		if err := errors.Join(err, os.Remove("removed")); err != nil {
			t.Fatal(err)
		}

		_ = Chdir(cfg) // `cohort check` continues after an error
		if _, err := cfg.ResolveAppServer([]string{"PATH=" + dir}); err != nil {
			t.Fatal(err)
		}

		got, err := os.ReadFile(filepath.Join(dir, "uwsgi.dir"))
		if err != nil || strings.TrimPrefix(string(got), dir) != want+"\n" {
			t.Errorf("%q: the probe ran in %q, %v, want %s", lines, got, err, want)
		}
	}
}

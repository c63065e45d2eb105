package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

// A file shared by the main log and the request log is rotated once, and both continue in the new file.
func TestRotateSharedLog(t *testing.T) {
	dir := t.TempDir()
	path, backup, ini := filepath.Join(dir, "ops.log"), filepath.Join(dir, "old"), filepath.Join(dir, "node.ini")
	text := fmt.Sprintf("[uwsgi]\ndata = %s\nlogger = ops file:logfile=%s,backupname=%s\nlog-route = ops ops\nlog-req-route = ops ops\nreq-logger = file:%[2]s\n", dir, path, backup)
	if err := os.WriteFile(ini, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	cfg, err := config.Load(ini, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}

	l, err := openLogs(cfg, false)
	if err == nil {
		err = l.openAsUser()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, f := range l.files {
			f.Close()
		}
	})

	l.Info("ops before")
	if err := l.rotate(); err != nil {
		t.Error(err)
	}

	l.Warn("ops after")
	fmt.Fprintln(l.requests, "ops request")
	fmt.Fprintln(l.requests, "request")
	l.flush()

	for file, want := range map[string]string{backup: `^.*"?ops before"?\n$`, path: `ops after"?\nops request\nrequest\n$`} {
		got, err := os.ReadFile(file)
		if !regexp.MustCompile(want).Match(got) {
			t.Errorf("%s has %q, %v; want %s", file, got, err, want)
		}
	}
}

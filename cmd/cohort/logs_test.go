package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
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

func TestRequestLogEscapesQuotesOnce(t *testing.T) {
	const quoted = "log-format = \"%(uagent)\"\n"
	const bare = "log-format = %(uagent)\n"
	for name, lines := range map[string]string{
		"verbatim":             quoted + "logger = file:LOG",
		"req-logger":           quoted + "req-logger = file:LOG",
		"req-logger, log-json": quoted + "req-logger = file:LOG\nlog-json = true",
		"encoder of another":   quoted + "req-logger = file:LOG\nreq-logger = b file:LOG.b\nlog-req-encoder = json:b ${msg}",
		"own encoder":          bare + "req-logger = b file:LOG\nlog-req-route = b .\nlog-req-encoder = json:b \"${msg}\"",
		"log-json":             bare + "logger = file:LOG\nlog-json = true",
		"log-encoder":          bare + "logger = file:LOG\nlog-encoder = json \"${msg}\"",
		"log-req-encoder":      bare + "req-logger = file:LOG\nlog-req-encoder = json \"${msg}\"",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "log")
			ini := filepath.Join(dir, "node.ini")
			text := "[cohort]\ndata = " + t.TempDir() + "\n" + strings.ReplaceAll(lines, "LOG", path) + "\n"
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
			for _, f := range l.files {
				defer f.Close()
			}

			cfg.Router.AccessLog = l.requests
			site := gatewaytest.NewRouter(t, router.Registry{}, cfg.Router, l.Logger, "route-run = return:200")
			gatewaytest.Do(site, "GET", "/", `User-Agent: a" 200 "b\`)
			l.flush()

			const want = `"a\" 200 \"b\\"`
			if got, err := os.ReadFile(path); !strings.Contains(string(got), want) {
				t.Errorf("the log is %s (%v), want %s", got, err, want)
			}
		})
	}
}

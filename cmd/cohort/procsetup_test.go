//go:build integration

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// The configured directory, user, umask and environment apply to sockets, daemons and scripts, also after an upgrade.
func TestProcessSetupSurvivesUpgrade(t *testing.T) {
	dir := t.TempDir()
	app := filepath.Join(dir, "app")
	for _, path := range []string{filepath.Dir(dir), dir, app} {
		os.Mkdir(path, 0o755) // the first two already exist
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	testenv.RequireProgram(t, "curl")
	own, err := exec.LookPath("cohort")
	if err != nil {
		t.Fatal(err)
	}

	program, err := os.ReadFile(own)
	if err != nil {
		t.Fatal(err)
	}

	uid, groups := os.Getuid(), ""
	ini := "[uwsgi]\nnode = one\ndata = data\nchdir = app\nenv = COLOUR=blue\numask = 027\nsocket = app.sock\nhttp-socket = h.sock\nchmod-socket = 660\n" +
		"cache2 = name=c,items=10\ncgi = script\nhttp-socket-modifier1 = 9\nattach-daemon = ./daemon\n"
	if os.Getuid() == 0 {
		uid, ini = 65534, ini+"uid = nobody\nadd-gid = 4321\nexec-as-root = id -u > first && chmod 666 first\nexec-as-user = id -u >> first\n"
		groups = " 4321"
		if err := os.Chown(app, uid, -1); err != nil {
			t.Fatal(err)
		}
	}

	for name, text := range map[string]string{
		"cohort": string(program), "node.ini": ini,
		"app/daemon": "#!/bin/sh\necho $(id -u) $COLOUR $(id -G | grep -o ' 4321') $(pwd) > said\nexec sleep 1000\n",
		"app/script": "#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\necho $(id -u) $COLOUR\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	startNode(t, dir, 1, 0)
	if first, err := os.ReadFile(filepath.Join(app, "first")); os.Getuid() == 0 && string(first) != fmt.Sprintf("0\n%d\n", uid) {
		t.Errorf("at the start commands ran as %q, %v; want root and then the user", first, err)
	}

	check := func(when string) {
		t.Helper()
		want := fmt.Sprintf("%d blue%s %s\n", uid, groups, app)
		eventually(t, "the daemon writes "+want, func() bool {
			output, _ := os.ReadFile(filepath.Join(app, "said"))
			return string(output) == want
		})

		for _, name := range []string{"app.sock", "h.sock", "said"} {
			info, err := os.Stat(filepath.Join(app, name))
			if err != nil {
				t.Fatal(when, err)
			}
			if is := info.Sys().(*syscall.Stat_t); int(is.Uid) != uid || info.Mode().Perm() != map[bool]os.FileMode{true: 0o640, false: 0o660}[name == "said"] {
				t.Errorf("%s: %s belongs to %d and has %v", when, name, is.Uid, info.Mode())
			}
		}

		cmd := exec.Command("curl", "-sS", "--unix-socket", filepath.Join(app, "h.sock"), "http://x/")
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != fmt.Sprintf("%d blue\n", uid) {
			t.Errorf("%s: the script returned %q, %v", when, out, err)
		}
	}

	check("at first")
	out, err := exec.Command(filepath.Join(dir, "cohort"), "upgrade", "--data", filepath.Join(dir, "data")).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "1 kept") {
		t.Errorf("upgrade: %v\n%s", err, out)
	}
	check("after an upgrade")
}

// When root runs "cohort check", file access is checked as the user that the node will run as.
func TestCheckUsesConfiguredUser(t *testing.T) {
	if os.Getuid() != 0 {
		testenv.SkipOrFail(t, "switching users requires root")
	}
	dir := t.TempDir()

	for _, path := range []string{filepath.Dir(dir), dir} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	t.Chdir(dir)
	if out, err := exec.Command(testenv.RequireProgram(t, "openssl"), "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
		"-subj", "/CN=x", "-keyout", "key", "-out", "crt").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if err := os.WriteFile("node.ini", []byte("[uwsgi]\nhttps = 127.0.0.1:8443,crt,key\nuid = nobody\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	for owner, want := range map[int]string{0: "permission denied (checked as user 65534", 65534: "no errors"} {
		if err := os.Chown("key", owner, -1); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command("cohort", "check", "node.ini").CombinedOutput()
		if (err == nil) != (owner != 0) || !strings.Contains(string(out), want) {
			t.Errorf("key owned by user %d: %v, %s", owner, err, out)
		}
	}
}

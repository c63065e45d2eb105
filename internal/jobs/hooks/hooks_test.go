package hooks

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cohortd/cohort/daemons"
)

// Each file handler is applied to a file that contains "old" and to a missing file.
func TestFileActionsOnExistingAndMissingFile(t *testing.T) {
	for _, tt := range []struct{ do, args, old, none string }{
		{"write", "F new text", "new text", "new text"},
		{"writen", "F new", "new\n", "new\n"},
		{"append", "F new", "oldnew", "new"},
		{"appendn", "F new", "oldnew\n", "new\n"},
		{"appendn", "F", "old\n", "\n"},
		{"create", "F", "", ""},
		{"unlink", "F", "gone", "fails"},
		{"mkdir", "F", "fails", "a directory"},
		{"chmod", "F 200", "old -w-------", "fails"},
		{"writefifo", "F new", "new", "fails"}, // a regular file is simply overwritten
	} {
		for fileExists, want := range map[bool]string{true: tt.old, false: tt.none} {
			path := filepath.Join(t.TempDir(), "f")
			if fileExists {
				if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			s := Step{Handler: tt.do, Args: strings.Replace(tt.args, "F", path, 1)}
			err := errors.Join(s.Check(), Runner{}.Run(t.Context(), []Step{s}))
			if got := describeFile(path, err); got != want {
				t.Errorf("%s:%s (file exists: %v) gives %q (%v), want %q", tt.do, tt.args, fileExists, got, err, want)
			}
		}
	}
}

func describeFile(path string, err error) string {
	if err != nil {
		return "fails"
	}
	info, err := os.Stat(path)

	switch {
	case err != nil:
		return "gone"
	case info.IsDir():
		return "a directory"
	}

	text, _ := os.ReadFile(path) // root can read a write-only file
	if mode := info.Mode().String()[1:]; mode == "-w-------" {
		return "old " + mode
	}
	return string(text)
}

func TestPutenvSetsVariable(t *testing.T) {
	t.Setenv("COLOUR", "red")
	if err := (Runner{}).Run(t.Context(), []Step{{Handler: "putenv", Args: "COLOUR=a=b"}}); err != nil || os.Getenv("COLOUR") != "a=b" {
		t.Errorf("COLOUR = %q, %v", os.Getenv("COLOUR"), err)
	}
}

// The first failed step stops the sequence, and the error names it with its last line of output. A safeexec failure is
// ignored.
func TestRunnerStopsAtFirstFailedStep(t *testing.T) {
	var ran []string
	d := Runner{Log: slog.New(slog.DiscardHandler), Timeout: 5, RunJob: func(_ context.Context, j daemons.Job) daemons.JobResult {
		ran = append(ran, j.Command)
		if j.Timeout != 5 || j.Name != "exec-asap" {
			t.Errorf("unexpected job %+v", j)
		}
		if j.Command == "bad" {
			return daemons.JobResult{Code: 3, Tail: []string{"first", "no such user"}}
		}
		return daemons.JobResult{}
	}}

	step := func(do, args string) Step {
		return Step{Option: "exec-asap", Where: "x.ini:7", Handler: do, Args: args}
	}
	err := d.Run(t.Context(), []Step{step("exec", "one"), step("print", "hello"), step("safeexec", "bad"), step("exec", "bad"), step("exec", "three")})
	if got := strings.Join(ran, " "); got != "one bad bad" {
		t.Errorf("ran %q, want one and the two bad ones", got)
	}
	if err == nil || err.Error() != "x.ini:7: exec-asap = bad: exit status 3; last output: no such user" {
		t.Errorf("Run = %v", err)
	}
}

// A command that is deferred to the new binary has neither run nor failed, and the caller must be able to detect that.
func TestRunnerReturnsErrUpgradingFromCommands(t *testing.T) {
	d := Runner{Log: slog.New(slog.DiscardHandler), RunJob: func(context.Context, daemons.Job) daemons.JobResult {
		return daemons.JobResult{Code: -1, Err: daemons.ErrUpgrading}
	}}
	for _, do := range []string{"exec", "safeexec"} {
		if err := d.Run(t.Context(), []Step{{Handler: do, Args: "true"}}); !errors.Is(err, daemons.ErrUpgrading) {
			t.Errorf("Run(%s) = %v, want ErrUpgrading", do, err)
		}
	}
}

// An unreachable file system must not block startup or shutdown.
func TestFileActionTimesOutOnHungFileSystem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gone := make(chan error)
		defer close(gone)
		if err := withFileTimeout(func() error { return <-gone }); err == nil {
			t.Error("a hung operation reported success")
		}
	})
}

//go:build integration

package main

import (
	"bytes"
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// The commands in the documentation run against a real node with the configuration that precedes them on the page.
func TestDocExamplesAgainstRunningNode(t *testing.T) {
	testenv.RequireProgram(t, "curl")
	testenv.RequireProgram(t, "python3")
	for _, page := range []string{"api", "stats", "alarms", "commands", "cron", "daemons", "applications", "locks", "logging"} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			runPage(t, "../../docs/"+page+".md")
		})
	}
}

func runPage(t *testing.T, path string) {
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range strings.Split(string(page), "\n```ini\n")[1:] {
		dir := t.TempDir()
		ini, rest, _ := strings.Cut(part, "```\n")
		if err := os.WriteFile(filepath.Join(dir, "node.ini"), []byte(ini), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, file := range regexp.MustCompile("(?ms)^```\\w+ (\\S+)\n(.*?)^```$").FindAllStringSubmatch(rest, -1) {
			if err := os.WriteFile(filepath.Join(dir, file[1]), []byte(file[2]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		startNode(t, dir, strings.Count(ini, "\ncache2"), strings.Count(ini, "attach-daemon"))
		runConsoles(t, dir, "\n"+rest)
	}
}

func runConsoles(t *testing.T, dir, page string) {
	for _, console := range fencedBlocks(t, page, "console") {
		for _, example := range strings.Split("\n"+console, "\n$ ")[1:] {
			command, want, _ := strings.Cut(example, "\n")
			ctx, cancel := context.WithTimeout(t.Context(), 2*processTimeout) // some commands poll for a condition
			cmd := exec.CommandContext(ctx, "sh", "-c", command)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
			out, err := cmd.CombinedOutput()
			cancel()
			if refused := strings.HasPrefix(want, "cohort: "); (err != nil) != refused || !matchesExample(strings.TrimSpace(string(out)), strings.TrimSpace(want)) {
				got := string(out)
				t.Errorf("%s\nprinted %s (%v)\nwant    %s", command, got, err, want)
			}
		}
	}
}

// startNode runs node.ini in dir, with its data in ./data, for the duration of the test. It returns once the node has
// its caches, is lord and has started its daemons.
func startNode(t *testing.T, dir string, caches, daemons int) {
	t.Helper()
	bin, err := exec.LookPath("cohort")
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	cmd := exec.Command(bin, "run", "node.ini")
	cmd.Dir, cmd.Stderr = dir, &log
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		err := cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil {
			t.Errorf("the node exited with %v", err)
		}
		if t.Failed() {
			t.Logf("%v; its log:\n%s", err, &log)
		}
	})
	eventually(t, "the node is lord", func() bool {
		s, err := api.NewClient(filepath.Join(dir, "data")).Status(t.Context())
		return err == nil && len(s.Caches) >= caches && len(leaderProblems(s))+len(lordProblems(s)) == 0 &&
			len(s.Daemons) >= daemons && !slices.ContainsFunc(s.Daemons, isStarting) && isReady(filepath.Join(dir, "data", "cohort.sock"))
	})
}

func isReady(socket string) bool {
	resp, err := unixHTTPClient(socket).Get("http://node/readyz")
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

func isStarting(d api.Daemon) bool { return d.State == "waiting" || d.State == "starting" }

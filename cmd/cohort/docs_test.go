package main

import (
	"bytes"
	"cmp"
	"context"
	"flag"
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
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/testenv"
)

var update = flag.Bool("update", false, "write docs/options.md")

func TestOptionsPageIsCurrent(t *testing.T) {
	const page = "../../docs/options.md"
	var now bytes.Buffer
	root := commands()
	root.SetArgs([]string{"options", "--markdown"})
	root.SetOut(&now)
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := os.WriteFile(page, now.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if was, err := os.ReadFile(page); err != nil || !bytes.Equal(was, now.Bytes()) {
		t.Errorf("%s is not what `cohort options --markdown` prints (%v): go test ./cmd/cohort -run OptionsPage -update", page, err)
	}
}

// The first ini of the page is right as it stands.
func TestOptionsExample(t *testing.T) {
	_, ini, _ := strings.Cut(optionsIntro, "```ini\n")
	ini, _, _ = strings.Cut(ini, "```")
	dir := t.TempDir()
	secret := filepath.Join(dir, "secret")
	ini = strings.ReplaceAll(ini, "/etc/cohort/secret", secret)
	for file, text := range map[string]string{secret: strings.Repeat("s", 32), filepath.Join(dir, "node.ini"): ini} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if c, err := config.Load(filepath.Join(dir, "node.ini"), nil, os.LookupEnv); err != nil || len(c.Notices) > 0 {
		t.Errorf("Load = %v, notices %q", err, c.Notices)
	}
}

// TestPagesWithANode runs the commands of pages, each against a real node with the ini that stands above it.
func TestPagesWithANode(t *testing.T) {
	testenv.Program(t, "curl")
	testenv.Program(t, "python3")
	for _, page := range []string{"api", "stats", "alarms", "commands", "cron", "daemons", "applications", "running"} {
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
		ini, behind, _ := strings.Cut(part, "```\n")
		if err := os.WriteFile(filepath.Join(dir, "node.ini"), []byte(ini), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, file := range regexp.MustCompile("(?ms)^```\\w+ (\\S+)\n(.*?)^```$").FindAllStringSubmatch(behind, -1) {
			if err := os.WriteFile(filepath.Join(dir, file[1]), []byte(file[2]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		startNode(t, dir, strings.Count(ini, "\ncache2"), strings.Count(ini, "attach-daemon"))
		runConsoles(t, dir, "\n"+behind)
	}
}

func runConsoles(t *testing.T, dir, page string) {
	for _, console := range block(t, page, "console") {
		for _, example := range strings.Split("\n"+console, "\n$ ")[1:] {
			command, want, _ := strings.Cut(example, "\n")
			ctx, cancel := context.WithTimeout(t.Context(), 2*patience) // some wait until something is so
			cmd := exec.CommandContext(ctx, "sh", "-c", command)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
			out, err := cmd.CombinedOutput()
			cancel()
			if refused := strings.HasPrefix(want, "cohort: "); (err != nil) != refused || !like(strings.TrimSpace(string(out)), strings.TrimSpace(want)) {
				got := string(out)
				t.Errorf("%s\nprinted %s (%v)\nwant    %s", command, got, err, want)
			}
		}
	}
}

// TestConfigurationPage runs the commands of docs/configuration.md. The blocks before a command are its files:
// "```ini web.ini" is web.ini, and "```ini" node.ini. Each command is run in a directory with the files of its
// section alone.
func TestConfigurationPage(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	ran := 0
	for _, section := range strings.Split(string(page), "\n## ")[1:] {
		dir := t.TempDir()
		for _, b := range strings.Split(section, "\n```")[1:] {
			info, text, _ := strings.Cut(b, "\n")
			kind, file, _ := strings.Cut(info, " ")
			switch kind {
			case "": // the end of a block
			case "console":
				ran += runExamples(t, dir, text)
			default:
				if err := os.WriteFile(filepath.Join(dir, cmp.Or(file, "node.ini")), []byte(text+"\n"), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if ran < 10 {
		t.Errorf("the page has %d commands only", ran)
	}
}

// runExamples runs the lines that begin with "$ ", each of which must print what follows it.
func runExamples(t *testing.T, dir, console string) (ran int) {
	t.Helper()
	for _, example := range strings.Split("\n"+console, "\n$ ")[1:] {
		command, want, _ := strings.Cut(example, "\n")
		cmd := exec.Command("sh", "-c", command)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
		out, _ := cmd.CombinedOutput() // what it prints says whether it failed
		if got := strings.TrimSpace(string(out)); !like(got, strings.TrimSpace(want)) {
			t.Errorf("%s\nprinted %s\nwant    %s", command, got, want)
		}
		ran++
	}
	return ran
}

// block gives the fenced blocks of a page that are of one kind.
func block(t *testing.T, page, kind string) (out []string) {
	t.Helper()
	for _, b := range strings.Split(page, "\n```"+kind+"\n")[1:] {
		text, _, found := strings.Cut(b, "```\n")
		if !found {
			t.Fatalf("a block of %s does not end", kind)
		}
		out = append(out, text)
	}
	if len(out) == 0 {
		t.Fatalf("the page has no block of %s", kind)
	}
	return out
}

// columns stand further apart where one of their values is long, as "running" is beside "ok".
var columns = regexp.MustCompile(" {2,}")

// like says whether got is want, in which ... stands for anything.
func like(got, want string) bool {
	expr := strings.ReplaceAll(regexp.QuoteMeta(want), `\.\.\.`, `(?s:.*)`)
	expr = columns.ReplaceAllString(expr, " {2,}")
	return regexp.MustCompile(`\A` + expr + `\z`).MatchString(got)
}

// startNode runs node.ini in dir, where it keeps its data in ./data, until the test ends. It comes back when the node has
// its caches, is lord, and has started its daemons.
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
			t.Errorf("the node ended with %v", err)
		}
		if t.Failed() {
			t.Logf("%v; its log:\n%s", err, &log)
		}
	})
	eventually(t, "the node is lord", func() bool {
		s, err := api.NewClient(filepath.Join(dir, "data")).Status(t.Context())
		return err == nil && len(s.Caches) >= caches && len(leaderless(s))+len(lordless(s)) == 0 &&
			len(s.Daemons) >= daemons && !slices.ContainsFunc(s.Daemons, beginning) && isReady(filepath.Join(dir, "data", "cohort.sock"))
	})
}

func isReady(socket string) bool {
	resp, err := clientOf(socket).Get("http://node/readyz")
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

func beginning(d api.Daemon) bool { return d.State == "waiting" || d.State == "starting" }

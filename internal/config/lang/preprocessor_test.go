package lang

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestPreprocessorMatchesUWSGI preprocesses node.ini of each script, or the file named in its first line, and compares
// the entries with the output of uwsgi --show-config, recorded in "want". The integration tier checks "want"
// against uwsgi, except in scripts with an "alone" file, on which uwsgi hangs or crashes. Where cohort differs on purpose,
// "ours" holds its result and the script's comment gives the reason. $DIR is the directory of the files.
func TestPreprocessorMatchesUWSGI(t *testing.T) {
	eachScript(t, "testdata/*.txtar", runLanguageScript)
}

func runLanguageScript(t *testing.T, s script) {
	archive, part := s.Archive, s.files
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	name := "node.ini"
	if first, _, _ := strings.Cut(string(archive.Comment), "\n"); strings.HasPrefix(first, "file ") {
		name = first[len("file "):]
	}
	args := strings.Fields(part["args"])
	env := []string{"SET=from environment", "EMPTY=", "NESTED=%(c)"}

	lookup := func(name string) (string, bool) {
		for _, e := range env {
			if n, value, _ := strings.Cut(e, "="); n == name {
				return value, true
			}
		}
		return "", false
	}

	r := Evaluate(Input{Path: name, Args: args, LookupEnv: lookup}, vocabulary)
	var got strings.Builder
	for _, e := range r.Entries {
		if !e.FromCommandLine() {
			got.WriteString(strings.ReplaceAll(strings.TrimRight(e.Key+" = "+e.Value, " ")+"\n", dir, "$DIR"))
		}
	}

	_, alone := part["alone"]
	real, found := "", false
	if !alone {
		real, found = uwsgiShowConfig(t, name, args, env)
	}

	if found {
		real = strings.ReplaceAll(real, dir, "$DIR")
		if *update {
			archive.Files = slices.DeleteFunc(archive.Files, func(f txtar.File) bool { return f.Name == "want" })
			archive.Files = append(archive.Files, txtar.File{Name: "want", Data: []byte(real)})
			if err := os.WriteFile(s.path, txtar.Format(archive), 0o644); err != nil {
				t.Fatal(err)
			}
		} else if real != part["want"] {
			t.Errorf("uwsgi %s shows\n%swant the recorded output:\n%s", name, real, part["want"])
		}
	}

	want, differs := part["ours"]
	if !differs {
		want = part["want"]
	}
	if got.String() != want {
		t.Errorf("%s gives\n%swant\n%s", name, got.String(), want)
	}

	if errs := errorLines(r); errs != part["errors"] {
		t.Errorf("%s has errors\n%swant\n%s", name, errs, part["errors"])
	}
}

// runRealUWSGI makes the tests also check their recordings against uwsgi. Only the integration tier sets it.
var runRealUWSGI bool

// uwsgiTimeout limits one run of uwsgi --show-config, which normally takes about 50 ms. Scripts that make uwsgi loop
// forever are marked "alone".
const uwsgiTimeout = 20 * time.Second

// uwsgiShowConfig returns the options printed by uwsgi --show-config, without the directives, which cohort's
// preprocessor consumes.
func uwsgiShowConfig(t *testing.T, name string, args, env []string) (options string, found bool) {
	if !runRealUWSGI && !*update {
		return "", false
	}
	bin := testenv.RequireProgram(t, "uwsgi")
	kind := "--ini"
	if f := syntax.Auto.Resolve(name); f != syntax.INI {
		kind = map[syntax.Format]string{syntax.YAML: "--yaml", syntax.JSON: "--json", syntax.XML: "--xml"}[f]
	}

	ctx, cancel := context.WithTimeout(t.Context(), uwsgiTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, bin, append([]string{kind, name, "--show-config", "--no-server"}, args...)...)
	cmd.Env = env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	waits := ""

	cmd.Cancel = func() error {
		for _, file := range []string{"wchan", "syscall", "status"} {
			text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", cmd.Process.Pid, file))
			waits += fmt.Sprintf("%s: %.600s\n", file, text)
		}
		return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	}

	cmd.WaitDelay = time.Second // a child process may keep the output pipe open
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		t.Fatalf("uwsgi %s did not exit within %s. Output:\n%.2000s\nProcess state:\n%s", name, uwsgiTimeout, out, waits)
	}
	if err != nil {
		return "refused: " + lastLine(out) + "\n", true
	}

	_, shown, _ := strings.Cut(string(out), "\n[uwsgi]\n")
	shown, _, _ = strings.Cut(shown, ";end of configuration")
	directives := newPreprocessor(vocabulary, nil).directives
	var kept strings.Builder

	for line := range strings.Lines(shown) {
		key, _, _ := strings.Cut(line, " = ")
		if _, isDirective := directives[key]; !isDirective && key != "show-config" && key != "no-server" {
			kept.WriteString(strings.TrimRight(line, " \n") + "\n")
		}
	}
	return kept.String(), true
}

func lastLine(out []byte) string {
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	return lines[len(lines)-1]
}

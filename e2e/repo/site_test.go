//go:build integration

package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// buildSite builds a site whose index has the given text. It returns the index as HTML, or the log of a failed build.
func buildSite(t *testing.T, index string) (string, error) {
	t.Helper()
	testenv.RequireProgram(t, "mkdocs")
	dir := t.TempDir()
	for name, text := range map[string]string{
		"mkdocs.yml":              docpage.Read(t, "mkdocs.yml"),
		"packaging/site/hooks.py": docpage.Read(t, "packaging/site/hooks.py"),
		"README.md":               "# Home",
		"LICENSE":                 "",
		"docs/README.md":          index,
	} {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		harness.WriteFile(t, file, text)
	}

	cmd := exec.Command("mkdocs", "build")
	cmd.Dir = dir
	if log, err := cmd.CombinedOutput(); err != nil {
		return string(log), err
	}
	html, err := os.ReadFile(filepath.Join(dir, "site/docs/index.html"))
	return string(html), err
}

func TestSiteRendersGitHubMarkdown(t *testing.T) {
	html, err := buildSite(t, "[a](../README.md#home) [b](../LICENSE)\n- outer\n  - inner\n\n| x |\n|---|\n| `on\\|off` |\n")
	if err != nil {
		t.Fatalf("%v\n%s", err, html)
	}
	for _, want := range []string{`"../index.html#home"`, `/blob/main/LICENSE"`, "<ul>\n<li>inner", "<code>on|off</code>"} {
		if !strings.Contains(html, want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestSiteFailsOnBrokenLinks(t *testing.T) {
	log, err := buildSite(t, "[a](no-page.md) [b](../no-file) [c](#no-heading) [d](../README.md#no-section)")
	if err == nil {
		t.Fatal("the build succeeded")
	}
	for _, want := range []string{"no-page", "no-file", "no-heading", "no-section"} {
		if !strings.Contains(log, want) {
			t.Errorf("the log does not name %s:\n%s", want, log)
		}
	}
}

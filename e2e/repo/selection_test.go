//go:build integration

package repo

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/docpage"
)

func TestSelectionThatMatchesNoTestFails(t *testing.T) {
	for names, wantFailure := range map[string]bool{
		"TestScripts/cron-errors":                   false,
		"TestScripts/cron-errors TestMoved":         true,
		"TestScripts/(cron-errors|a b)":             false,
		"TestScripts TestMoved":                     true,
		"TestScripts TestScripts/moved":             true,
		"TestScripts/cron-errors TestScripts/moved": true,
		"TestScripts/moved":                         true,
	} {
		cmd := exec.Command("bash", "e2e/selected.sh", names, "./internal/config")
		cmd.Dir = "../.."
		out, err := cmd.CombinedOutput()
		if (err != nil) != wantFailure || strings.Contains(string(out), "no test matches") != wantFailure {
			t.Errorf("%s: error = %v, want a failure: %t\n%s", names, err, wantFailure, out)
		}
	}

	if line := regexp.MustCompile(`(?m)^\t.* -run\b.*`).FindString(docpage.Read(t, "Makefile")); line != "" {
		t.Errorf("the Makefile must select tests through e2e/selected.sh: %s", line)
	}
}

func TestNightlyRunsEverySuite(t *testing.T) {
	suites := regexp.MustCompile(`(?m)^SUITES = (.*)`).FindStringSubmatch(docpage.Read(t, "Makefile"))
	if suites == nil {
		t.Fatal("the Makefile does not define SUITES")
	}

	targets := []string{"test-integration-others"}
	for suite := range strings.FieldsSeq(suites[1]) {
		targets = append(targets, "test-integration PKG=./e2e/"+suite)
	}
	for _, target := range targets {
		if !strings.Contains(docpage.Read(t, ".github/workflows/nightly.yml"), "- "+target+"\n") {
			t.Errorf("the Nightly workflow does not run make %s", target)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckDefaultsToServiceFile(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "cohort.ini")
	cmd := checkCommand(&cli{service: service{configFile: file, dataDir: dir}})
	var out strings.Builder
	cmd.SetOut(&out)
	if err := cmd.RunE(cmd, nil); exitCode(err) != 2 || !strings.Contains(err.Error(), file+" does not exist") {
		t.Errorf("check = %v, want a usage error that names the missing file", err)
	}

	if err := os.WriteFile(file, []byte("[cohort]\nnode = one\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{nil, {"--verbose"}, {"--json"}} {
		out.Reset()
		if err := cmd.RunE(cmd, args); err != nil || !strings.Contains(out.String(), "node one, data in "+dir) {
			t.Errorf("check %v = %v, with the output\n%s", args, err, &out)
		}
	}

	t.Setenv("COHORT_DATA", dir+"/volume")
	if err := cmd.RunE(cmd, nil); err != nil || !strings.Contains(out.String(), "data in "+dir+"/volume") {
		t.Errorf("check with COHORT_DATA = %v, with the output\n%s", err, &out)
	}
}

package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMissingProgramsReportsOnlyCertainFailures(t *testing.T) {
	dir := t.TempDir()
	for name, mode := range map[string]os.FileMode{"job": 0o700, "text": 0o600} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, mode); err != nil {
			t.Fatal(err)
		}
	}

	for line, want := range map[string]string{
		"attach-daemon = DIR/job -x":                   "",
		"attach-daemon = job":                          "",
		"attach-daemon = cd /srv && ./jbo":             "",
		"attach-daemon = PATH=/opt jbo":                "",
		"attach-daemon = $HOME/jbo":                    "",
		"attach-daemon2 = cmd=./job,chdir=DIR":         "",
		"attach-daemon = DIR/text":                     "text does not exist or is not executable",
		"legion-attach-daemon = web DIR/jbo --token=x": "node.ini:3: daemon jbo will not start: DIR/jbo does not exist",
		"attach-daemon = exec jbo >log":                "jbo is not on PATH",
		"app = name=shop,cmd=jbo %(sock)":              "daemon shop will not start: jbo is not on PATH",
		"cron = 0 0 -1 -1 -1 jbo":                      "cron job jbo will not start",
	} {
		file := filepath.Join(dir, "node.ini")
		if err := os.WriteFile(file, []byte("[cohort]\nlegion = web 1\n"+strings.ReplaceAll(line, "DIR", dir)+"\ndata = /run/n1\n"), 0o600); err != nil {
			t.Fatal(err)
		}

		c, err := Load(file, nil, os.LookupEnv)
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		got := strings.Join(c.MissingPrograms([]string{"PATH=/nowhere:" + dir}), "\n")
		if (got == "") != (want == "") || !strings.Contains(got, strings.ReplaceAll(want, "DIR", dir)) {
			t.Errorf("%s: notices = %q, want %q", line, got, want)
		}
	}
}

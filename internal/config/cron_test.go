package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The cron example loads without notices, both unchanged and with its cluster options uncommented.
func TestExampleCron(t *testing.T) {
	text, err := os.ReadFile("../../examples/cron.ini")
	if err != nil {
		t.Fatal(err)
	}

	more := filepath.Join(t.TempDir(), "more.ini")
	if err := os.WriteFile(more, []byte(strings.ReplaceAll(string(text), "\n;cluster", "\ncluster")), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, file := range []string{"../../examples/cron.ini", more} {
		c, err := Load(file, nil, os.LookupEnv)
		if err != nil || len(c.Notices) > 0 || len(c.Crons) != 4 || c.Crons[3].Name != "backup" || c.Crons[3].Zone.String() != "Europe/Berlin" {
			t.Errorf("Load(%s): %v, notices %q, %+v", file, err, c.Notices, c.Crons)
		}
	}
}

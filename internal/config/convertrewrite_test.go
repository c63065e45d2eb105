package config

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestConvertReportsRewritesOfUWSGISection(t *testing.T) {
	t.Chdir(t.TempDir())
	const text = `[uwsgi]
route = ^/a rewrite:/b
route-run = addvar:QUERY_STRING=a
route = ^/c seturi:/d
[cohort]
route = ^/e rewrite:/f
`
	if err := os.WriteFile("node.ini", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := Convert("node.ini", os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}

	var lines []int
	for _, r := range c.Remarks {
		if strings.Contains(r.Reason, "HTTP upstream now receives") {
			lines = append(lines, r.Line)
		}
	}
	if !slices.Equal(lines, []int{2, 3}) {
		t.Errorf("remarks = %+v, want them for lines 2 and 3", c.Remarks)
	}
}

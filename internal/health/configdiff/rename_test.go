package configdiff

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/host"
)

func TestRenamedItemsAreComparedByCurrentName(t *testing.T) {
	node := func(renamed map[string]string, items ...string) summary {
		return summary{Legions: map[string][]string{"web": items}, Renamed: renamed}
	}
	for name, tt := range map[string]struct {
		other summary
		want  string
	}{
		"earlier release": {node(nil, "cd"), ""},
		"job is missing":  {node(nil), "backup is configured on n1 but not on n2"},
		"job is inserted": {node(map[string]string{"cd": "report", "cd-2": "backup"}, "cd", "cd-2"), "report is configured on n2 but not on n1"},
	} {
		replies := []host.Reply[summary]{{Value: node(map[string]string{"cd": "backup"}, "cd")}, {Value: tt.other}}
		renameItems(replies)

		got := ""
		for _, p := range legionProblems(map[string]summary{"n1": replies[0].Value, "n2": replies[1].Value}) {
			_, got, _ = strings.Cut(p.Cause, ": ")
		}
		if got != tt.want {
			t.Errorf("%s: difference %q, want %q", name, got, tt.want)
		}
	}
}

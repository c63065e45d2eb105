package cachefsm

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestReplacedByTellsPredecessorFromNewcomer(t *testing.T) {
	for _, tt := range []struct{ name, voters, nonvoters, want string }{
		{"voter that was down", "a b self", "", "holder"},
		{"voter that saw its replacement join", "a b self", "holder", "holder"},
		{"client that was down", "a b c", "self", "holder"},
		{"newcomer whose addition was lost", "a b holder", "self", ""},
		{"newcomer with the start of the log", "a b c", "", ""},
	} {
		if got := replacedBy("self", strings.Fields(tt.voters), strings.Fields(tt.nonvoters), []string{"holder"}); got != tt.want {
			t.Errorf("%s: replacedBy = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestNameConflictFormatIsStable(t *testing.T) {
	const want = `{"version":1,"term":7,"holders":["a"]}`
	if got, err := json.Marshal(nameConflict{nameConflictVersion, 7, []string{"a"}}); err != nil || string(got) != want {
		t.Errorf("encoded as %s, %v; want %s", got, err, want)
	}
}

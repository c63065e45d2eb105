package config

import "testing"

// Names are shown to clients that may not see commands, and are stored in the event history.
func TestProgramNameNeverComesFromVariableValue(t *testing.T) {
	for command, want := range map[string]string{
		`TOKEN=abc exec /bin/worker -x`:   "worker",
		`TOKEN="abc" worker`:              "worker",
		`TOKEN="correct horse" worker`:    "daemon",
		`TOKEN='it"s" horse' worker`:      "daemon",
		`TOKEN=correct\ horse worker`:     "daemon",
		`TOKEN=$(echo horse | rev) serve`: "daemon",
	} {
		if got := programName(command, "daemon"); got != want {
			t.Errorf("programName(%q) = %q, want %q", command, got, want)
		}
	}
}

package config

import (
	"testing"

	"github.com/cohortd/cohort/daemons"
)

// Names are shown to clients that may not see commands, and are stored in the event history.
func TestProgramNameNeverComesFromVariableValue(t *testing.T) {
	for command, want := range map[string]string{
		`TOKEN=abc exec /bin/worker -x`:   "worker",
		`TOKEN="abc" worker`:              "worker",
		`TOKEN="correct horse" worker`:    "daemon",
		`TOKEN='it"s" horse' worker`:      "daemon",
		`TOKEN=correct\ horse worker`:     "daemon",
		`TOKEN=$(echo horse | rev) serve`: "daemon",
		`cat<<<user/horse`:                "daemon",
		`https://example.com/hooks/horse`: "daemon",
	} {
		if got := programName(command, "daemon"); got != want {
			t.Errorf("programName(%q) = %q, want %q", command, got, want)
		}
	}
}

func TestProgramNameSkipsPidfileWrapper(t *testing.T) {
	for command, want := range map[string]string{`/bin/worker -phorse`: "worker", `worker`: "worker", `export COHORT_SOCKET=/s; rm -f /s; worker -x`: "worker", `TOKEN='a horse' worker`: "sh"} {
		d := daemons.Daemon{Command: command}
		daemons.WrapWithPidfile(&d, "/run/a.pid")
		if got := ProgramName(d.Command); got != want {
			t.Errorf("ProgramName(%q) = %q, want %q", d.Command, got, want)
		}
	}
}

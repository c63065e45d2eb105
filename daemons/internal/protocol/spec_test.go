package protocol

import (
	"testing"

	"github.com/cohortd/cohort/daemons/deadline"
)

func TestStateNames(t *testing.T) {
	b, err := Running.MarshalText()
	if string(b) != "running" || err != nil || State(99).String() != "unknown" || deadline.Reason(99).String() != "unknown" {
		t.Errorf("Running is %q, %v; State(99) is %q", b, err, State(99))
	}
}

func TestSpecIsolationCombinesDaemonSettings(t *testing.T) {
	plain, off, on, smart := Daemon{}, Daemon{Isolate: IsolateOff}, Daemon{Isolate: IsolateOn}, Daemon{Pidfile: "/run/x"}
	for name, tt := range map[string]struct {
		daemons []Daemon
		want    Isolation
		bad     bool
	}{
		"defaults":                  {daemons: []Daemon{plain, plain}, want: IsolateAuto},
		"no daemons":                {want: IsolateAuto},
		"off":                       {daemons: []Daemon{off}, want: IsolateOff},
		"on":                        {daemons: []Daemon{on}, want: IsolateOn},
		"one of many has a pidfile": {daemons: []Daemon{plain, smart}, want: IsolateOff},
		"on, and one has a pidfile": {daemons: []Daemon{on, smart}, bad: true},
		"both":                      {daemons: []Daemon{on, off}, bad: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := Spec{Daemons: tt.daemons}
			if got, err := c.Isolation(); (err != nil) != tt.bad || !tt.bad && got != tt.want {
				t.Errorf("Isolation = %v, %v; want %v, error: %v", got, err, tt.want, tt.bad)
			}
		})
	}
}

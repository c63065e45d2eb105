package lord

import (
	"bytes"
	"encoding/hex"
	"strconv"
	"testing"

	"github.com/cohortd/cohort/cachefsm/op"
)

func TestMaintenanceCommands(t *testing.T) {
	stopped, paused, started := Maintenance{Stopped: true, Seq: 1}, Maintenance{Paused: true, Seq: 1}, Maintenance{Seq: 2}
	set := func(m Maintenance) []byte { return SetMaintenance("blue", m, "n1") }
	grant, renew := Grant("blue", "a", incarnation1, 0, Defaults()), Renew("a", incarnation1, Renewal{"blue", 1, 1})
	for name, tt := range map[string]struct {
		cmds  [][]byte
		code  op.Code // of the last command
		phase Phase
		want  Maintenance
	}{
		"grant after a stop":       {[][]byte{set(stopped), grant}, op.Refused, Vacant, stopped},
		"grant after a start":      {[][]byte{set(stopped), set(started), grant}, op.OK, Offered, started},
		"grant during a pause":     {[][]byte{set(paused), grant}, op.OK, Offered, paused},
		"stop withdraws an offer":  {[][]byte{grant, set(stopped), renew}, op.Refused, Vacant, stopped},
		"stop starts a handover":   {[][]byte{grant, renew, set(stopped), renew}, op.OK, Releasing, stopped},
		"stop of a revoked lease":  {[][]byte{grant, renew, NewEra(1), set(stopped)}, op.OK, Revoked, stopped},
		"pause keeps the lease":    {[][]byte{grant, renew, set(paused)}, op.OK, Held, paused},
		"delayed start":            {[][]byte{set(stopped), set(Maintenance{Seq: 1})}, op.Refused, Vacant, stopped},
		"delayed stop":             {[][]byte{set(stopped), set(started), set(stopped)}, op.Refused, Vacant, started},
		"clear does not start":     {[][]byte{set(stopped), ClearStanding("blue", "")}, op.OK, Vacant, stopped},
		"a new era does not start": {[][]byte{set(stopped), NewEra(1)}, op.OK, Vacant, stopped},
		"no name":                  {[][]byte{SetMaintenance("", stopped, "")}, op.Invalid, Vacant, Maintenance{}},
		"unknown flag":             {[][]byte{append(op.AppendBytes(newCommand(kindSetMaintenance), "blue"), 4, 1)}, op.Invalid, Vacant, Maintenance{}},
	} {
		fsm, restored := New(), New()
		codes := applyAll(fsm, tt.cmds...)
		if err := restore(restored, bytes.NewReader(snapshot(fsm))); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if s := restored.State("blue"); codes[len(codes)-1] != tt.code || s.Phase != tt.phase || s.Maintenance != tt.want {
			t.Errorf("%s: codes %v, %v and %+v, want %v, %v and %+v", name, codes, s.Phase, s.Maintenance, tt.code, tt.phase, tt.want)
		}
	}
}

func TestMaintenanceRespectsLegionLimit(t *testing.T) {
	fsm := New()
	for i := range maxLegions + 1 {
		if r := fsm.Apply(1, 0, SetMaintenance(strconv.Itoa(i), Maintenance{Seq: 1}, "")); (r.Code == op.Full) != (i == maxLegions) {
			t.Fatalf("legion %d: %v", i, r.Code)
		}
	}
}

func TestMaintenanceFormatMatchesGolden(t *testing.T) {
	for want, m := range map[string]Maintenance{"010e04626c75650107026e31": {Stopped: true, Seq: 7}, "010e04626c75650207026e31": {Paused: true, Seq: 7}} {
		if got := hex.EncodeToString(SetMaintenance("blue", m, "n1")); got != want {
			t.Errorf("command %s, want %s", got, want)
		}
	}
}

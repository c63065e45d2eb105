package lord

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/op"
)

// heldInEpochOne returns a state machine in which node a holds the lease of a legion.
func heldInEpochOne(legion string) *StateMachine {
	fsm := New()
	applyAll(fsm, Grant(legion, "a", incarnation1, 0, Defaults()), Renew("a", incarnation1, Renewal{legion, 1, 1}))
	return fsm
}

func TestStandingCommands(t *testing.T) {
	active, ended := HoldDown{Count: 2, Epoch: 1, Active: true}, HoldDown{Count: 2, Epoch: 1}
	start, prefer, release := StartHoldDown("blue", 1, 2, false), Prefer("blue", 1, "b"), Release("blue", 1, incarnation1, Planned)
	of := func(h HoldDown) Standing { return Standing{HoldDowns: map[string]HoldDown{"a": h}} }
	preferred := Standing{Preferred: "b", PreferredEpoch: 1}

	for name, tt := range map[string]struct {
		cmds [][]byte
		code op.Code // of the last command
		want Standing
	}{
		"start twice":            {[][]byte{start, start}, op.OK, of(active)},
		"start in another epoch": {[][]byte{StartHoldDown("blue", 2, 1, false)}, op.Refused, Standing{}},
		"start after the epoch":  {[][]byte{release, start}, op.Refused, Standing{}},
		"start with count 0":     {[][]byte{StartHoldDown("blue", 1, 0, false)}, op.Invalid, Standing{}},
		"start with huge count":  {[][]byte{StartHoldDown("blue", 1, 1<<63, false)}, op.Invalid, Standing{}},
		"end":                    {[][]byte{start, release, EndHoldDown("blue", "a", active)}, op.OK, of(ended)},
		"end an earlier one":     {[][]byte{start, EndHoldDown("blue", "a", HoldDown{Count: 1, Epoch: 1})}, op.Refused, of(active)},
		"end after a clear":      {[][]byte{start, ClearStanding("blue", ""), EndHoldDown("blue", "a", active)}, op.Refused, Standing{}},
		"prefer":                 {[][]byte{prefer}, op.OK, preferred},
		"prefer in other epoch":  {[][]byte{Prefer("blue", 2, "b")}, op.Refused, Standing{}},
		"prefer in a handover":   {[][]byte{Handover("blue", 1, ""), prefer}, op.Refused, Standing{}},
		"clear one node":         {[][]byte{start, prefer, ClearStanding("blue", "a")}, op.OK, preferred},
		"clear all":              {[][]byte{start, prefer, ClearStanding("blue", "")}, op.OK, Standing{}},
	} {
		fsm := heldInEpochOne("blue")
		codes := applyAll(fsm, tt.cmds...)
		if got := fsm.State("blue").Standing; codes[len(codes)-1] != tt.code || !cmp.Equal(got, tt.want) {
			t.Errorf("%s: codes %v and %+v, want %v and %+v", name, codes, got, tt.code, tt.want)
		}
	}
}

func TestFailedReleaseIsRecordedUntilClearAndNextGrant(t *testing.T) {
	fsm, restored := heldInEpochOne("blue"), New()
	applyAll(fsm, WithCause(Release("blue", 1, incarnation1, Failed), "lord hook 1 failed"), ClearStanding("blue", "a"))
	if err := restore(restored, bytes.NewReader(snapshot(fsm))); err != nil {
		t.Fatal(err)
	}
	if s := restored.State("blue"); s.LastFailure != "lord hook 1 failed" || s.Suspended["a"] != 1 {
		t.Errorf("after the release: failure %q, suspensions %v", s.LastFailure, s.Suspended)
	}
	applyAll(fsm, ClearStanding("blue", ""), Grant("blue", "b", incarnation1, fsm.State("blue").VacancyIndex, Defaults()))
	if s := fsm.State("blue"); s.LastFailure != "" || len(s.Suspended) != 0 {
		t.Errorf("after a clear and a grant: failure %q, suspensions %v", s.LastFailure, s.Suspended)
	}
}

func TestStandingAndSnapshotFormatsMatchGolden(t *testing.T) {
	fsm := heldInEpochOne("blue")
	for _, tt := range []struct {
		cmd  []byte
		want string
	}{
		{ClearStanding("blue", "a"), "010d04626c75650161"},
		{EndHoldDown("blue", "a", HoldDown{Count: 2, Epoch: 1}), "010b04626c756501610102"},
		{StartHoldDown("blue", 1, 2, true), "010a04626c7565010201"},
		{Prefer("blue", 1, "b"), "010c04626c7565010162"},
		{SetSchedule("blue", "backup", 1, 0, 9, minute(1)), "012604626c7565066261636b757001000980b09dc2df01"},
		{claimAfter(1, 2), "012404626c7565066261636b7570858080801080b09dc2df0180e0ba84bf0380e0ba84bf0380e0ba84bf03010001610772756e6e696e67000000"},
		{finishAt(2, RunFailed), "012504626c7565066261636b757080e0ba84bf0380e0ba84bf0380e0ba84bf0301000161066661696c6564000000"},
		{DisableJob("blue", "j", true, minute(1)), "012704626c7565016a0180b09dc2df01"},
		{Preempt("blue", 1, "b"), "012804626c7565010162"},
		{WithCause(Handover("blue", 1, "b"), "drain"), "010304626c756501016205647261696e"},
	} {
		if got := hex.EncodeToString(tt.cmd); got != tt.want {
			t.Errorf("command %s, want %s", got, tt.want)
		}
		fsm.Apply(3, 0, tt.cmd)
	}

	const want = "010100000104626c756503000101618580808010016280e497d01280cab5ee0180c2d72f80dea0cb058094ebdc0380cee4cd028084af5f80cab5ee0180c8afa02580cab5ee0100904e000201000000000162010101610201010100000000000204626c7565066261636b75700080b09dc2df01000080e0ba84bf0380e0ba84bf0380e0ba84bf0301000161066661696c656400000003090180e0ba84bf0380e0ba84bf0380e0ba84bf0301000161066661696c656400000004626c7565016a000080b09dc2df010100000000000000000000030000000000"
	if got := hex.EncodeToString(snapshot(fsm)); got != want {
		t.Errorf("snapshot %s, want %s", got, want)
	}
}

func TestStandingOfLongestNameSurvivesSnapshot(t *testing.T) {
	name := strings.Repeat("x", maxName)
	fsm, again := heldInEpochOne(name), New()
	applyAll(fsm, Prefer(name, 1, "b"))
	if err := restore(again, bytes.NewReader(snapshot(fsm))); err != nil || again.State(name).Preferred() != "b" {
		t.Errorf("restored %+v, error %v", again.State(name).Standing, err)
	}
}

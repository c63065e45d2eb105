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
	start, prefer, release := StartHoldDown("blue", 1, 2), Prefer("blue", 1, "b"), Release("blue", 1, incarnation1, Planned)
	of := func(h HoldDown) Standing { return Standing{HoldDowns: map[string]HoldDown{"a": h}} }
	preferred := Standing{Preferred: "b", PreferredEpoch: 1}
	for name, tt := range map[string]struct {
		cmds [][]byte
		code op.Code // of the last command
		want Standing
	}{
		"start twice":            {[][]byte{start, start}, op.OK, of(active)},
		"start in another epoch": {[][]byte{StartHoldDown("blue", 2, 1)}, op.Refused, Standing{}},
		"start after the epoch":  {[][]byte{release, start}, op.Refused, Standing{}},
		"start with count 0":     {[][]byte{StartHoldDown("blue", 1, 0)}, op.Invalid, Standing{}},
		"start with huge count":  {[][]byte{StartHoldDown("blue", 1, 1<<63)}, op.Invalid, Standing{}},
		"end":                    {[][]byte{start, release, EndHoldDown("blue", "a", active)}, op.OK, of(ended)},
		"end an earlier one":     {[][]byte{start, EndHoldDown("blue", "a", HoldDown{Count: 1, Epoch: 1})}, op.Refused, of(active)},
		"end after a clear":      {[][]byte{start, ClearStanding("blue", ""), EndHoldDown("blue", "a", active)}, op.Refused, Standing{}},
		"prefer":                 {[][]byte{prefer}, op.OK, preferred},
		"prefer in other epoch":  {[][]byte{Prefer("blue", 2, "b")}, op.Refused, Standing{}},
		"prefer in a handover":   {[][]byte{Handover("blue", 1, ""), prefer}, op.Refused, Standing{}},
		"clear one node":         {[][]byte{start, prefer, ClearStanding("blue", "a")}, op.OK, preferred},
		"clear all":              {[][]byte{start, prefer, ClearStanding("blue", "")}, op.OK, Standing{}},
		"grant of the record":    {[][]byte{Grant(standingKey("blue"), "a", 1, 0, Defaults())}, op.Invalid, Standing{}},
	} {
		fsm := heldInEpochOne("blue")
		codes := applyAll(fsm, tt.cmds...)
		if got := fsm.State("blue").Standing; codes[len(codes)-1] != tt.code || !cmp.Equal(got, tt.want) {
			t.Errorf("%s: codes %v and %+v, want %v and %+v", name, codes, got, tt.code, tt.want)
		}
	}
}

// A snapshot with a standing record has the format of earlier versions, which read the record as a vacant legion.
func TestStandingFormatMatchesGolden(t *testing.T) {
	fsm := heldInEpochOne("blue")
	before := snapshot(fsm)
	for _, tt := range []struct {
		cmd  []byte
		want string
	}{
		{ClearStanding("blue", "a"), "010d04626c75650161"},
		{EndHoldDown("blue", "a", HoldDown{Count: 2, Epoch: 1}), "010b04626c756501610102"},
		{StartHoldDown("blue", 1, 2), "010a04626c75650102"},
		{Prefer("blue", 1, "b"), "010c04626c7565010162"},
	} {
		if got := hex.EncodeToString(tt.cmd); got != tt.want {
			t.Errorf("command %s, want %s", got, tt.want)
		}
		fsm.Apply(3, 0, tt.cmd)
	}
	record := State{Legion: "\x01blue", Holder: "b", RenewIndex: 1, Dead: map[string]uint64{"a": 1}, Suspended: map[string]uint64{"a": 5}}
	const header = 5 // version, highest epoch, era, era index, number of records
	want := append(appendState([]byte{1, 1, 0, 0, 2}, record), before[header:]...)
	if got := snapshot(fsm); !bytes.Equal(got, want) {
		t.Errorf("snapshot %x, want %x", got, want)
	}
	if got := fsm.Legions(); !cmp.Equal(got, []string{"blue"}) {
		t.Errorf("Legions = %q", got)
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

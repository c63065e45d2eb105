package lord

import (
	"bytes"
	"encoding/hex"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/op"
)

func TestUnlordFailureLastsUntilRetryOrClear(t *testing.T) {
	failure, resolved := UnlordResult{Epoch: 1, Failure: "busy"}, UnlordResult{Epoch: 1}
	fail, succeed, clear := ReportUnlord("blue", "a", failure), ReportUnlord("blue", "a", resolved), ClearStanding("blue", "")
	block, release := ReserveUnlordTime("blue", 1, Unlimited), Release("blue", 1, incarnation1, Failed)
	for name, tt := range map[string]struct {
		cmds    [][]byte
		code    op.Code
		want    UnlordResult
		blocked bool
	}{
		"failure":                {[][]byte{fail}, op.OK, failure, false},
		"failure with block":     {[][]byte{block, fail}, op.OK, failure, true},
		"block ends with epoch":  {[][]byte{block, fail, release}, op.OK, failure, false},
		"failure after epoch":    {[][]byte{release, fail}, op.OK, failure, false},
		"future epoch":           {[][]byte{ReportUnlord("blue", "a", UnlordResult{Epoch: 2, Failure: "busy"})}, op.Refused, UnlordResult{}, false},
		"no node":                {[][]byte{ReportUnlord("blue", "", failure)}, op.Invalid, UnlordResult{}, false},
		"retry succeeds":         {[][]byte{block, fail, succeed}, op.OK, resolved, false},
		"release ticket":         {[][]byte{fail, Release("blue", 1, incarnation1, Dead)}, op.OK, resolved, false},
		"report overtaken":       {[][]byte{succeed, fail}, op.Refused, resolved, false},
		"clear":                  {[][]byte{block, fail, clear}, op.OK, resolved, false},
		"duplicate after clear":  {[][]byte{fail, clear, fail}, op.Refused, resolved, false},
		"hold-down is forgotten": {[][]byte{fail, ClearStanding("blue", "a")}, op.OK, failure, false},
	} {
		fsm, restored := heldInEpochOne("blue"), New()
		codes := applyAll(fsm, tt.cmds...)
		s := fsm.State("blue")
		if codes[len(codes)-1] != tt.code || s.Standing.Unlord["a"] != tt.want || s.Blocked() != tt.blocked {
			t.Errorf("%s: codes %v, %+v, blocked %v; want %v, %+v, %v", name, codes, s.Standing.Unlord, s.Blocked(), tt.code, tt.want, tt.blocked)
		}
		if err := restore(restored, bytes.NewReader(snapshot(fsm))); err != nil || !cmp.Equal(restored.State("blue"), s) {
			t.Errorf("%s: restored %+v, error %v; want %+v", name, restored.State("blue"), err, s)
		}
	}
}

func TestUnlordTimeOnlyGrowsAndBelongsToOneEpoch(t *testing.T) {
	fsm := heldInEpochOne("blue")
	codes := applyAll(fsm, ReserveUnlordTime("blue", 1, time.Minute), ReserveUnlordTime("blue", 1, time.Second), ReserveUnlordTime("blue", 2, time.Hour))
	if got := fsm.State("blue").UnlordTime; got != time.Minute || codes[2] != op.Refused {
		t.Errorf("unlord time %v with codes %v, want 1m and the last command refused", got, codes)
	}
	fsm.Apply(10, 0, Release("blue", 1, incarnation1, Planned))
	fsm.Apply(11, 0, Grant("blue", "b", incarnation2, 10, Defaults()))
	if s := fsm.State("blue"); s.Holder != "b" || s.UnlordTime != 0 {
		t.Errorf("the next grant is %+v, want holder b without unlord time", s)
	}
}

func TestExpiryWaitIncludesCleanupTime(t *testing.T) {
	n := Defaults()
	n.Cleanup = 10 * time.Second
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, n))
	if got, want := fsm.State("blue").Timing.ExpiryWait().Round(time.Millisecond), 15303*time.Millisecond; got != want {
		t.Errorf("the granter waits %v, want %v", got, want)
	}
}

func TestUnlordCommandFormatsMatchGolden(t *testing.T) {
	for want, cmd := range map[string][]byte{
		"012004626c75650105":         ReserveUnlordTime("blue", 1, 5),
		"012104626c7565016101026e6f": ReportUnlord("blue", "a", UnlordResult{Epoch: 1, Failure: "no"}),
	} {
		if got := hex.EncodeToString(cmd); got != want {
			t.Errorf("command %s, want %s", got, want)
		}
	}
}

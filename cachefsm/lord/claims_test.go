package lord

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

// newHeldFSM returns a state machine in which incarnation1 of node a holds the lease of blue in epoch 1.
func newHeldFSM() *StateMachine {
	t := New()
	applyAll(t, Grant("blue", "a", incarnation1, 0, Defaults()), Renew("a", incarnation1, Renewal{"blue", 1, 1}))
	return t
}

func minute(n int64) time.Time { return time.Unix(60*n, 0) }

func TestClaimRunSucceedsOncePerTime(t *testing.T) {
	claim := func(n int64) []byte { return ClaimRun("blue", 1, incarnation1, "backup", minute(n)) }
	ok, no, again := op.OK, op.Refused, op.Exists
	for name, tt := range map[string]struct {
		cmds  [][]byte
		codes []op.Code
		last  int64 // minute
	}{
		"once for each time":           {[][]byte{claim(5), claim(5), claim(6), claim(5)}, []op.Code{ok, again, ok, again}, 6},
		"jobs are independent":         {[][]byte{claim(5), ClaimRun("blue", 1, incarnation1, "other", minute(5))}, []op.Code{ok, ok}, 5},
		"times may come in any order":  {[][]byte{claim(9), claim(5), claim(9)}, []op.Code{ok, ok, again}, 9},
		"other incarnation is refused": {[][]byte{ClaimRun("blue", 1, incarnation2, "backup", minute(5))}, []op.Code{no}, 0},
		"other epoch is refused":       {[][]byte{ClaimRun("blue", 2, incarnation1, "backup", minute(5))}, []op.Code{no}, 0},
		"other legion is refused":      {[][]byte{ClaimRun("red", 1, incarnation1, "backup", minute(5))}, []op.Code{no}, 0},
		"refused during handover":      {[][]byte{Handover("blue", 1, "b"), claim(5)}, []op.Code{ok, no}, 0},
		"refused after release":        {[][]byte{Release("blue", 1, incarnation1, Planned), claim(5)}, []op.Code{ok, no}, 0},
		"claim after unclaim":          {[][]byte{claim(5), UnclaimRun("blue", 1, "backup", minute(5)), claim(5)}, []op.Code{ok, ok, ok}, 5},
		"unclaim by another epoch":     {[][]byte{claim(5), UnclaimRun("blue", 2, "backup", minute(5)), claim(5)}, []op.Code{ok, no, again}, 5},
		"unclaim without a claim":      {[][]byte{UnclaimRun("blue", 1, "backup", minute(5))}, []op.Code{no}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			fsm := newHeldFSM()
			var codes []op.Code
			for i, cmd := range tt.cmds {
				codes = append(codes, fsm.Apply(uint64(i+3), 0, cmd).Code)
			}
			if d := cmp.Diff(tt.codes, codes); d != "" {
				t.Errorf("codes (-want +got):\n%s", d)
			}
			want := time.Time{}
			if tt.last > 0 {
				want = minute(tt.last)
			}
			if got := fsm.LastClaim("blue", "backup", minute(100)); !got.Equal(want) {
				t.Errorf("LastClaim = %v, want %v", got, want)
			}
		})
	}
}

// A claim by a lord whose clock is years ahead does not block the job once the clock is correct again.
func TestLastClaimIgnoresFutureTimes(t *testing.T) {
	fsm := newHeldFSM()
	fsm.Apply(3, 0, ClaimRun("blue", 1, incarnation1, "backup", minute(1e6)))
	if got := fsm.LastClaim("blue", "backup", minute(5)); !got.IsZero() {
		t.Errorf("before minute 5 the last claim is %v, want none", got)
	}
	if r := fsm.Apply(4, 0, ClaimRun("blue", 1, incarnation1, "backup", minute(5))); r.Code != op.OK {
		t.Errorf("a job for minute 5 after one for minute 1,000,000: %v", r.Code)
	}
	if got := fsm.LastClaim("blue", "backup", minute(5)); !got.Equal(minute(5)) {
		t.Errorf("LastClaim = %v, want %v", got, minute(5))
	}
}

// No scheduled time is claimed twice without an unclaim in between, for any number and order of claims.
func TestNoTimeIsClaimedTwice(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		fsm, allowed := newHeldFSM(), map[int64]bool{}
		for i := range uint64(rapid.IntRange(1, 5*maxClaims).Draw(r, "length")) {
			at := rapid.Int64Range(0, 3*maxClaims).Draw(r, "at")
			if rapid.IntRange(0, 3).Draw(r, "unclaim") == 0 && fsm.Apply(i+3, 0, UnclaimRun("blue", 1, "backup", minute(at))).Code == op.OK {
				allowed[at] = false
				continue
			}
			if fsm.Apply(i+3, 0, ClaimRun("blue", 1, incarnation1, "backup", minute(at))).Code != op.OK {
				continue
			}
			if allowed[at] {
				r.Fatalf("minute %d was claimed twice", at)
			}
			allowed[at] = true
		}
	})
}

// A job has had more claims than are retained, and the latest is withdrawn. A next lord whose clock is behind must not
// be able to claim an evicted time.
func TestUnclaimDoesNotReopenEvictedTimes(t *testing.T) {
	fsm, index, last := newHeldFSM(), uint64(3), int64(maxClaims+9)
	starts := func(n int64) bool {
		index++
		return fsm.Apply(index, 0, ClaimRun("blue", 1, incarnation1, "backup", minute(n))).Code == op.OK
	}
	for n := range last + 1 {
		if !starts(n) {
			t.Fatalf("minute %d could not be claimed", n)
		}
	}
	fsm.Apply(index+1, 0, UnclaimRun("blue", 1, "backup", minute(last)))
	b := snapshot(fsm)
	fsm = New()
	if err := restore(fsm, bytes.NewReader(b)); err != nil {
		t.Fatal(err)
	}
	for n := range last {
		if got := fsm.LastClaim("blue", "backup", minute(n)); !got.Equal(minute(n)) {
			t.Errorf("LastClaim until minute %d = %v", n, got)
		}
		if starts(n) {
			t.Errorf("minute %d was claimed twice", n)
		}
	}
	if !starts(last) {
		t.Error("an unclaimed run cannot be claimed again")
	}
}

func TestJobsAreBounded(t *testing.T) {
	fsm := newHeldFSM()
	for i := range uint64(maxJobs + 10) {
		if r := fsm.Apply(i+3, 0, ClaimRun("blue", 1, incarnation1, fmt.Sprint("job", i), minute(5))); r.Code != op.OK {
			t.Fatalf("job %d: %v", i, r.Code)
		}
	}
	if n := len(fsm.jobs); n != maxJobs {
		t.Errorf("%d jobs, want %d", n, maxJobs)
	}
	if fsm.LastClaim("blue", "job0", minute(9)) != (time.Time{}) || fsm.LastClaim("blue", "job1033", minute(9)) == (time.Time{}) {
		t.Error("the evicted job is not the oldest")
	}
	if r := fsm.Apply(5000, 0, Grant("red", "a", incarnation1, 0, Defaults())); r.Code != op.OK {
		t.Errorf("grant with the job limit reached: %v", r.Code)
	}
}

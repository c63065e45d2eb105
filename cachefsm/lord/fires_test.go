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

// newHeldFSM is a table in which boot1 of node a holds blue in epoch 1.
func newHeldFSM() *Table {
	t := New()
	applyAll(t, Grant("blue", "a", incarnation1, 0, Defaults()), Renew("a", incarnation1, Renewal{"blue", 1, 1}))
	return t
}

func minute(n int64) time.Time { return time.Unix(60*n, 0) }

func TestClaimRunSucceedsOncePerTime(t *testing.T) {
	claim := func(n int64) []byte { return Fire("blue", 1, incarnation1, "backup", minute(n)) }
	ok, no, again := op.OK, op.Refused, op.Exists
	for name, tt := range map[string]struct {
		cmds  [][]byte
		codes []op.Code
		last  int64 // minute
	}{
		"once for each time":           {[][]byte{claim(5), claim(5), claim(6), claim(5)}, []op.Code{ok, again, ok, again}, 6},
		"each job by itself":           {[][]byte{claim(5), Fire("blue", 1, incarnation1, "other", minute(5))}, []op.Code{ok, ok}, 5},
		"times may come in any order":  {[][]byte{claim(9), claim(5), claim(9)}, []op.Code{ok, ok, again}, 9},
		"nobody but this boot":         {[][]byte{Fire("blue", 1, incarnation2, "backup", minute(5))}, []op.Code{no}, 0},
		"nobody of another epoch":      {[][]byte{Fire("blue", 2, incarnation1, "backup", minute(5))}, []op.Code{no}, 0},
		"no other legion":              {[][]byte{Fire("red", 1, incarnation1, "backup", minute(5))}, []op.Code{no}, 0},
		"not who makes place":          {[][]byte{Handover("blue", 1, "b"), claim(5)}, []op.Code{ok, no}, 0},
		"not who released":             {[][]byte{Release("blue", 1, incarnation1, Planned), claim(5)}, []op.Code{ok, no}, 0},
		"what is taken back":           {[][]byte{claim(5), TakeBack("blue", 1, "backup", minute(5)), claim(5)}, []op.Code{ok, ok, ok}, 5},
		"what another epoch took back": {[][]byte{claim(5), TakeBack("blue", 2, "backup", minute(5)), claim(5)}, []op.Code{ok, no, again}, 5},
		"nothing to take back":         {[][]byte{TakeBack("blue", 1, "backup", minute(5))}, []op.Code{no}, 0},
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
			if got := fsm.LastFire("blue", "backup", minute(100)); !got.Equal(want) {
				t.Errorf("LastFire = %v, want %v", got, want)
			}
		})
	}
}

// A lord whose clock is years ahead does not keep jobs from running when the clocks are right again.
func TestLastClaimIgnoresFutureTimes(t *testing.T) {
	fsm := newHeldFSM()
	fsm.Apply(3, 0, Fire("blue", 1, incarnation1, "backup", minute(1e6)))
	if got := fsm.LastFire("blue", "backup", minute(5)); !got.IsZero() {
		t.Errorf("before minute 5 the last one is %v, want none", got)
	}
	if r := fsm.Apply(4, 0, Fire("blue", 1, incarnation1, "backup", minute(5))); r.Code != op.OK {
		t.Errorf("a job for minute 5 after one for minute 1,000,000: %v", r.Code)
	}
	if got := fsm.LastFire("blue", "backup", minute(5)); !got.Equal(minute(5)) {
		t.Errorf("LastFire = %v, want %v", got, minute(5))
	}
}

// However many times and in whatever order: none is allowed twice.
func TestNoTimeIsClaimedTwice(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		fsm, allowed := newHeldFSM(), map[int64]bool{}
		for i := range uint64(rapid.IntRange(1, 5*maxClaims).Draw(r, "length")) {
			at := rapid.Int64Range(0, 3*maxClaims).Draw(r, "at")
			if fsm.Apply(i+3, 0, Fire("blue", 1, incarnation1, "backup", minute(at))).Code != op.OK {
				continue
			}
			if allowed[at] {
				r.Fatalf("minute %d was allowed twice", at)
			}
			allowed[at] = true
		}
	})
}

// A job was begun for more times than are remembered, and the last one was taken back. The next lord's clock is behind.
func TestUnclaimDoesNotReopenEvictedTimes(t *testing.T) {
	fsm, index, last := newHeldFSM(), uint64(3), int64(maxClaims+9)
	starts := func(n int64) bool {
		index++
		return fsm.LastFire("blue", "backup", minute(n)).Before(minute(n)) &&
			fsm.Apply(index, 0, Fire("blue", 1, incarnation1, "backup", minute(n))).Code == op.OK
	}
	for n := range last + 1 {
		if !starts(n) {
			t.Fatalf("minute %d was not allowed", n)
		}
	}
	fsm.Apply(index+1, 0, TakeBack("blue", 1, "backup", minute(last)))
	for n := range last {
		if starts(n) {
			t.Errorf("minute %d was allowed twice", n)
		}
	}
	if !starts(last) {
		t.Error("what was taken back is not allowed again")
	}
}

func TestJobsAreBounded(t *testing.T) {
	fsm := newHeldFSM()
	for i := range uint64(maxLegions + 10) {
		if r := fsm.Apply(i+3, 0, Fire("blue", 1, incarnation1, fmt.Sprint("job", i), minute(5))); r.Code != op.OK {
			t.Fatalf("job %d: %v", i, r.Code)
		}
	}
	if n := len(fsm.jobs) + len(fsm.legions); n != maxLegions {
		t.Errorf("%d names, want %d", n, maxLegions)
	}
	if fsm.LastFire("blue", "job0", minute(9)) != (time.Time{}) || fsm.LastFire("blue", "job1033", minute(9)) == (time.Time{}) {
		t.Error("not the oldest job was forgotten")
	}
	// A legion is worth more than the memory of a job.
	if r := fsm.Apply(5000, 0, Grant("red", "a", incarnation1, 0, Defaults())); r.Code != op.OK {
		t.Errorf("a legion beside very many jobs: %v", r.Code)
	}
}

// A version without jobs restores such a snapshot, and nothing of them is lost on its way through it.
func TestSnapshotSurvivesVersionWithoutJobs(t *testing.T) {
	fsm := newHeldFSM()
	for i := range uint64(2 * maxClaims) {
		fsm.Apply(i+3, 0, Fire("blue", 1, incarnation1, "backup", minute(int64(i))))
	}
	b := snapshot(fsm)
	old := restoreWithoutJobs(t, b)
	if got := old.State("blue"); got.Holder != "a" || got.Epoch != 1 {
		t.Errorf("blue is %+v there", got)
	}
	again := New()
	if err := restore(again, bytes.NewReader(snapshot(old))); err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(fsm.jobs, again.jobs, cmp.AllowUnexported(jobClaims{}, runClaim{})); d != "" {
		t.Errorf("jobs after a version that knows of none (-before +after):\n%s", d)
	}
}

// restoreWithoutJobs reads a snapshot as the versions did that had no jobs: every name is a legion's.
func restoreWithoutJobs(t *testing.T, b []byte) *Table {
	t.Helper()
	r := newDecoder(b)
	if r.Byte() != version {
		t.Fatal("another version")
	}
	fsm := New()
	fsm.maxEpoch, fsm.era, fsm.eraIndex = r.Uvarint(), r.Uvarint(), r.Uvarint()
	n := r.count(maxLegions)
	for range n {
		s := r.state()
		fsm.legions[s.Legion] = s
	}
	if !r.done() || len(fsm.legions) != n {
		t.Fatal("a version without jobs cannot restore this snapshot")
	}
	return fsm
}

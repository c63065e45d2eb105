package lord

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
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

// record returns a record of the minutes from to until, made at the last of them in epoch 1.
func record(o Outcome, from, until int64) Run {
	return Run{Scheduled: minute(from), Until: minute(until), Started: minute(until), Epoch: 1, Node: "a", Outcome: o}
}

func claimAfter(last, n int64) []byte {
	return AddRun("blue", "backup", incarnation1, minute(last), record(RunRunning, n, n))
}

func finishAt(n int64, o Outcome) []byte { return FinishRun("blue", "backup", record(o, n, n)) }

// runAt claims minute n of the job with the right predecessor, and reports whether it may start.
func runAt(fsm *StateMachine, n int64) bool {
	j := fsm.Job("blue", "backup")
	return fsm.Apply(j.Index+3, 0, AddRun("blue", "backup", incarnation1, j.Last(minute(n)), record(RunRunning, n, n))).Code == op.OK
}

func TestClaimRunSucceedsOncePerTime(t *testing.T) {
	claim, withdraw := claimAfter, finishAt(5, RunMissed)
	missed := func(o Outcome, last, from, until int64) []byte {
		return AddRun("blue", "backup", incarnation1, minute(last), record(o, from, until))
	}
	otherEpoch, otherAttempt := record(RunRunning, 5, 5), record(RunMissed, 5, 5)
	otherEpoch.Epoch, otherAttempt.Started = 2, minute(6)
	disable, stop := DisableJob("blue", "backup", true, minute(1)), SetMaintenance("blue", Maintenance{Stopped: true, Seq: 1}, "a")
	ok, no, again := op.OK, op.Refused, op.Exists
	type (
		cmds  = [][]byte
		codes = []op.Code
	)

	for name, tt := range map[string]struct {
		cmds  cmds
		codes codes
		want  string // the records, and the failure
	}{
		"once for each time":           {cmds{claim(0, 5), claim(5, 5), claim(5, 6), claim(5, 5)}, codes{ok, again, ok, again}, "running 5-5, running 6-6, "},
		"times may come in any order":  {cmds{claim(0, 9), claim(0, 5), claim(9, 9)}, codes{ok, ok, again}, "running 9-9, running 5-5, "},
		"other incarnation is refused": {cmds{AddRun("blue", "backup", incarnation2, minute(0), record(RunRunning, 5, 5))}, codes{no}, ""},
		"other epoch is refused":       {cmds{AddRun("blue", "backup", incarnation1, minute(0), otherEpoch)}, codes{no}, ""},
		"other legion is refused":      {cmds{AddRun("red", "backup", incarnation1, minute(0), record(RunRunning, 5, 5))}, codes{no}, ""},
		"refused during handover":      {cmds{Handover("blue", 1, "b"), claim(0, 5)}, codes{ok, no}, ""},
		"refused after release":        {cmds{Release("blue", 1, incarnation1, Planned), claim(0, 5)}, codes{ok, no}, ""},
		"claim after withdrawal":       {cmds{claim(0, 5), withdraw, claim(0, 5)}, codes{ok, ok, ok}, "running 5-5, "},
		"withdrawal of another claim":  {cmds{claim(0, 5), FinishRun("blue", "backup", otherAttempt)}, codes{ok, no}, "running 5-5, "},
		"withdrawal without a claim":   {cmds{withdraw}, codes{no}, ""},
		"withdrawal leaves no gap":     {cmds{claim(0, 5), claim(5, 6), withdraw}, codes{ok, ok, ok}, "missed 5-5, running 6-6, missed"},
		"stale claim leaves no gap":    {cmds{claim(0, 5), withdraw, claim(5, 6)}, codes{ok, ok, no}, ""},
		"an outcome is final":          {cmds{claim(0, 5), finishAt(5, RunUnknown), finishAt(5, RunSucceeded), withdraw}, codes{ok, ok, no, no}, "unknown 5-5, unknown"},
		"success ends a failure":       {cmds{missed(RunMissed, 0, 4, 4), claim(4, 5), finishAt(5, RunSucceeded)}, codes{ok, ok, ok}, "missed 4-4, succeeded 5-5, "},
		"missed times share a record":  {cmds{missed(RunMissed, 0, 1, 3), missed(RunMissed, 3, 4, 6), claim(6, 5)}, codes{ok, ok, again}, "missed 1-6, missed"},
		"disabled":                     {cmds{missed(RunMissed, 0, 4, 4), disable, claim(4, 5)}, codes{ok, ok, no}, "missed 4-4, "},
		"stopped":                      {cmds{stop, missed(RunMissed, 0, 4, 4), missed(RunSkipped, 0, 4, 4)}, codes{ok, no, ok}, "skipped 4-4, "},
		"preemption waits":             {cmds{claim(0, 5), Preempt("blue", 1, "b"), finishAt(5, RunFailed), Preempt("blue", 1, "b")}, codes{ok, no, ok, ok}, "failed 5-5, failed"},
		"malformed":                    {cmds{missed(RunSucceeded, 0, 5, 5), missed(RunRunning, 0, 4, 5), missed(RunMissed, 0, 5, 4), finishAt(5, "x")}, codes{op.Invalid, op.Invalid, op.Invalid, op.Invalid}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			fsm := newHeldFSM()
			var codes codes
			for i, cmd := range tt.cmds {
				codes = append(codes, fsm.Apply(uint64(i+3), 0, cmd).Code)
			}

			if d := cmp.Diff(tt.codes, codes); d != "" {
				t.Errorf("codes (-want +got):\n%s", d)
			}
			restored := New()
			if err := restore(restored, bytes.NewReader(snapshot(fsm))); err != nil {
				t.Fatal(err)
			}

			j, got := restored.Job("blue", "backup"), ""
			if d := cmp.Diff(fsm.Job("blue", "backup"), j, cmp.AllowUnexported(j), cmpopts.EquateEmpty()); d != "" {
				t.Errorf("restored job (-want +got):\n%s", d)
			}

			for _, r := range j.Runs {
				got += fmt.Sprintf("%s %d-%d, ", r.Outcome, r.Scheduled.Unix()/60, r.Until.Unix()/60)
			}
			if got += string(j.Failure.Outcome); got != tt.want {
				t.Errorf("records %q, want %q", got, tt.want)
			}
		})
	}
}

// A lord whose replica lags takes the job for a new one. If it could set the schedule again, the times that were due
// since the first command would get no record.
func TestSetScheduleNeedsCurrentJobAndEpoch(t *testing.T) {
	const scheduleIndex, claimIndex = 3, 4
	for name, tt := range map[string]struct {
		epoch, index uint64
		want         op.Code
		wantSince    time.Time
	}{
		"replica is current":      {1, claimIndex, op.OK, minute(9)},
		"replica lacks the job":   {1, 0, op.Refused, minute(1)},
		"replica lacks the claim": {1, scheduleIndex, op.Refused, minute(1)},
		"other epoch":             {2, claimIndex, op.Refused, minute(1)},
	} {
		t.Run(name, func(t *testing.T) {
			fsm := newHeldFSM()
			fsm.Apply(scheduleIndex, 0, SetSchedule("blue", "backup", 1, 0, 1, minute(1)))
			fsm.Apply(claimIndex, 0, claimAfter(1, 2))

			result := fsm.Apply(claimIndex+1, 0, SetSchedule("blue", "backup", tt.epoch, tt.index, 1, minute(9)))
			if result.Code != tt.want {
				t.Errorf("code = %v, want %v", result.Code, tt.want)
			}

			job := fsm.Job("blue", "backup")
			if !job.Since().Equal(tt.wantSince) {
				t.Errorf("the schedule applies since %v, want %v", job.Since(), tt.wantSince)
			}
		})
	}
}

// The records of a lord whose clock is years ahead do not block the job once the clock is correct again.
func TestFutureRecordsDoNotBlockJob(t *testing.T) {
	fsm := newHeldFSM()
	fsm.Apply(3, 0, AddRun("blue", "backup", incarnation1, minute(0), record(RunMissed, 1, 1e6-1)))
	if !runAt(fsm, 1e6) || fsm.Apply(5, 0, finishAt(1e6, RunSucceeded)).Code != op.OK {
		t.Fatal("the lord with the wrong clock could not run the job")
	}
	for n := range int64(2 * MaxRuns) {
		if !runAt(fsm, 5+n) {
			t.Fatalf("minute %d could not be claimed", 5+n)
		}
		fsm.Apply(6, 0, finishAt(5+n, RunSucceeded))
	}
}

// No scheduled time is claimed twice without a withdrawal in between, for any number and order of claims.
func TestNoTimeIsClaimedTwice(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		fsm, allowed := newHeldFSM(), map[int64]bool{}
		for i := range uint64(rapid.IntRange(1, 5*MaxRuns).Draw(r, "length")) {
			at := rapid.Int64Range(1, 3*MaxRuns).Draw(r, "at")
			if runAt(fsm, at) {
				if allowed[at] {
					r.Fatalf("minute %d was claimed twice", at)
				}
				allowed[at] = true
			}

			o := rapid.SampledFrom([]Outcome{RunSucceeded, RunUnknown, RunMissed, RunRunning}).Draw(r, "outcome")
			if fsm.Apply(i+3, 0, finishAt(at, o)).Code == op.OK && o == RunMissed {
				allowed[at] = false
			}
		}
	})
}

// A job has had more runs than are retained, and the latest is withdrawn. A next lord whose clock is behind must not be
// able to claim an evicted time. The first run is still in progress, and keeps its record.
func TestUnclaimDoesNotReopenEvictedTimes(t *testing.T) {
	fsm, last := newHeldFSM(), int64(MaxRuns+9)
	for n := int64(1); n <= last; n++ {
		if !runAt(fsm, n) {
			t.Fatalf("minute %d could not be claimed", n)
		}
		if n > 1 && n < last {
			fsm.Apply(3, 0, finishAt(n, RunSucceeded))
		}
	}

	fsm.Apply(3, 0, finishAt(last, RunMissed))
	b := snapshot(fsm)
	fsm = New()
	if err := restore(fsm, bytes.NewReader(b)); err != nil {
		t.Fatal(err)
	}

	for n := int64(1); n < last; n++ {
		if runAt(fsm, n) {
			t.Errorf("minute %d was claimed twice", n)
		}
	}

	if !runAt(fsm, last) {
		t.Error("a withdrawn run cannot be claimed again")
	}
	if code := fsm.Apply(3, 0, finishAt(1, RunSucceeded)).Code; code != op.OK {
		t.Errorf("outcome of the first run: %v", code)
	}
}

func TestJobsAreBounded(t *testing.T) {
	fsm := newHeldFSM()
	fsm.Apply(3, 0, DisableJob("", "off", true, minute(1)))
	for i := range uint64(maxJobs + 10) {
		if r := fsm.Apply(i+4, 0, SetSchedule("blue", fmt.Sprint("job", i), 1, 0, 1, minute(5))); r.Code != op.OK {
			t.Fatalf("job %d: %v", i, r.Code)
		}
	}

	if n := len(fsm.jobs); n != maxJobs {
		t.Errorf("%d jobs, want %d", n, maxJobs)
	}
	if fsm.Job("blue", "job0").Index != 0 || fsm.Job("blue", "job1033").Index == 0 || !fsm.Job("", "off").Disabled {
		t.Error("the evicted job is not the oldest enabled one")
	}
	if r := fsm.Apply(5000, 0, Grant("red", "a", incarnation1, 0, Defaults())); r.Code != op.OK {
		t.Errorf("grant with the job limit reached: %v", r.Code)
	}
}

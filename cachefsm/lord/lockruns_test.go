package lord

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

var runStart = time.Unix(1000, 0)

// run lets one client hold the named lock, and end as exit describes.
func (l *lockLog) run(name string, required bool, exit ExitReport) {
	l.t.Helper()
	l.want(op.OK, SetWaiters("a", []WaiterChange{{Lock: name, Client: 1, Mode: WaiterReady}}))
	epoch := l.want(op.OK, GrantLock(name, l.Lock(name).Waiters[0], Defaults())).Num
	one := Renewal{Legion: name, Epoch: uint64(epoch), Seq: 1}
	l.want(op.OK, RenewLock("a", 1, one, LockProcess{Required: required}, runStart))
	if exit.Reason == ExitLost {
		l.want(op.OK, ForLock(Expire(name, one.Epoch, l.index)))
		return
	}
	l.want(op.OK, FinishLock("a", 1, one, exit, runStart.Add(time.Hour)))
	l.want(op.Refused, RenewLock("a", 1, one, LockProcess{}, runStart))
	l.want(op.OK, FinishLock("a", 1, one, exit, time.Time{}))
}

func TestLockExitCountsConsecutiveFailures(t *testing.T) {
	l := newLockLog(t)
	for i, step := range []struct {
		reason ExitReason
		code   uint8
		after  time.Duration
		want   uint64
	}{
		{ExitFinished, 1, 0, 1},
		{ExitTerminated, 143, 0, 0},
		{ExitDrained, 76, 0, 0},
		{ExitStopped, 76, 0, 0},
		{ExitFinished, 1, 0, 1},
		{ExitFinished, 1, StableRun, 0},
		{ExitFinished, 124, StableRun - time.Second, 1},
		{ExitLost, 0, 0, 2},
		{ExitFinished, 77, 0, 3},
		{ExitDrained, 76, 0, 3},
		{ExitFinished, 0, 0, 4},
		{ExitFinished, 0, StableRun, 0},
	} {
		l.run("job", true, ExitReport{Reason: step.reason, Code: step.code, At: runStart.Add(step.after)})
		if got := l.LastExit("job"); got.Failures != step.want || got.Reason != step.reason {
			t.Fatalf("step %d: %+v, want %d failures", i, got, step.want)
		}
	}
}

func TestLockExitsAreBoundedAndKeepRequiredLocks(t *testing.T) {
	l := newLockLog(t)
	for i := range maxLockExits + 1 {
		l.run(fmt.Sprint(i), i == 0, ExitReport{Reason: ExitFinished, Code: 1, At: runStart})
	}
	if len(l.lockExits) != maxLockExits || l.LastExit("0").Epoch == 0 || l.LastExit("1").Epoch != 0 {
		t.Errorf("%d records; required %+v; oldest other %+v", len(l.lockExits), l.LastExit("0"), l.LastExit("1"))
	}

	restored := New()
	install, err := restored.Restore(bytes.NewReader(l.snapshot()))
	if err != nil {
		t.Fatal(err)
	}

	install()
	if !reflect.DeepEqual(restored.lockExits, l.lockExits) {
		t.Error("a snapshot changes the records")
	}
}

func TestLockRunEncodings(t *testing.T) {
	one := Renewal{Legion: "j", Epoch: 2, Seq: 3}
	process := LockProcess{UID: 4, PID: 5, Required: true}
	exit := ExitReport{Reason: ExitLost, Code: 7, Killed: true, At: time.Unix(0, 8)}
	for want, b := range map[string][]byte{
		"0130330161016a0102030405010006":         RenewLock("a", 1, one, process, time.Unix(0, 6)),
		"0130340161016a010203046c6f737407010809": FinishLock("a", 1, one, exit, time.Unix(0, 9)),
		"013035016a02":                           StopLock("j", 2),
		"01016a046c6f73740701080161020301":       appendLockExits(nil, map[string]LockExit{"j": {exit, "a", 2, 3, true}}),
		"0405010006070801":                       appendLockRun(nil, LockRun{process, time.Unix(0, 6), time.Unix(0, 7), true, time.Unix(0, 8)}),
	} {
		if got := hex.EncodeToString(b); got != want {
			t.Errorf("encoded as %s, want %s", got, want)
		}
	}
}

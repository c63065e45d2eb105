package lord

import (
	"bytes"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

const incarnation1, incarnation2 = 1<<32 | 5, 2<<32 | 6

// applyAll applies commands at log indexes 1, 2, ... and returns their result codes.
func applyAll(t *StateMachine, cmds ...[]byte) (codes []op.Code) {
	for i, cmd := range cmds {
		codes = append(codes, t.Apply(uint64(i+1), 0, cmd).Code)
	}
	return codes
}

func TestCommandPreconditions(t *testing.T) {
	n := Defaults()
	grant := Grant("blue", "a", incarnation1, 0, n) // epoch 1
	renew := func(seq uint64) []byte { return Renew("a", incarnation1, Renewal{"blue", 1, seq}) }
	ok, no := op.OK, op.Refused

	for name, tt := range map[string]struct {
		cmds  [][]byte
		codes []op.Code
		want  func(*State)
	}{
		"R1 a grant is an offer": {
			[][]byte{grant},
			[]op.Code{ok},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R1 one grant for a vacancy": {
			[][]byte{grant, Grant("blue", "b", incarnation1, 0, n)},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R1 no grant of an older vacancy": {
			[][]byte{grant, Release("blue", 1, incarnation1, Planned), Grant("blue", "b", incarnation1, 0, n)},
			[]op.Code{ok, ok, no},
			func(s *State) { s.RenewIndex, s.VacancyIndex, s.Reason = 1, 2, Planned },
		},
		"R2 a renewal makes it held": {
			[][]byte{grant, renew(3)},
			[]op.Code{ok, ok},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 3 },
		},
		"R2 a late copy changes nothing": {
			[][]byte{grant, renew(3), renew(3), renew(2)},
			[]op.Code{ok, ok, ok, ok},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 3 },
		},
		"R2 another incarnation cannot renew": {
			[][]byte{grant, Renew("a", incarnation2, Renewal{"blue", 1, 1})},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R2 another node cannot renew": {
			[][]byte{grant, Renew("b", incarnation1, Renewal{"blue", 1, 1})},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R2 another epoch cannot be renewed": {
			[][]byte{grant, Renew("a", incarnation1, Renewal{"blue", 2, 1})},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R2 vacant cannot be renewed": {
			[][]byte{grant, Release("blue", 1, incarnation1, Lost), renew(1)},
			[]op.Code{ok, ok, no},
			func(s *State) { s.RenewIndex, s.VacancyIndex, s.Reason = 1, 2, Lost },
		},
		"R3a only what is held is handed over": {
			[][]byte{grant, Handover("blue", 1, "b")},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.RenewIndex = Offered, 1 },
		},
		"R3a renewals continue": {
			[][]byte{grant, renew(1), Handover("blue", 1, "b"), renew(2)},
			[]op.Code{ok, ok, ok, ok},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq, s.Successor = Releasing, 4, 2, "b" },
		},
		"R3a requires the current epoch": {
			[][]byte{grant, renew(1), Handover("blue", 7, "b")},
			[]op.Code{ok, ok, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 1 },
		},
		"R3b revoked cannot be renewed": {
			[][]byte{grant, renew(1), Handover("blue", 1, ""), Revoke("blue", 1), renew(2)},
			[]op.Code{ok, ok, ok, ok, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Revoked, 2, 1 },
		},
		"R3b only what was handed over is revoked": {
			[][]byte{grant, renew(1), Revoke("blue", 1)},
			[]op.Code{ok, ok, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 1 },
		},
		"R3c dead marks the incarnation": {
			[][]byte{grant, renew(1), Release("blue", 1, incarnation1, Dead)},
			[]op.Code{ok, ok, ok},
			func(s *State) {
				s.RenewIndex, s.RenewSeq, s.VacancyIndex, s.Reason, s.Dead = 2, 1, 3, Dead, map[string]uint64{"a": incarnation1}
			},
		},
		"R3c a lord error suspends": {
			[][]byte{grant, Release("blue", 1, incarnation1, Failed)},
			[]op.Code{ok, ok},
			func(s *State) {
				s.RenewIndex, s.VacancyIndex, s.Reason, s.Suspended = 1, 2, Failed, map[string]uint64{"a": 1}
			},
		},
		"R3c another incarnation's release": {
			[][]byte{grant, renew(1), Release("blue", 1, incarnation2, Dead), Release("blue", 2, incarnation1, Dead)},
			[]op.Code{ok, ok, no, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 1 },
		},
		"R3d a newer renewal wins": {
			[][]byte{grant, renew(1), Expire("blue", 1, 1)},
			[]op.Code{ok, ok, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq = Held, 2, 1 },
		},
		"R3d expired": {
			[][]byte{grant, renew(1), Expire("blue", 1, 2)},
			[]op.Code{ok, ok, ok},
			func(s *State) { s.RenewIndex, s.RenewSeq, s.VacancyIndex, s.Reason = 2, 1, 3, Expired },
		},
		"R27 an offer that expired was missed": {
			[][]byte{grant, Expire("blue", 1, 1)},
			[]op.Code{ok, ok},
			func(s *State) { s.RenewIndex, s.VacancyIndex, s.Reason = 1, 2, Missed },
		},
		"R28 a new era revokes": {
			[][]byte{grant, renew(1), NewEra(100), renew(2)},
			[]op.Code{ok, ok, ok, no},
			func(s *State) { s.Phase, s.RenewIndex, s.RenewSeq, s.Era, s.EraIndex = Revoked, 3, 1, 1, 3 },
		},
		"R33 external neither renews nor expires": {
			[][]byte{Grant("blue", External, 0, 0, n), Expire("blue", 1, 1)},
			[]op.Code{ok, no},
			func(s *State) { s.Phase, s.Holder, s.Incarnation, s.RenewIndex = Held, External, 0, 1 },
		},
	} {
		t.Run(name, func(t *testing.T) {
			fsm := New()
			if codes := applyAll(fsm, tt.cmds...); !cmp.Equal(codes, tt.codes) {
				t.Errorf("codes %v, want %v", codes, tt.codes)
			}

			want := State{Legion: "blue", Epoch: 1, Holder: "a", Incarnation: incarnation1, Timing: n}
			tt.want(&want)
			if d := cmp.Diff(want, fsm.State("blue")); d != "" {
				t.Errorf("state (-want +got):\n%s", d)
			}
		})
	}
}

func TestLongLordshipClearsSuspension(t *testing.T) {
	n := Defaults()
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, n), Release("blue", 1, incarnation1, Failed))
	fsm.Apply(3, 0, Grant("blue", "a", incarnation1, 2, n))
	if got := fsm.State("blue").Suspended["a"]; got != 1 {
		t.Fatalf("suspended %d, want 1", got)
	}
	fsm.Apply(4, 0, Renew("a", incarnation1, Renewal{"blue", 3, clearSuspensionSeq}))
	if got, ok := fsm.State("blue").Suspended["a"]; ok {
		t.Errorf("suspended %d after a long lordship", got)
	}
}

func TestEpochsOfALaterEraAreGreater(t *testing.T) {
	n := Defaults()
	fsm := New()
	fsm.Apply(1000, 0, Grant("blue", "a", incarnation1, 0, n))

	// The log was lost, so log indexes repeat.
	fsm.Apply(3, 0, NewEra(50))
	fsm.Apply(4, 0, Expire("blue", 1000, 3))
	r := fsm.Apply(5, 0, Grant("blue", "a", incarnation1, 4, n))
	if want := int64(1<<eraShift | 5); r.Code != op.OK || r.Num != want {
		t.Errorf("grant = %+v, want epoch %d", r, want)
	}
	if r := fsm.Apply(6, 0, NewEra(50)); r.Num != 2 {
		t.Errorf("a second era in the same second is %d, want 2", r.Num)
	}
}

func TestRenewReturnsCodePerLegion(t *testing.T) {
	n := Defaults()
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, n), Grant("red", "a", incarnation1, 0, n))
	r := fsm.Apply(3, 0, Renew("a", incarnation1, Renewal{"red", 2, 1}, Renewal{"blue", 2, 1}, Renewal{"blue", 1, 1}))
	if want := []op.Code{op.OK, op.Refused, op.OK}; r.Code != op.OK || !cmp.Equal(RenewCodes(r), want) {
		t.Errorf("renew = %v %v, want %v", r.Code, RenewCodes(r), want)
	}
}

func TestInvalidCommandsAreRejected(t *testing.T) {
	bad := Defaults()
	bad.Lease = 0
	wild := Defaults()
	wild.MaxDrift = 0.9

	for name, cmd := range map[string][]byte{
		"nothing":                nil,
		"another version":        {9, kindGrant},
		"another kind":           {version, 99},
		"truncated":              Grant("blue", "a", 1, 0, Defaults())[:9],
		"trailing bytes":         append(Revoke("blue", 1), 0),
		"no lease":               Grant("blue", "a", 1, 0, bad),
		"rho too large":          Grant("blue", "a", 1, 0, wild),
		"no name":                Grant("", "a", 1, 0, Defaults()),
		"no node":                Grant("blue", "", 1, 0, Defaults()),
		"a very long name":       Grant(string(make([]byte, 300)), "a", 1, 0, Defaults()),
		"release without reason": Release("blue", 1, 1, NoReason),
		"a release as expiry":    Release("blue", 1, 1, Expired),
		"an empty cause":         append(Release("blue", 1, 1, Planned), 0),
		"a query":                Query("blue"),
	} {
		fsm := New()
		if r := fsm.Apply(1, 0, cmd); r.Code != op.Invalid {
			t.Errorf("%s: %v, want %v", name, r.Code, op.Invalid)
		}
		if l := fsm.legions; len(l) != 0 {
			t.Errorf("%s made legions %v", name, l)
		}
	}
}

func TestQueryReturnsState(t *testing.T) {
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, Defaults()), Release("blue", 1, incarnation1, Dead))
	s, err := DecodeState(fsm.Read(Query("blue")).Bytes)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(fsm.State("blue"), s); d != "" {
		t.Errorf("state (-State +Query):\n%s", d)
	}
	if r := fsm.Read(Revoke("blue", 1)); r.Code != op.Invalid {
		t.Errorf("a command as a read: %v, want %v", r.Code, op.Invalid)
	}
}

func TestExpiryWaitAllowsForClockDrift(t *testing.T) {
	n := Defaults()
	if got, want := n.ExpiryWait().Round(time.Millisecond), 5101*time.Millisecond; got != want {
		t.Errorf("Wait = %v, want %v", got, want)
	}
}

func TestStateIsConsistentDuringApply(t *testing.T) {
	fsm := New()
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := range uint64(2000) {
			s := fsm.State("blue")
			if s.Phase == Vacant {
				fsm.Apply(i+1, 0, Grant("blue", "a", incarnation1, s.VacancyIndex, Defaults()))
			} else {
				fsm.Apply(i+1, 0, Release("blue", s.Epoch, incarnation1, Dead))
			}
		}
	})

	wg.Go(func() {
		for range 2000 {
			if s := fsm.State("blue"); s.Phase == Vacant && s.Epoch != 0 && s.Dead["a"] != incarnation1 {
				t.Error("observed a partially applied state")
			}
			if err := fsm.Snapshot()(io.Discard); err != nil {
				t.Error(err)
			}
		}
	})
	wg.Wait()
}

// drawCommand generates a random command that meets its precondition often enough to reach all phases.
func drawCommand(r *rapid.T, fsm *StateMachine) []byte {
	legion := rapid.SampledFrom([]string{"blue", "red"}).Draw(r, "legion")
	node := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(r, "node")
	s := fsm.State(legion)
	near := func(v uint64, name string) uint64 {
		if rapid.IntRange(0, 3).Draw(r, name) == 0 {
			return v + rapid.Uint64Range(0, 2).Draw(r, name+" off")
		}
		return v
	}

	at := time.Unix(rapid.Int64Range(0, 2*MaxRuns).Draw(r, "at"), 0)
	switch rapid.IntRange(0, 14).Draw(r, "kind") {
	case 11:
		return StartHoldDown(legion, near(s.Epoch, "epoch"), near(1, "count"), true)
	case 12:
		return EndHoldDown(legion, node, s.Standing.HoldDowns[node])
	case 13:
		return Prefer(legion, near(s.Epoch, "epoch"), node)
	case 14:
		return ClearStanding(legion, rapid.SampledFrom([]string{node, ""}).Draw(r, "cleared"))
	case 8, 9:
		return AddRun(legion, node, near(s.Incarnation, "boot"), time.Time{}, Run{Scheduled: at, Until: at, Started: at, Epoch: near(s.Epoch, "epoch"), Outcome: RunRunning})
	case 10:
		return FinishRun(legion, node, Run{Scheduled: at, Until: at, Started: at, Epoch: near(s.Epoch, "epoch"), Outcome: RunMissed})
	case 0, 1:
		return Grant(legion, node, rapid.Uint64Range(0, 3).Draw(r, "boot"), near(s.VacancyIndex, "vac"), Defaults())
	case 2, 3:
		return Renew(s.Holder, near(s.Incarnation, "boot"), Renewal{legion, near(s.Epoch, "epoch"), near(s.RenewSeq+1, "seq")})
	case 4:
		return Handover(legion, near(s.Epoch, "epoch"), node)
	case 5:
		return Release(legion, near(s.Epoch, "epoch"), near(s.Incarnation, "boot"), Reason(rapid.IntRange(0, 8).Draw(r, "reason")))
	case 6:
		return Expire(legion, near(s.Epoch, "epoch"), near(s.RenewIndex, "renew"))
	}

	if rapid.IntRange(0, 9).Draw(r, "era") == 0 {
		return NewEra(rapid.Uint64Range(0, 100).Draw(r, "seconds"))
	}
	return Revoke(legion, near(s.Epoch, "epoch"))
}

// Two state machines that apply the same commands end up equal, even if one is restored from snapshots along the way.
// Epochs only increase.
func TestSnapshotPlusTailEqualsReplay(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		one, other := New(), New()
		var last uint64
		for index := range uint64(rapid.IntRange(1, 60).Draw(r, "length")) {
			cmd := drawCommand(r, one)
			a, b := one.Apply(index+1, 0, cmd), other.Apply(index+1, 0, cmd)
			if d := cmp.Diff(a, b); d != "" {
				r.Fatalf("results differ:\n%s", d)
			}
			if cmd[1] == kindGrant && a.Code == op.OK {
				if uint64(a.Num) <= last {
					r.Fatalf("epoch %d after %d", a.Num, last)
				}
				last = uint64(a.Num)
			}
			if rapid.IntRange(0, 9).Draw(r, "snapshot") == 0 {
				fresh := New()
				if err := restore(fresh, bytes.NewReader(snapshot(other))); err != nil {
					r.Fatal(err)
				}
				other = fresh
			}
		}

		if a, b := snapshot(one), snapshot(other); !bytes.Equal(a, b) {
			r.Fatalf("snapshots differ:\n%x\n%x", a, b)
		}
	})
}

func snapshot(t *StateMachine) []byte {
	var b bytes.Buffer
	if err := t.Snapshot()(&b); err != nil {
		panic(err)
	}
	return b.Bytes()
}

func TestLegionsAndMarksAreBounded(t *testing.T) {
	fsm := New()
	index := uint64(0)
	for i := range maxLegions + 1 {
		index++
		r := fsm.Apply(index, 0, Grant(fmt.Sprint("legion", i), "a", incarnation1, 0, Defaults()))
		if full := i == maxLegions; full != (r.Code == op.Full) {
			t.Fatalf("legion %d: %v", i, r.Code)
		}
	}

	for i := range maxMarks + 10 {
		s := fsm.State("legion0")
		index++
		fsm.Apply(index, 0, Release(s.Legion, s.Epoch, s.Incarnation, Dead))
		s = fsm.State("legion0")
		index++
		fsm.Apply(index, 0, Grant(s.Legion, fmt.Sprintf("node%04d", i), incarnation1, s.VacancyIndex, Defaults()))
	}

	if n := len(fsm.State("legion0").Dead); n != maxMarks {
		t.Errorf("%d dead marks, want %d", n, maxMarks)
	}
}

func FuzzApply(f *testing.F) {
	for _, cmd := range [][]byte{
		Grant("blue", "a", incarnation1, 0, Defaults()), Renew("a", incarnation1, Renewal{"blue", 1, 1}), Handover("blue", 1, "b"),
		Revoke("blue", 1), WithCause(Release("blue", 1, incarnation1, Dead), "restart"), Expire("blue", 1, 1), NewEra(9), Query("blue"),
		claimAfter(0, 1), finishAt(1, RunFailed), SetSchedule("blue", "j", 1, 0, 1, minute(1)), DisableJob("", "j", true, minute(1)), Preempt("blue", 1, "b"),
		StartHoldDown("blue", 1, 1, true), EndHoldDown("blue", "a", HoldDown{Count: 1, Epoch: 1}), Prefer("blue", 1, "b"), ClearStanding("blue", ""),
		setWaiter("b", 2, WaiterReady), grantTo("a", 1), renewLock("a", 1, 2), DropWaiters("a"), QueryLocks(),
	} {
		f.Add(cmd)
	}

	f.Fuzz(func(t *testing.T, cmd []byte) {
		fsm := New()
		applyAll(fsm, Grant("blue", "a", incarnation1, 0, Defaults()), setWaiter("a", 1, WaiterReady), cmd, cmd)
		fsm.Read(cmd)
		again := New()
		if err := restore(again, bytes.NewReader(snapshot(fsm))); err != nil {
			t.Fatalf("own snapshot: %v", err)
		}
	})
}

func FuzzRestore(f *testing.F) {
	fsm := New()
	f.Add(snapshot(fsm))
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, Defaults()), Release("blue", 1, incarnation1, Dead), Grant("red", "b", incarnation2, 0, Defaults()), NewEra(5))
	f.Add(snapshot(fsm))
	fsm = newHeldFSM()
	fsm.Apply(3, 0, claimAfter(0, 1))
	applyAll(fsm, setWaiter("a", 1, WaiterReady), grantTo("a", 1))
	f.Add(snapshot(fsm))

	f.Fuzz(func(t *testing.T, b []byte) {
		fsm := New()
		if err := restore(fsm, bytes.NewReader(b)); err != nil {
			return
		}
		first := snapshot(fsm)
		if err := restore(fsm, bytes.NewReader(first)); err != nil {
			t.Fatalf("own snapshot: %v", err)
		}
		if second := snapshot(fsm); !bytes.Equal(first, second) {
			t.Fatalf("snapshot of a restored snapshot differs:\n%x\n%x", first, second)
		}
		DecodeState(b) // must not panic
	})
}

func ExampleStateMachine() {
	t := New()
	vacant := t.State("blue")
	r := t.Apply(1, 0, Grant("blue", "node-a", 1<<32, vacant.VacancyIndex, Defaults()))
	t.Apply(2, 0, Renew("node-a", 1<<32, Renewal{Legion: "blue", Epoch: uint64(r.Num), Seq: 1}))
	s := t.State("blue")
	fmt.Println(s.Holder, s.Phase, s.Epoch)
	// Output: node-a held 1
}

// restore decodes a snapshot and installs it.
func restore(t *StateMachine, r io.Reader) error {
	install, err := t.Restore(r)
	if err == nil {
		install()
	}
	return err
}

package lord

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/op"
)

// FuzzReplies decodes arbitrary bytes as the reply to a Query, a QueryLocks and a Renew.
func FuzzReplies(f *testing.F) {
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, Defaults()), Release("blue", 1, incarnation1, Dead), Grant("blue", "b", incarnation2, 2, Defaults()), NewEra(7))
	f.Add(fsm.Read(Query("blue")).Bytes)
	f.Add(fsm.Read(Query("red")).Bytes)
	applyAll(fsm, setWaiter("a", 1, WaiterReady))
	f.Add(fsm.Read(QueryLocks()).Bytes)
	f.Add([]byte{byte(op.OK), byte(op.Refused)})

	f.Fuzz(func(t *testing.T, b []byte) {
		if n := len(RenewCodes(op.Result{Bytes: b})); n != len(b) {
			t.Errorf("%d codes to %d renewals", n, len(b))
		}
		if locks, exits, err := DecodeLocks(b); err == nil {
			if again, _, err := DecodeLocks(appendLockExits(appendLocks([]byte{version}, locks), exits)); err != nil || !cmp.Equal(locks, again) {
				t.Errorf("locks %x changed by re-encoding (%v):\n%s", b, err, cmp.Diff(locks, again))
			}
		}

		s, err := DecodeState(b)
		if err != nil {
			return
		}
		again, err := DecodeState(appendState([]byte{version}, s))
		if err != nil || !cmp.Equal(s, again) {
			t.Errorf("state %x changed by re-encoding (%v):\n%s", b, err, cmp.Diff(s, again))
		}
	})
}

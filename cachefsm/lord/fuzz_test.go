package lord

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/op"
)

// FuzzReplies decodes arbitrary bytes as the reply to a Query and to a Renew.
func FuzzReplies(f *testing.F) {
	fsm := New()
	applyAll(fsm, Grant("blue", "a", incarnation1, 0, Defaults()), Release("blue", 1, incarnation1, Dead), Grant("blue", "b", incarnation2, 2, Defaults()), NewEra(7))
	f.Add(fsm.Read(Query("blue")).Bytes)
	f.Add(fsm.Read(Query("red")).Bytes)
	f.Add([]byte{byte(op.OK), byte(op.Refused)})
	f.Fuzz(func(t *testing.T, b []byte) {
		if n := len(RenewCodes(op.Result{Bytes: b})); n != len(b) {
			t.Errorf("%d codes to %d renewals", n, len(b))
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

package certstore

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

func snapshot(t *testing.T, s *StateMachine) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := s.Snapshot()(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func restore(t *testing.T, b []byte) *StateMachine {
	t.Helper()
	s := New()
	adopt, err := s.Restore(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	adopt()
	return s
}

func TestOpsChangeOnlyWhatTheyShould(t *testing.T) {
	s, one, two := New(), []byte("1"), []byte("2")
	for _, step := range []struct {
		name  string
		op    []byte
		code  op.Code
		value string // of the key a afterwards
	}{
		{"put", Put("a", one), op.OK, "1"},
		{"swap of another value", Swap("a", two, two, 0), op.Exists, "1"},
		{"delete of another value", Swap("a", two, nil, 0), op.Exists, "1"},
		{"swap", Swap("a", one, two, 0), op.OK, "2"},
		{"delete", Put("a", nil), op.OK, ""},
		{"swap of a missing key", Swap("a", two, one, 0), op.OK, "1"},
		{"large value", Put("a", make([]byte, maxValue+1)), op.Invalid, "1"},
		{"long key", Put(strings.Repeat("k", maxKey+1), one), op.Invalid, "1"},
		{"newline in the key", Put("a\n", one), op.Invalid, "1"},
		{"long TTL", Swap("a", one, two, maxTTL+1), op.Invalid, "1"},
		{"negative TTL", Swap("a", one, two, -1), op.Invalid, "1"},
		{"trailing byte", append(Put("a", two), 0), op.Invalid, "1"},
		{"read-only op", Get("a"), op.Invalid, "1"},
	} {
		code, got := s.Apply(1, 0, step.op).Code, s.Read(Get("a"))
		if code != step.code || string(got.Bytes) != step.value || (got.Code == op.NotFound) != (step.value == "") {
			t.Errorf("%s: %v, and then Get = %v, %q; want %v and %q", step.name, code, got.Code, got.Bytes, step.code, step.value)
		}
	}

	s.Apply(1, 0, Put("d/2", one))
	s.Apply(1, 0, Put("d/1", one))
	if got := string(s.Read(List("d/")).Bytes); got != "d/1\nd/2\n" {
		t.Errorf("List = %q, want d/1 and d/2", got)
	}
}

func TestValueExpiresUnlessRenewed(t *testing.T) {
	s, token := New(), []byte("token")
	s.Apply(1, 0, Put("kept", token))
	s.Apply(2, 0, Swap("lock", token, token, 30*time.Second))
	s.Apply(3, 10*time.Second, Swap("lock", token, token, 30*time.Second))
	s = restore(t, snapshot(t, s))
	if s.Advance(40*time.Second - 1); !s.Timed() || s.Read(Get("lock")).Code != op.OK {
		t.Error("the renewed value expired early")
	}
	if s.Advance(40 * time.Second); s.Timed() || string(s.Read(List("")).Bytes) != "kept\n" {
		t.Errorf("after the expiry: Timed = %t, keys %q; want false and kept", s.Timed(), s.Read(List("")).Bytes)
	}
}

func TestEncodingsAreStable(t *testing.T) {
	s := New()
	if b := snapshot(t, restore(t, nil)); len(b) > 0 {
		t.Errorf("an empty store writes %x, want nothing", b)
	}

	put, swap := Put("b", []byte("1")), Swap("a", []byte("0"), []byte("2"), 5)
	s.Apply(1, 1, put)
	s.Apply(2, 2, swap)
	saved := snapshot(t, s)

	for want, got := range map[string][]byte{
		"6001620131": put, "6101610132013005": swap, "620161": Get("a"), "630161": List("a"), "010201610132070162013100": saved,
	} {
		if hex.EncodeToString(got) != want {
			t.Errorf("encoded %x, want %s", got, want)
		}
	}

	for _, bad := range [][]byte{{2, 0}, saved[:len(saved)-1]} {
		if _, err := New().Restore(bytes.NewReader(bad)); err == nil {
			t.Errorf("Restore(%x) succeeds, want an error", bad)
		}
	}
}

// No op or snapshot causes a panic, and every state survives a snapshot.
func FuzzOpsAndSnapshots(f *testing.F) {
	f.Add([]byte{}, Put("a", []byte("1")))
	f.Add([]byte("\x01\x01\x01a\x012\x07"), Swap("a", []byte("2"), []byte("3"), time.Second))
	f.Add([]byte("\x01\x01\x01a\x012\x00"), List(""))

	f.Fuzz(func(t *testing.T, state, o []byte) {
		s := New()
		if adopt, err := s.Restore(bytes.NewReader(state)); err == nil {
			adopt()
		}
		s.Read(o)
		s.Advance(time.Second)
		s.Apply(1, time.Second, o)
		first := snapshot(t, s)
		if second := snapshot(t, restore(t, first)); !bytes.Equal(first, second) {
			t.Errorf("snapshot %x became %x", first, second)
		}
	})
}

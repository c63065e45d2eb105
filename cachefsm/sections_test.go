package cachefsm

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
)

// textState is a state machine whose snapshot is its text, written one word at a time. It restores at most 16 bytes.
type textState struct {
	StateMachine
	text string
}

func (s *textState) Snapshot() func(io.Writer) error {
	return func(w io.Writer) error {
		for word := range strings.SplitAfterSeq(s.text, " ") {
			if _, err := io.WriteString(w, word); err != nil {
				return err
			}
		}
		return nil
	}
}

func (s *textState) Restore(r io.Reader) (func(), error) {
	b, err := io.ReadAll(io.LimitReader(r, 16))
	return func() { s.text = string(b) }, err
}

func TestSectionFormatMatchesGolden(t *testing.T) {
	var got strings.Builder
	err := sections{{"a", 0, &textState{text: "one two "}}, {"bc", 1, &textState{}}}.Snapshot()(&got)
	if want := "\x01a\x04one \x04two \x00\x02bc\x00\x00"; err != nil || got.String() != want {
		t.Errorf("snapshot %q, error %v; want %q", &got, err, want)
	}
}

func TestSectionsAreRestoredByName(t *testing.T) {
	const a, b = "\x01a\x01x\x02yz\x00", "\x01b\x01w\x00"
	for name, tt := range map[string]struct{ snapshot, a, b, err string }{
		"in order":         {a + b + "\x00", "xyz", "w", ""},
		"in another order": {b + a + "\x00", "xyz", "w", ""},
		"missing":          {a + "\x00", "xyz", "", ""},
		"unknown, empty":   {a + "\x01c\x00" + b + "\x00", "xyz", "w", ""},
		"unknown":          {a + b + "\x01c\x01v\x00\x00", "old", "old", `unknown section "c"`},
		"duplicate":        {a + b + a + "\x00", "old", "old", `"a" twice`},
		"not fully read":   {"\x01a\x11" + strings.Repeat("x", 17) + "\x00\x00", "old", "old", "too long"},
		"no end":           {a + b, "old", "old", "truncated"},
		"truncated piece":  {a + "\x01c\x05", "old", "old", "truncated"},
	} {
		first, second := &textState{text: "old"}, &textState{text: "old"}
		adopt, err := sections{{"a", 0, first}, {"b", 1, second}}.Restore(strings.NewReader(tt.snapshot))
		if err == nil {
			adopt()
		}
		if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) || first.text != tt.a || second.text != tt.b {
			t.Errorf("%s: restored %q and %q, error %v; want %q and %q, error %q", name, first.text, second.text, err, tt.a, tt.b, tt.err)
		}
	}
}

// Without its leases, a replica would repeat epochs.
func TestSnapshotOfOtherGroupOrWithoutSectionsIsRefused(t *testing.T) {
	control, caches := newFSM(NewControlState()), newFSM(NewCacheState())
	for _, tt := range []struct{ from, to *fsm }{{control, caches}, {caches, control}, {newFSM(sections{}), control}, {newFSM(sections{}), caches}} {
		if err := tt.to.restore(bytes.NewReader(snapshotOf(t, tt.from))); err == nil {
			t.Errorf("%T restored the snapshot of %T", tt.to.state, tt.from.state)
		}
	}
}

func TestTruncatedSnapshotChangesNoSection(t *testing.T) {
	state := NewCacheState()
	m := newFSM(state)
	lock := davlock.Create(0, davlock.Lock{Token: "t", Path: "/s", TTL: time.Hour})
	results := m.apply(3, time.Minute, chunkOf("a", 1, cache.Define(cache.Spec{Name: "c", Items: 9}), inc("k"), lock)).results
	if results[1].Num != 1 || results[2].Code != op.OK || !m.timed.Load() || m.read(davlock.Changed()).Num != 3 {
		t.Errorf("applied: %+v, locks %v", results, state.Locks.Covering("/s"))
	}

	snapshot := snapshotOf(t, m)
	m.apply(4, time.Minute, chunkOf("a", 4, inc("k"), davlock.Unlock("t", "/s", "")))
	for cut := range snapshot {
		if err := m.restore(bytes.NewReader(snapshot[:cut])); err == nil {
			t.Errorf("restore of %d of %d bytes succeeded", cut, len(snapshot))
		}
	}

	if got := m.read(cache.Get("c", "k")).Num; got != 2 || len(state.Locks.Covering("/s")) != 0 {
		t.Errorf("after a restore that failed the counter is %d, want 2, and the locks are %v, want none", got, state.Locks.Covering("/s"))
	}
	if err := m.restore(bytes.NewReader(snapshot)); err != nil || len(state.Locks.Covering("/s")) != 1 {
		t.Errorf("restore: %v, locks %v", err, state.Locks.Covering("/s"))
	}
}

func FuzzRestoreSections(f *testing.F) {
	f.Add([]byte("\x01a\x01x\x02yz\x00\x01c\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if adopt, err := (sections{{"a", 0, &textState{}}, {"b", 1, &textState{}}}).Restore(bytes.NewReader(b)); err == nil {
			adopt()
		}
	})
}

package davlock

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

// logEntry is a command with the log time at which it is applied.
type logEntry struct {
	at time.Duration
	op []byte
}

// applyAll applies entries to a table whose last applied index is lastIndex. The first entry of a log has index 1.
func applyAll(t *StateMachine, lastIndex int, entries ...logEntry) (results []op.Result) {
	for i, s := range entries {
		t.Advance(s.at)
		results = append(results, t.Apply(uint64(lastIndex+i+1), s.at, s.op))
	}
	return results
}

var (
	paths  = rapid.SampledFrom([]string{"/s", "/s/a", "/s/a/b", "/s/ab", "/s/a/b/c", "/t", ""})
	tokens = rapid.SampledFrom([]string{"1", "2", "3", "4", "5", "6"})
	users  = rapid.SampledFrom([]string{"", "ann"})
	ttls   = rapid.SampledFrom([]time.Duration{0, time.Second, time.Minute, 30 * 24 * time.Hour})
)

func drawEntries(t *rapid.T) (steps []logEntry) {
	at, fence := time.Hour, uint64(0)
	for range rapid.IntRange(1, 60).Draw(t, "steps") {
		at += rapid.SampledFrom([]time.Duration{0, 0, time.Millisecond, time.Second, 59 * time.Second, 7 * 24 * time.Hour}).Draw(t, "pause")
		path, token, user, ttl := paths.Draw(t, "path"), tokens.Draw(t, "token"), users.Draw(t, "user"), ttls.Draw(t, "ttl")
		sentFence := fence
		if rapid.IntRange(0, 9).Draw(t, "late") == 0 {
			sentFence--
		}

		var o []byte
		switch rapid.IntRange(0, 9).Draw(t, "kind") {
		case 0:
			o = Fence()
			fence = uint64(len(steps) + 1)
		case 1:
			o = Refresh(token, path, user, ttl)
		case 2:
			o = Unlock(token, path, user)
		case 3:
			o = Drop(sentFence, path, rapid.Bool().Draw(t, "self"))
		default:
			o = Create(sentFence, Lock{
				Token: token, Path: path, Principal: user, TTL: ttl, Href: "/h", Owner: "<o/>",
				Deep: rapid.Bool().Draw(t, "deep"), Shared: rapid.Bool().Draw(t, "shared"),
			})
		}
		steps = append(steps, logEntry{at, o})
	}
	return steps
}

// referenceTable is a model of StateMachine that scans all locks for every command.
type referenceTable struct {
	locks map[string]Lock
	fence uint64
}

func (rt *referenceTable) apply(index int, s logEntry) op.Code {
	maps.DeleteFunc(rt.locks, func(_ string, l Lock) bool { return l.Expires.UnixNano() <= int64(s.at) })
	r := op.NewReader(s.op)
	switch r.Byte() {
	case kindFence:
		rt.fence = uint64(index)
	case kindCreate:
		fence := r.Uvarint()
		l := readLock(&r, func(int) string { return string(r.Bytes()) })
		if _, ok := rt.locks[l.Token]; ok {
			return op.Invalid
		}
		if fence != rt.fence {
			return op.Refused
		}
		for _, o := range rt.locks {
			if (o.Covers(l.Path) || l.Covers(o.Path)) && !(o.Shared && l.Shared) {
				return op.Exists
			}
		}
		l.Expires = time.Unix(0, int64(s.at)).Add(l.TTL)
		rt.locks[l.Token] = l
	case kindRefresh, kindUnlock:
		l, ok := rt.locks[string(r.Bytes())]
		if path := string(r.Bytes()); !ok || !l.Covers(path) {
			return op.NotFound
		}
		if l.Principal != string(r.Bytes()) {
			return op.Refused
		}
		if delete(rt.locks, l.Token); s.op[0] == kindRefresh {
			l.TTL = min(time.Duration(r.Uvarint()), maxTTL)
			l.Expires = time.Unix(0, int64(s.at)).Add(l.TTL)
			rt.locks[l.Token] = l
		}
	case kindDrop:
		fence, path, self := r.Uvarint(), string(r.Bytes()), r.Byte() != 0
		if fence != rt.fence {
			return op.Refused
		}
		maps.DeleteFunc(rt.locks, func(_ string, l Lock) bool { return strings.HasPrefix(l.Path, path+"/") || self && l.Path == path })
	}
	return op.OK
}

func TestTableMatchesReferenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, model := New(), &referenceTable{locks: map[string]Lock{}}
		for i, s := range drawEntries(t) {
			got, want := applyAll(table, i, s)[0].Code, model.apply(i+1, s)
			if got != want {
				t.Fatalf("step %d, %q: %v, want %v", i, s.op, got, want)
			}

			// A lock that expires at this exact time is removed by the next entry.
			has := map[string]Lock{}
			for l := range table.set.All() {
				has[l.Token] = *l
			}

			if !cmp.Equal(has, model.locks) {
				t.Fatalf("step %d, %q: %s", i, s.op, cmp.Diff(model.locks, has))
			}
			for _, path := range []string{"/s", "/s/a/b", "/t"} {
				for _, l := range model.locks {
					covers := slices.ContainsFunc(table.Covering(path), func(o Lock) bool { return o.Token == l.Token })
					below := slices.ContainsFunc(table.Below(path), func(o Lock) bool { return o.Token == l.Token })
					if covers != l.Covers(path) || below != strings.HasPrefix(l.Path, path+"/") {
						t.Fatalf("%+v at %s: covers %v, below %v", l, path, covers, below)
					}
				}
			}
		}
	})
}

func snapshotOf(t testing.TB, table *StateMachine) []byte {
	var b bytes.Buffer
	if err := table.Snapshot()(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestSnapshotPlusLogTailEqualsFullReplay(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		steps := drawEntries(rt)
		cut := rapid.IntRange(0, len(steps)).Draw(rt, "cut")
		whole, restored := New(), New()
		applyAll(whole, 0, steps[:cut]...)
		written := whole.Snapshot()
		want := applyAll(whole, cut, steps[cut:]...)
		var b bytes.Buffer
		if err := written(&b); err != nil { // serialize after the table has changed
			rt.Fatal(err)
		}
		if err := restore(restored, &b); err != nil {
			rt.Fatal(err)
		}
		if got := applyAll(restored, cut, steps[cut:]...); !cmp.Equal(got, want) {
			rt.Fatalf("after a restore: %v, want %v", got, want)
		}
		if !bytes.Equal(snapshotOf(t, whole), snapshotOf(t, restored)) {
			rt.Fatal("restored table differs from the original")
		}
	})
}

func TestFailedRestoreLeavesTableUnchanged(t *testing.T) {
	table := New()
	applyAll(table, 1, logEntry{1, Create(0, Lock{Token: "t", Path: "/s", TTL: time.Hour})})
	whole := snapshotOf(t, table)
	for i := range whole {
		if err := restore(table, bytes.NewReader(whole[:i])); err == nil {
			t.Errorf("restore of %d of %d bytes succeeded", i, len(whole))
		}
	}
	if len(table.Covering("/s")) != 1 {
		t.Error("a failed restore removed the lock")
	}
}

func TestCreateEnforcesLimits(t *testing.T) {
	table := New()
	for i := range MaxLocks + 1 {
		l := Lock{Token: fmt.Sprint(i), Path: fmt.Sprint("/s/", i), Principal: fmt.Sprint(i / MaxLocksPerPrincipal), TTL: time.Hour}
		want := op.OK
		if i == MaxLocks {
			want = op.Full
		}
		if got := table.Apply(1, 1, Create(0, l)).Code; got != want {
			t.Fatalf("lock %d: %v, want %v", i, got, want)
		}
	}

	applyAll(table, 2, logEntry{1, Unlock("1", "/s/1", "0")}, logEntry{1, Unlock("99999", "/s/99999", "99")})
	for user, want := range map[string]op.Code{"0": op.OK, "5": op.Full} {
		if got := table.Apply(1, 1, Create(0, Lock{Token: "of " + user, Path: "/t/" + user, Principal: user, TTL: time.Hour})).Code; got != want {
			t.Errorf("extra lock for user %s: %v, want %v", user, got, want)
		}
	}

	long := strings.Repeat("x", maxFieldBytes+1)
	if got := New().Apply(1, 1, Create(0, Lock{Token: "t", Path: "/s", Owner: long})).Code; got != op.TooBig {
		t.Errorf("owner of %d bytes: got %v, want TooBig", len(long), got)
	}
}

func FuzzApply(f *testing.F) {
	f.Add(Create(0, Lock{Token: "t", Path: "/s/a", Deep: true, TTL: time.Hour}))
	f.Add(Refresh("known", "/k", "ann", time.Hour))
	f.Add(Unlock("known", "/k", "ann"))
	f.Add(Drop(0, "", true))

	f.Fuzz(func(t *testing.T, o []byte) {
		var tables [2]*StateMachine
		for i := range tables {
			tables[i] = New()
			applyAll(tables[i], 1, logEntry{1, Create(0, Lock{Token: "known", Path: "/k", Principal: "ann", TTL: time.Hour})}, logEntry{2, slices.Clone(o)}, logEntry{3, o})
		}
		if !bytes.Equal(snapshotOf(t, tables[0]), snapshotOf(t, tables[1])) {
			t.Errorf("applying %x is not deterministic", o)
		}
	})
}

func FuzzRestore(f *testing.F) {
	table := New()
	applyAll(table, 1, logEntry{1, Create(0, Lock{Token: "t", Path: "/s/a", Deep: true, TTL: time.Hour})}, logEntry{1, Fence()})
	f.Add(snapshotOf(f, table))

	f.Fuzz(func(t *testing.T, b []byte) {
		table := New()
		if restore(table, bytes.NewReader(b)) != nil {
			return
		}
		again := New()
		if err := restore(again, bytes.NewReader(snapshotOf(t, table))); err != nil || !bytes.Equal(snapshotOf(t, again), snapshotOf(t, table)) {
			t.Errorf("snapshot %x does not round-trip: %v", b, err)
		}
	})
}

func BenchmarkApply(b *testing.B) {
	table := New()
	for i := range MaxLocks - 1 {
		table.Apply(1, 1, Create(0, Lock{Token: fmt.Sprint(i), Path: fmt.Sprint("/s/", i), Principal: fmt.Sprint(i / MaxLocksPerPrincipal), TTL: time.Hour}))
	}
	create, unlock := Create(0, Lock{Token: "t", Path: "/s/t/t", Principal: "u", TTL: time.Minute}), Unlock("t", "/s/t/t", "u")
	for b.Loop() {
		table.Advance(2)
		table.Apply(2, 2, create)
		table.Apply(3, 2, unlock)
	}
}

// restore decodes a snapshot and installs it in t.
func restore(t *StateMachine, r io.Reader) error {
	install, err := t.Restore(r)
	if err == nil {
		install()
	}
	return err
}

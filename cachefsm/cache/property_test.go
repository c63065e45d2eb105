package cache

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

// logStep is one log entry: a timestamp and an op.
type logStep struct {
	at time.Duration
	op []byte
}

var (
	keys   = rapid.SampledFrom([]string{"", "a", "b", "c", "d", "e", "toolong"})
	values = rapid.SampledFrom([]string{"", "v", "12345678", "123456789"})
	ttls   = rapid.SampledFrom([]time.Duration{0, 1, 150 * time.Millisecond, time.Second, 3 * time.Second, time.Minute, time.Hour})
	bounds = rapid.SampledFrom([]int64{0, 4, 11, 18})
	names  = rapid.SampledFrom([]string{"one", "two", "none"})
)

func drawOp(t *rapid.T) []byte {
	name, key, ttl := names.Draw(t, "cache"), keys.Draw(t, "key"), ttls.Draw(t, "life")
	switch rapid.IntRange(0, 11).Draw(t, "kind") {
	case 0, 1:
		return Set(name, key, []byte(values.Draw(t, "value")), ttl)
	case 2:
		return Update(name, key, []byte(values.Draw(t, "value")), ttl)
	case 3:
		return Del(name, key)
	case 4:
		if rapid.IntRange(0, 5).Draw(t, "clear") == 0 {
			return Clear(name)
		}
		return Del(name, key)
	case 5:
		return Num(name, key, rapid.Int64().Draw(t, "n"), ttl)
	case 6:
		if rapid.IntRange(0, 3).Draw(t, "define") == 0 {
			return Define(Spec{Name: "one", Items: rapid.IntRange(1, 5).Draw(t, "items"), MaxBytes: bounds.Draw(t, "bound"), BlockSize: 8, KeySize: 4})
		}
		return Get(name, key)
	default:
		amounts := rapid.SampledFrom([]int64{0, 1, 2, -1, 7, math.MaxInt64, math.MinInt64})
		return Math(name, key, MathOp(rapid.IntRange(0, 4).Draw(t, "arith")), amounts.Draw(t, "amount"), ttl)
	}
}

func drawSteps(t *rapid.T) []logStep {
	at, n := start, rapid.IntRange(1, 80).Draw(t, "steps")
	steps := make([]logStep, n)
	for i := range steps {
		at += rapid.SampledFrom([]time.Duration{0, 0, 1, 100 * time.Millisecond, 700 * time.Millisecond, 2 * time.Second, time.Minute}).Draw(t, "pause")
		steps[i] = logStep{at, drawOp(t)}
	}
	return steps
}

func run(table *StateMachine, steps []logStep) []op.Result {
	results := []op.Result{}
	for i, s := range steps {
		table.Advance(s.at)
		results = append(results, table.Apply(uint64(i), s.at, s.op))
	}
	return results
}

func propertyTable() *StateMachine {
	return newTable(Spec{Name: "one", Items: 3, BlockSize: 8, KeySize: 4}, Spec{Name: "two", Items: 4, MaxBytes: 20, BlockSize: 8, KeySize: 4})
}

// observableState returns the results of all reads that the tests can make.
func observableState(table *StateMachine) []op.Result {
	seen := []op.Result{table.Read(List())}
	for _, name := range []string{"one", "two", "none"} {
		for _, key := range []string{"a", "b", "c", "d", "e", ""} {
			seen = append(seen, table.Read(Get(name, key)))
		}
	}
	return seen
}

// The state machine returns the same results as the reference model.
func TestStateMachineMatchesReferenceModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, m := propertyTable(), newModel()
		for i, s := range drawSteps(t) {
			table.Advance(s.at)
			got, want := table.Apply(uint64(i), s.at, s.op), m.apply(s.at, s.op)
			if diff := cmp.Diff(want, got); diff != "" {
				t.Fatalf("step %d: Apply(%q) at %v (-model +table):\n%s", i, s.op, s.at-start, diff)
			}

			for _, name := range []string{"one", "two"} {
				if k, c := table.caches[name], m.caches[name]; k.live != len(c.items) || k.size != c.size() {
					t.Fatalf("step %d: cache %s reports %d items of %d bytes, the model %d of %d", i, name, k.live, k.size, len(c.items), c.size())
				}
			}
		}

		if diff := cmp.Diff(m.observableState(), observableState(table)[1:]); diff != "" {
			t.Fatalf("at the end (-model +table):\n%s", diff)
		}
	})
}

// Replaying the whole log gives the same results as restoring a snapshot and replaying the rest. Taking the snapshot
// does not affect the original.
func TestSnapshotPlusTailEqualsReplay(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		steps := drawSteps(t)
		cut := rapid.IntRange(0, len(steps)).Draw(t, "cut")
		whole, halved, restored := propertyTable(), propertyTable(), New()
		want := run(whole, steps)

		run(halved, steps[:cut])
		write := halved.Snapshot()
		tail := run(halved, steps[cut:]) // apply more ops before the snapshot is written
		var b bytes.Buffer
		if err := write(&b); err != nil {
			t.Fatal(err)
		}
		if err := restore(restored, &b); err != nil {
			t.Fatal(err)
		}

		again := run(restored, steps[cut:])
		if diff := cmp.Diff(want[cut:], tail); diff != "" {
			t.Fatalf("results during a snapshot (-replay +with):\n%s", diff)
		}
		if diff := cmp.Diff(want[cut:], again); diff != "" {
			t.Fatalf("results after a restore (-replay +restored):\n%s", diff)
		}
		if diff := cmp.Diff(observableState(whole), observableState(restored)); diff != "" {
			t.Fatalf("state after a restore (-replay +restored):\n%s", diff)
		}
	})
}

// A snapshot is written concurrently with Apply. This test is most useful with the race detector.
func TestSnapshotIsUnaffectedByConcurrentApply(t *testing.T) {
	table := newTable(Spec{Name: "c", Items: 100_000})
	const n = 20_000
	for i := range n {
		table.Apply(1, start, Num("c", fmt.Sprint(i), int64(i), time.Duration(i%7)*time.Second))
	}

	write := table.Snapshot()
	var wg sync.WaitGroup
	var b bytes.Buffer
	wg.Go(func() {
		if err := write(&b); err != nil {
			t.Error(err)
		}
	})

	for i := range n {
		table.Apply(1, start, Math("c", fmt.Sprint(i), Inc, 1_000_000, 0))
		if i%3 == 0 {
			table.Apply(1, start, Del("c", fmt.Sprint(i)))
		}
	}

	table.Advance(start + 3*time.Second)
	wg.Wait()
	restored := New()
	if err := restore(restored, &b); err != nil {
		t.Fatal(err)
	}

	for i := range n {
		if r := restored.Read(Get("c", fmt.Sprint(i))); r.Num != int64(i) || r.Code != op.OK {
			t.Fatalf("item %d in the snapshot is %+v, want its value at the time", i, r)
		}
	}
}

func FuzzApply(f *testing.F) {
	f.Add(Put("one", "a", []byte("1"), 7, time.Second, IfAbsent))
	f.Add(Touch("one", "a", -1))
	f.Add(Count("one", "a", Dec, 2))
	for _, o := range [][]byte{Set("one", "a", []byte("v"), 1), Math("one", "a", Div, -1, time.Hour), Define(Spec{Name: "x", Items: 1}), Clear("one"), List(), Get("one", "a")} {
		f.Add(o)
	}

	f.Fuzz(func(t *testing.T, o []byte) {
		a, b := propertyTable(), propertyTable()
		ra, rb := a.Apply(1, start, o), b.Apply(1, start, slices.Clone(o))
		if !cmp.Equal(ra, rb) || !cmp.Equal(observableState(a), observableState(b)) {
			t.Errorf("Apply(%x) is nondeterministic: %+v, %+v", o, ra, rb)
		}
		if r := a.Read(o); r.Code > op.Stale {
			t.Errorf("Read(%x) = %+v", o, r)
		}
	})
}

func FuzzRestore(f *testing.F) {
	table := propertyTable()
	table.Apply(1, start, Set("one", "a", []byte("v"), time.Hour))
	table.Apply(1, start, Num("two", "b", -4, 0))
	table.Apply(1, start, Put("two", "c", nil, 7, time.Hour, Always))
	var b bytes.Buffer
	if err := table.Snapshot()(&b); err != nil {
		f.Fatal(err)
	}

	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, snapshot []byte) {
		table := New()
		if restore(table, bytes.NewReader(snapshot)) != nil {
			return
		}
		var b bytes.Buffer
		if err := table.Snapshot()(&b); err != nil {
			t.Fatal(err)
		}

		again := New()
		if err := restore(again, &b); err != nil || !cmp.Equal(observableState(table), observableState(again)) {
			t.Errorf("snapshot %x restored, written and restored again differs: %v", snapshot, err)
		}
		table.Advance(math.MaxInt64)
	})
}

func FuzzParseList(f *testing.F) {
	f.Add(propertyTable().Read(List()).Bytes)
	f.Fuzz(func(t *testing.T, b []byte) { ParseList(b) })
}

package cache

import (
	"bytes"
	"context"
	"encoding/hex"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

func policySpec(name string, p Policy) Spec {
	s := smallSpec(name)
	s.Policy = p
	return s
}

func digestOf(t interface{ Fatal(...any) }, table *StateMachine) string {
	var b bytes.Buffer
	if err := table.Digest()(context.Background(), &b); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestMathStartsFromMathInitial(t *testing.T) {
	table := newTable(policySpec("c", Policy{MathInitial: -10}))
	for i, tt := range []struct {
		op   []byte
		want int64
	}{{Math("c", "a", Inc, 1, 0), -9}, {Math("c", "a", Inc, 1, 0), -8}, {Math("c", "b", Mul, 3, 0), -30}, {Num("c", "c", 4, 0), 4}} {
		if got := table.Apply(1, start, tt.op); got.Code != op.OK || got.Num != tt.want {
			t.Errorf("op %d = %+v, want %d", i, got, tt.want)
		}
	}
}

func TestFullCacheEvictsLeastRecentlyUsed(t *testing.T) {
	lru := policySpec("c", Policy{PurgeLRU: true})
	smaller := lru
	smaller.Items = 2
	for name, tt := range map[string]struct {
		ops  [][]byte
		want string // the keys that remain after d is added to c, b and a
	}{
		"oldest":           {nil, "abd"},
		"use":              {[][]byte{Use("c", "x", "b", "c")}, "bcd"},
		"update":           {[][]byte{Update("c", "c", []byte("v"), 0)}, "acd"},
		"math":             {[][]byte{Math("c", "c", Inc, 1, 0)}, "acd"},
		"count":            {[][]byte{Count("c", "c", Inc, 1)}, "acd"},
		"failed set":       {[][]byte{Set("c", "c", []byte("v"), 0)}, "abd"},
		"deleted item":     {[][]byte{Del("c", "a")}, "bcd"},
		"expired item":     {[][]byte{Touch("c", "a", time.Second)}, "bcd"},
		"same definition":  {[][]byte{Define(lru)}, "abd"},
		"lowered limit":    {[][]byte{Define(smaller)}, "ad"},
		"disabled":         {[][]byte{Define(smallSpec("c"))}, "abc"},
		"enabled, by key":  {[][]byte{Define(smallSpec("c")), Define(lru)}, "bcd"},
		"refilled, in use": {[][]byte{Clear("c"), Num("c", "b", 1, 0), Num("c", "a", 1, 0), Num("c", "c", 1, 0)}, "acd"},
	} {
		table := newTable(lru)
		for _, o := range append([][]byte{Num("c", "c", 1, 0), Num("c", "b", 1, 0), Num("c", "a", 1, 0)}, tt.ops...) {
			table.Apply(1, start, o)
		}
		table.Advance(start + time.Minute)
		table.Apply(2, start+time.Minute, Num("c", "d", 1, 0))
		got := ""

		for _, key := range []string{"a", "b", "c", "d"} {
			if table.Read(Get("c", key)).Code == op.OK {
				got += key
			}
		}
		if got != tt.want {
			t.Errorf("%s: the cache has %s, want %s", name, got, tt.want)
		}
	}
}

func TestDigestIncludesOrderOfUse(t *testing.T) {
	table := newTable(policySpec("c", Policy{PurgeLRU: true}))
	table.Apply(1, start, Num("c", "a", 1, 0))
	table.Apply(2, start, Num("c", "b", 1, 0))
	before := digestOf(t, table)
	if table.Apply(3, start, Use("c", "a")); digestOf(t, table) == before {
		t.Error("replicas that would evict different items have the same digest")
	}
}

// evictionOrder returns the unexpired keys of the caches with PurgeLRU, in the order in which they would be evicted.
func evictionOrder(table *StateMachine) (keys []string) {
	for _, k := range table.order {
		if k.recency == nil {
			continue
		}
		for id := k.recency.oldest(); id != 0; id = k.recency[id].next {
			if it := k.slab.at(id); !k.expired(it) {
				keys = append(keys, k.spec.Name+"/"+it.key())
			}
		}
	}
	return keys
}

// A restored replica has different item IDs. It must still evict the same items, also if eviction is enabled later.
func TestRestoredReplicaEvictsSameItems(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		steps := drawSteps(t)
		for i := range steps {
			switch rapid.IntRange(0, 7).Draw(t, "replace") {
			case 0:
				steps[i].op = Use(names.Draw(t, "cache"), rapid.SliceOfN(keys, 0, 3).Draw(t, "keys")...)
			case 1:
				spec := policySpec("one", Policy{rapid.Int64Range(-1, 1).Draw(t, "initial"), rapid.Bool().Draw(t, "lru")})
				spec.MaxBytes = bounds.Draw(t, "bound")
				steps[i].op = Define(spec)
			}
		}

		cut := rapid.IntRange(0, len(steps)).Draw(t, "cut")
		original, restored := newTable(smallSpec("one"), policySpec("two", Policy{7, true})), New()
		run(original, steps[:cut])
		order := evictionOrder(original)
		write, digests := original.Snapshot(), []string{digestOf(t, original)}
		want := run(original, steps[cut:]) // before the snapshot is written
		digests = append(digests, digestOf(t, original))
		var b bytes.Buffer
		if err := write(&b); err != nil {
			t.Fatal(err)
		}
		if err := restore(restored, &b); err != nil {
			t.Fatal(err)
		}
		if got := evictionOrder(restored); !slices.Equal(got, order) {
			t.Fatalf("eviction order after the restore = %q, want %q", got, order)
		}

		got := []string{digestOf(t, restored)}
		if diff := cmp.Diff(want, run(restored, steps[cut:])); diff != "" {
			t.Fatalf("results (-original +restored):\n%s", diff)
		}
		if got = append(got, digestOf(t, restored)); !slices.Equal(got, digests) {
			t.Fatalf("digests at the snapshot and at the end = %x, want %x", got, digests)
		}
	})
}

func TestPolicyFormatsAreStable(t *testing.T) {
	spec := policySpec("c", Policy{MathInitial: -2, PurgeLRU: true})
	table := New()
	for _, o := range [][]byte{Define(spec), Num("c", "a", 1, 0), Num("c", "b", 2, 0), Use("c", "a")} {
		table.Apply(1, 0, o)
	}

	var snapshot bytes.Buffer
	if err := table.Snapshot()(&snapshot); err != nil {
		t.Fatal(err)
	}

	for want, got := range map[string][]byte{
		"07016303080400":     Define(smallSpec("c")),
		"0701630308040c03":   Define(spec),
		"0701630908041c0028": Define(boundedSpec(20, true)),
		"0b01630201610162":   Use("c", "a", "b"),
		"01000101630308040c03020200016204020001610201ed": snapshot.Bytes(),
	} {
		if hex.EncodeToString(got) != want {
			t.Errorf("encoding = %x, want %s", got, want)
		}
	}
}

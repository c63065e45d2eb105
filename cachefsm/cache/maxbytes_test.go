package cache

import (
	"bytes"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

func boundedSpec(maxBytes int64, lru bool) Spec {
	return Spec{Name: "c", Items: 9, MaxBytes: maxBytes, BlockSize: 8, KeySize: 4, PurgeLRU: lru}
}

// Each case starts with 15 bytes. From oldest to newest, a and b are text of 3 bytes each, and n is a number.
func TestWritesAtByteLimit(t *testing.T) {
	type outcome struct {
		code  op.Code
		keys  string
		bytes int64
	}
	rejected := outcome{op.Full, "abn", 15}
	tooBig := outcome{op.TooBig, "abn", 15}
	sameSize := outcome{op.OK, "abn", 15}
	evictedB := outcome{op.OK, "an", 13}
	v := []byte("123")

	for name, tt := range map[string]struct {
		bound      int64
		op         []byte
		fixed, lru outcome
	}{
		"exact fit":          {19, Set("c", "x", v, 0), outcome{op.OK, "abnx", 19}, outcome{op.OK, "abnx", 19}},
		"one byte short":     {18, Set("c", "x", v, 0), rejected, outcome{op.OK, "bnx", 16}},
		"new item":           {15, Put("c", "x", v, 0, 0, Always), rejected, outcome{op.OK, "nx", 13}},
		"new counter":        {15, Math("c", "x", Inc, 1, 0), rejected, outcome{op.OK, "x", 9}},
		"oldest grows":       {15, Update("c", "a", v, 0), rejected, evictedB},
		"number over text":   {15, Num("c", "a", 1, 0), rejected, outcome{op.OK, "a", 9}},
		"memcached set":      {15, Put("c", "a", v, 0, 0, Always), outcome{op.Full, "bn", 12}, evictedB},
		"memcached replace":  {15, Put("c", "a", v, 0, 0, IfPresent), rejected, evictedB},
		"compare and swap":   {15, CompareAndSwap("c", "a", v, 0, 0, 1), rejected, evictedB},
		"atomic":             {15, Atomic("c", "a", 0, Put("c", "a", v, 0, 0, IfPresent)), rejected, evictedB},
		"another digit":      {15, Count("c", "a", Inc, 1), outcome{op.OK, "abn", 16}, evictedB},
		"lowered: new item":  {4, Set("c", "x", v, 0), rejected, outcome{op.OK, "x", 4}},
		"lowered: too big":   {3, Set("c", "x", v, 0), tooBig, tooBig},
		"lowered: outgrows":  {3, Update("c", "a", v, 0), tooBig, tooBig},
		"lowered: same size": {1, Update("c", "a", v[:2], 0), sameSize, sameSize},
		"lowered: shrinks":   {1, Update("c", "n", v, 0), outcome{op.OK, "abn", 10}, outcome{op.OK, "abn", 10}},
		"lowered: touch":     {1, Touch("c", "a", time.Hour), sameSize, sameSize},
		"lowered: math":      {1, Math("c", "n", Mul, 1000, 0), sameSize, sameSize},
		"lowered: count":     {1, Count("c", "a", Inc, 1), outcome{op.OK, "abn", 16}, outcome{op.OK, "abn", 16}},
	} {
		for lru, want := range map[bool]outcome{false: tt.fixed, true: tt.lru} {
			original := newTable(boundedSpec(0, lru))
			original.Apply(1, start, Set("c", "a", []byte("99"), 0))
			original.Apply(2, start, Set("c", "x", v, time.Second))
			original.Apply(3, start, Set("c", "b", []byte("99"), time.Hour))
			original.Apply(4, start, Num("c", "n", 1, 0))
			original.Apply(5, start, Define(boundedSpec(tt.bound, lru)))

			// x expires but is not reaped, so only the original still holds it.
			original.at += time.Second
			original.caches["c"].advance(int64(original.at/tick), 0)
			restored := restoredCopy(t, original)

			for replica, table := range map[string]*StateMachine{"original": original, "restored": restored} {
				got := outcome{code: table.Apply(6, table.at, tt.op).Code}
				got.bytes = table.caches["c"].size
				for _, key := range []string{"a", "b", "n", "x"} {
					if table.Read(Get("c", key)).Code == op.OK {
						got.keys += key
					}
				}
				if got != want {
					t.Errorf("%s, purge_lru=%v, %s replica: got %+v, want %+v", name, lru, replica, got, want)
				}
			}
			if digestOf(t, original) != digestOf(t, restored) {
				t.Errorf("%s, purge_lru=%v: the replicas have different digests", name, lru)
			}
		}
	}
}

func restoredCopy(t *testing.T, table *StateMachine) *StateMachine {
	t.Helper()
	var snapshot bytes.Buffer
	if err := table.Snapshot()(&snapshot); err != nil {
		t.Fatal(err)
	}

	restored := New()
	if err := restore(restored, &snapshot); err != nil {
		t.Fatal(err)
	}
	return restored
}

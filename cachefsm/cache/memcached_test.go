package cache

import (
	"bytes"
	"encoding/hex"
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/cachefsm/op"
)

func TestMemcachedOpsMatchGolden(t *testing.T) {
	for want, o := range map[string][]byte{
		"080163016be8070001ac020176":   Put("c", "k", []byte("v"), 300, time.Second, IfAbsent),
		"090163016b0001":               Touch("c", "k", -1),
		"0a0163016b0105":               Count("c", "k", Dec, 5),
		"080163016b00000300017609":     CompareAndSwap("c", "k", []byte("v"), 0, 0, 9),
		"0c0163016b0907090163016b0001": Atomic("c", "k", 9, Touch("c", "k", -1)),
		"130163016b":                   Gets("c", "k"),
	} {
		if got := hex.EncodeToString(o); got != want {
			t.Errorf("op is %s, want %s", got, want)
		}
	}
}

func TestMemcachedOpsValidateAndShareItemsWithOtherOps(t *testing.T) {
	put := func(value string) []byte { return Put("c", "k", []byte(value), 7, 0, Always) }
	missing := op.Result{Code: op.NotFound}
	for name, tt := range map[string]struct {
		ops  [][]byte
		code op.Code   // of the last op
		item op.Result // afterwards
	}{
		"unknown condition":      {[][]byte{Put("c", "k", nil, 0, 0, 4)}, op.Invalid, missing},
		"unknown direction":      {[][]byte{Count("c", "k", Mul, 1)}, op.Invalid, missing},
		"trailing byte":          {[][]byte{append(Touch("c", "k", 0), 0)}, op.Invalid, missing},
		"no steps":               {[][]byte{Atomic("c", "k", 0)}, op.Invalid, missing},
		"truncated step":         {[][]byte{append(Atomic("c", "k", 0), 9)}, op.Invalid, missing},
		"step for another key":   {[][]byte{Atomic("c", "x", 0, put("1"))}, op.Invalid, missing},
		"nested steps":           {[][]byte{Atomic("c", "k", 0, Atomic("c", "k", 0, put("1")))}, op.Invalid, missing},
		"step after a failure":   {[][]byte{Atomic("c", "k", 0, Touch("c", "k", 0), put("1"))}, op.NotFound, missing},
		"unknown cache":          {[][]byte{Put("x", "k", nil, 0, 0, Always)}, op.NoCache, missing},
		"empty key":              {[][]byte{Put("c", "", nil, 0, 0, Always)}, op.TooLong, missing},
		"value over blocksize":   {[][]byte{put("123456789")}, op.TooBig, missing},
		"full cache":             {append(threeItems(), put("1")), op.Full, missing},
		"count over blocksize":   {[][]byte{put("99999999"), Count("c", "k", Inc, 1)}, op.TooBig, op.Result{Bytes: []byte("99999999"), Num: 7}},
		"update clears flags":    {[][]byte{put("1"), Update("c", "k", []byte("2"), 0)}, op.OK, op.Result{Bytes: []byte("2")}},
		"count keeps a number":   {[][]byte{Num("c", "k", 4, 0), Count("c", "k", Inc, 1)}, op.OK, op.Result{Bytes: []byte("5"), Num: 5, IsNum: true}},
		"count of negative":      {[][]byte{Num("c", "k", -4, 0), Count("c", "k", Inc, 1)}, op.NotNumber, op.Result{Bytes: []byte("-4"), Num: -4, IsNum: true}},
		"touch keeps the number": {[][]byte{Num("c", "k", 4, 0), Touch("c", "k", time.Second)}, op.OK, op.Result{Bytes: []byte("4"), Num: 4, IsNum: true, TTL: time.Second}},
	} {
		table := newTable(smallSpec("c"))
		var last op.Result
		for _, o := range tt.ops {
			last = table.Apply(1, start, o)
		}
		if diff := cmp.Diff(tt.item, table.Read(Get("c", "k"))); last.Code != tt.code || diff != "" {
			t.Errorf("%s: code is %v, want %v; item (-want +got):\n%s", name, last.Code, tt.code, diff)
		}
	}
}

func TestSnapshotKeepsFlags(t *testing.T) {
	for flags, want := range map[uint32]string{
		0:              "018080a8b1e39fe7cb1701016303080400010101016b0001ed",
		math.MaxUint32: "018080a8b1e39fe7cb1701016303080400010105016b00ffffffff0f01ed",
	} {
		table := newTable(smallSpec("c"))
		table.Apply(1, start, Put("c", "k", nil, flags, 0, Always))
		var b bytes.Buffer
		if err := table.Snapshot()(&b); err != nil {
			t.Fatal(err)
		}
		if got := hex.EncodeToString(b.Bytes()); got != want {
			t.Errorf("snapshot with flags %d is %s, want %s", flags, got, want)
		}

		restored := New()
		if err := restore(restored, &b); err != nil {
			t.Fatal(err)
		}
		if r := restored.Read(Get("c", "k")); r.Code != op.OK || Flags(r) != flags || len(r.Bytes) != 0 {
			t.Errorf("restored item is %+v, want an empty value with flags %d", r, flags)
		}
	}
}

// Every write below leaves the value 1, so only the unique shows that it happened.
func TestCompareAndSwapFailsAfterAnyWrite(t *testing.T) {
	one := Num("c", "k", 1, 0)
	for name, ops := range map[string][][]byte{
		"put":    {Put("c", "k", []byte("1"), 0, 0, Always)},
		"update": {Update("c", "k", []byte("1"), 0)},
		"num":    {one},
		"math":   {Math("c", "k", Mul, 1, 0)},
		"count":  {Count("c", "k", Inc, 0)},
		"delete": {Del("c", "k"), one},
		"clear":  {Clear("c"), one},
	} {
		for _, snapshots := range []bool{false, true} {
			table := newTable(smallSpec("c"))
			apply := func(o []byte) op.Code {
				if snapshots {
					var b bytes.Buffer
					if err := table.Snapshot()(&b); err != nil {
						t.Fatal(err)
					}
					table = New()
					if err := restore(table, &b); err != nil {
						t.Fatal(err)
					}
				}
				return table.Apply(1, start, o).Code
			}

			apply(one)
			_, stale := CutUnique(table.Read(Gets("c", "k")))
			for _, o := range ops {
				apply(o)
			}

			value, current := CutUnique(table.Read(Gets("c", "k")))
			if code := apply(CompareAndSwap("c", "k", nil, 0, 0, stale)); code != op.Exists || string(value) != "1" {
				t.Errorf("%s, snapshots %v: value is %q, and a swap with the stale unique returned %v", name, snapshots, value, code)
			}
			if code := apply(CompareAndSwap("c", "k", nil, 0, 0, current)); code != op.OK {
				t.Errorf("%s, snapshots %v: a swap with the current unique returned %v", name, snapshots, code)
			}
		}
	}
}

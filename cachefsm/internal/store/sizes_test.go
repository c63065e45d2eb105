package store

import (
	"math"
	"testing"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"
)

func TestSizesFollowAppendsAndDeletions(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		st, err := Open(Options{})
		if err != nil {
			t.Fatal(err)
		}

		next := uint64(1)
		index := func(t *rapid.T) uint64 { return rapid.Uint64Range(0, next+2).Draw(t, "index") }
		stored := func(i uint64) (bytes int64, found bool) {
			var l raft.Log
			err := st.ReadLog(i, &l)
			return int64(len(l.Data)), err == nil
		}

		t.Repeat(map[string]func(*rapid.T){
			"append": func(t *rapid.T) {
				_ = st.StoreLog(&raft.Log{Index: next, Data: make([]byte, rapid.IntRange(0, 9).Draw(t, "size"))})
				next++
			},
			"delete the end": func(t *rapid.T) {
				if from := index(t); st.HasEntry(from) {
					_ = st.DeleteRange(from, next-1)
					next = from
				}
			},
			"install a snapshot": func(*rapid.T) {
				_ = st.DeleteRange(0, next-1)
				next += 3
			},
			"trim": func(t *rapid.T) {
				keep := index(t)
				_, _ = st.Trim(keep)
				if _, found := stored(keep - 1); found {
					t.Fatalf("entry %d was not trimmed", keep-1)
				}
			},
			"": func(t *rapid.T) {
				var after int64
				for i := next + 1; i > 0; i-- {
					bytes, found := stored(i)
					after += bytes
					if st.HasEntry(i) != found {
						t.Fatalf("HasEntry(%d) = %t", i, !found)
					}
					if got, complete := st.Size(i-1, math.MaxUint64); found && (!complete || got != after) {
						t.Fatalf("Size after %d = %d, %t, want %d", i-1, got, complete, after)
					}
					if got := st.FirstWithin(next, after); found && bytes > 0 && (got > i || st.FirstWithin(next, after-1) <= i) {
						t.Fatalf("FirstWithin(%d bytes) = %d, but entry %d is the last to fit", after, got, i)
					}
				}
			},
		})
	})
}

func TestOpenFindsSizesOfEntries(t *testing.T) {
	dir := t.TempDir()
	st, err := openQuietly(dir)
	if err != nil {
		t.Fatal(err)
	}
	for index := uint64(1); index <= 3; index++ {
		if err := st.StoreLog(&raft.Log{Index: index, Term: 1, Data: entryWith(make([]byte, 10_000))}); err != nil {
			t.Fatal(err)
		}
	}
	st.Close()

	st, err = openQuietly(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	if got, _ := st.Size(1, 3); got < 20_000 || got > 20_400 {
		t.Errorf("two entries have %d bytes, want about 20,000", got)
	}
}

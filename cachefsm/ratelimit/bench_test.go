package ratelimit

import (
	"bytes"
	"runtime"
	"testing"
	"time"
)

// fill returns a replica with the given number of keys, each debited once, and the heap bytes that it uses per key.
func fill(keys int, rates ...Rate) (r *Replica, bytesPerKey float64) {
	before := heapBytes()
	r = NewReplica()
	r.Apply(1, 0, encodeInit(Salt{1}))
	for key := range keys {
		r.Apply(2, 0, benchDebit(key, keys, rates...))
	}
	return r, (heapBytes() - before) / float64(keys)
}

func heapBytes() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

func benchDebit(key, maxKeys int, rates ...Rate) []byte {
	return encodeDebit([]Check{{Limit: "api", Key: testKey(key), Rates: rates, Cost: 1, MaxKeys: maxKeys, Now: time.Unix(1e9, 0).UTC()}}, debitTerms{})
}

func TestKeyWithOneEntryTakesAtMost100Bytes(t *testing.T) {
	const keys = 1<<15 + 1 // the index has just grown, which is the worst case
	if r, size := fill(keys, window(10, time.Minute)); size > 100 || NewClient(nil, r, nil).Stats("api").Keys != keys {
		t.Errorf("%.0f bytes per key, %+v", size, NewClient(nil, r, nil).Stats("api"))
	}
}

func BenchmarkMillionKeys(b *testing.B) {
	const keys = 1_000_000
	rate := window(10, time.Minute)
	b.Run("memory with two rates", func(b *testing.B) {
		for b.Loop() {
			_, size := fill(keys, rate, Rate{Kind: Day, N: 50})
			b.ReportMetric(size, "bytes/key")
		}
	})

	b.Run("memory", func(b *testing.B) {
		for b.Loop() {
			_, size := fill(keys, rate)
			b.ReportMetric(size, "bytes/key")
		}
	})

	b.Run("quota", func(b *testing.B) {
		quota := Rate{Kind: Month, N: 50}
		nextMonth := PeriodAt(Month, time.Unix(1e9, 0).UTC()).End
		for b.Loop() {
			before := heapBytes()
			r, size := fill(keys, quota)
			b.ReportMetric(size, "bytes/key")
			for key := range keys {
				c := Check{Limit: "api", Key: testKey(key), Rates: []Rate{quota}, Cost: 1, MaxKeys: keys, Now: nextMonth}
				r.Apply(2, 0, encodeDebit([]Check{c}, debitTerms{}))
			}
			b.ReportMetric((heapBytes()-before)/keys, "bytes/key-in-two-periods")

			start := time.Now()
			NewClient(nil, r, nil).Usage("api", PeriodAt(Month, nextMonth), 0)
			b.ReportMetric(float64(time.Since(start)), "ns/usage-page")
		}
	})

	b.Run("restore", func(b *testing.B) {
		r, _ := fill(keys, rate)
		snapshot := snapshotOf(b, r)
		for b.Loop() {
			if _, err := NewReplica().Restore(bytes.NewReader(snapshot)); err != nil {
				b.Fatal(err)
			}
		}
	})

	b.Run("debit with eviction", func(b *testing.B) {
		r, _ := fill(keys, rate)
		for key := keys; b.Loop(); key++ {
			r.Apply(2, 0, benchDebit(key, keys, rate))
		}
	})
}

func BenchmarkPeekBlockedKey(b *testing.B) {
	g := newTestGroup(b)
	checks := []Check{g.check(1, 1, window(1, time.Hour))}
	g.debit(checks...)
	b.ReportAllocs()
	for b.Loop() {
		g.Peek(checks)
	}
}

// BenchmarkPeekAssigned decides 50,000 keys that are among a million assignments.
func BenchmarkPeekAssigned(b *testing.B) {
	g := newTestGroup(b)
	key := func(n int) Key { return testKey(int(mix(uint64(n)))) }
	t := g.replica.state.openTable("api")
	for n := range 1_000_000 {
		t.settings.put(Setting{Key: key(n), Plan: "pro", Label: "customer-0000000@mail.example.org (Acme)"})
	}

	for n := range 50_000 {
		t.insert(key(n), 1, entries{{windowSeries(time.Minute), time.Hour, 1}})
	}
	checks := []Check{g.check(0, 1, window(320, time.Minute))}
	b.ReportAllocs()
	for n := 0; b.Loop(); n++ {
		checks[0].Key = key(n % 50_000)
		g.Peek(checks)
	}
}

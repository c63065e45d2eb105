//go:build simulation

package spnego

import (
	"context"
	"math"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/auth"
)

// Logins retain no memory after their tokens have expired.
func TestLoginsDoNotLeakMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replays := NewLocalReplayCache()
		b, err := newBackend("HTTP@localhost,keytab="+writeKeytab(t, validEntry), replays, nil)
		if err != nil {
			t.Fatal(err)
		}

		login := func(n int) {
			f := newTestToken(t)
			for range n {
				now := time.Now().UTC()
				f.authenticator.CTime, f.authenticator.Cusec = now.Truncate(time.Second), now.Nanosecond()/1000
				f.ticket.EndTime = now.Add(time.Hour).Truncate(time.Second)
				if got := authenticate(t, b, f.spnego()); got.Outcome != auth.Accept {
					t.Fatalf("%+v", got)
				}
				time.Sleep(time.Second) // virtual time
			}
		}

		login(2 * int(maxClockSkew/time.Second))
		before, entries := heapAlloc(), replayEntryCount(replays)
		login(negotiations)
		if grown := int64(heapAlloc()) - int64(before); grown > 1<<20 {
			t.Errorf("%d logins grew the heap by %d KiB", negotiations, grown>>10)
		}
		if now := replayEntryCount(replays); now > entries*3/2 {
			t.Errorf("replay cache has %d entries, up from %d", now, entries)
		}
	})
}

func heapAlloc() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func replayEntryCount(m *LocalReplayCache) (n int) {
	for i := range m.shards {
		n += m.shards[i].size
	}
	return n
}

func BenchmarkNegotiate(b *testing.B) {
	for name, change := range map[string]func(*testToken){
		"mutual": func(*testToken) {}, "one-sided": func(f *testToken) { f.authenticator.Cksum = gssChecksum(0) }, "SHA-2": func(f *testToken) { f.ticket.Key = randomKey(b, 20) },
	} {
		b.Run(name, func(b *testing.B) {
			back, token := newTestBackend(b, "HTTP@localhost"), newTestToken(b, change).spnego()
			back.replays, back.principalQuota = noReplayCache{}, math.MaxInt
			c := auth.Credentials{Token: token, Remote: "192.0.2.1"}
			b.ReportAllocs()

			for b.Loop() {
				if got := back.Authenticate(b.Context(), c); got.Outcome != auth.Accept {
					b.Fatal(got)
				}
			}
		})
	}
}

// noReplayCache reports every token as new, so that benchmarks can reuse one.
type noReplayCache struct{}

func (noReplayCache) AddIfAbsent(context.Context, [32]byte, time.Time) (bool, error) {
	return true, nil
}

func BenchmarkLocalReplayCache(b *testing.B) {
	m, until, n := NewLocalReplayCache(), time.Now().Add(maxClockSkew), uint64(0)
	b.ReportAllocs()
	for b.Loop() {
		n++
		if n == maxReplayEntries/2 {
			m, n = NewLocalReplayCache(), 0
		}
		m.AddIfAbsent(b.Context(), numberedKey(n), until)
	}
}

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

// Logins leave nothing behind that outlives the time in which their tokens count.
func TestMemoryStaysFlat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replays := NewMemory()
		b, err := newBackend("HTTP@localhost,keytab="+writeKeytab(t, good), replays, nil)
		if err != nil {
			t.Fatal(err)
		}
		login := func(n int) {
			f := forge(t)
			for range n {
				now := time.Now().UTC()
				f.proof.CTime, f.proof.Cusec = now.Truncate(time.Second), now.Nanosecond()/1000
				f.grant.EndTime = now.Add(time.Hour).Truncate(time.Second)
				if got := present(t, b, f.spnego()); got.Outcome != auth.Accept {
					t.Fatalf("%+v", got)
				}
				time.Sleep(time.Second) // virtual
			}
		}
		login(2 * int(longestSkew/time.Second))
		before, marks := heap(), held(replays)
		login(negotiations)
		if grown := int64(heap()) - int64(before); grown > 1<<20 {
			t.Errorf("%d logins leave %d KiB behind", negotiations, grown>>10)
		}
		if now := held(replays); now > marks*3/2 {
			t.Errorf("%d authenticators are remembered, and before it were %d", now, marks)
		}
	})
}

func heap() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

func held(m *Memory) (n int) {
	for i := range m.shards {
		n += m.shards[i].held
	}
	return n
}

func BenchmarkNegotiate(b *testing.B) {
	for name, change := range map[string]func(*forged){
		"mutual": func(*forged) {}, "one-sided": func(f *forged) { f.proof.Cksum = contextSum(0) }, "SHA-2": func(f *forged) { f.grant.Key = randomKey(b, 20) },
	} {
		b.Run(name, func(b *testing.B) {
			back, token := backend(b, "HTTP@localhost"), forge(b, change).spnego()
			back.replays, back.share = always{}, math.MaxInt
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

// always lets the same token in again, for the sake of speed.
type always struct{}

func (always) First(context.Context, [32]byte, time.Time) (bool, error) { return true, nil }

func BenchmarkMemory(b *testing.B) {
	m, until, n := NewMemory(), time.Now().Add(longestSkew), uint64(0)
	b.ReportAllocs()
	for b.Loop() {
		n++
		if n == mostMarks/2 {
			m, n = NewMemory(), 0
		}
		m.First(b.Context(), numbered(n), until)
	}
}

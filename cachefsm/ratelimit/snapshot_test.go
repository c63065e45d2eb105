package ratelimit

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Replicas that start from snapshots return the same results and evict the same keys as one that applied the whole log.
// A snapshot that is written late still holds the state of the moment at which it was captured.
func TestReplicasFromSnapshotsStayIdentical(t *testing.T) {
	g, rng := newTestGroup(t), rand.New(rand.NewPCG(1, 2))
	g.maxKeys = 600
	definitions := [][]Rate{
		{window(4, 2*time.Second)},
		{window(9, 3*time.Second), {Kind: Concurrency, N: 2}},
		{window(3, time.Second), window(20, 5*time.Second)},
		{{Kind: Day, N: 6}},
	}

	var open []Decision
	busy := window(64, 2*time.Second)
	for round := range 12 {
		fencing := encodeDebit([]Check{g.check(5000+round, 64, busy)}, debitTerms{})
		g.report(1, 1, false, busy)
		g.Do(t.Context(), fencing)
		want, write := snapshotOf(t, g.replica), g.replica.Snapshot()
		g.replicas = append(g.replicas[:1], restored(t, want))
		g.report(1, 2, false, busy)
		g.Do(t.Context(), fencing)
		g.report(1, 3, true, busy) // a debit would wait for the holder for ever, because the test controls the time

		for range 1500 {
			g.pass(time.Duration(rng.IntN(2000)) * time.Microsecond)
			switch key := rng.IntN(1 + rng.IntN(3000)); rng.IntN(20) {
			case 0:
				g.Reset(t.Context(), "api", testKey(key), g.wall)
			case 1:
				g.override(key, definitions[rng.IntN(4)])
			case 6:
				g.assign(key, []string{"", "pro", "small", "gone"}[rng.IntN(4)], strings.Repeat("x", rng.IntN(3)))
			case 7:
				c := g.check(key, 1, definitions[round%3]...)
				c.Wait = 2 * time.Second
				g.Do(t.Context(), encodeDebit([]Check{c}, debitTerms{grace: bookingGrace, ttl: time.Second, id: ReservationID(testKey(rng.IntN(300)))}))
			case 8:
				g.Settle(t.Context(), ReservationID(testKey(rng.IntN(300))), rng.Int64N(3), nil)
			case 2, 3, 4:
				if len(open) > 0 {
					g.finish(open[len(open)-1-rng.IntN(min(len(open), 50))], uint(rng.IntN(2)))
				}
			case 5:
				g.report(2, 1, true, busy, key, key+1)
			default:
				open = append(open, g.debit(g.check(key, 1+rng.Int64N(3), definitions[round%3]...)))
			}
		}

		if round%5 == 4 {
			g.pass(26 * time.Hour) // the table empties and shrinks
			g.debit(g.check(0, 1, definitions[0]...))
		}

		var late bytes.Buffer
		if err := write(&late); err != nil || !bytes.Equal(late.Bytes(), want) {
			t.Fatalf("round %d: later ops changed a captured snapshot (error %v)", round, err)
		}
		if !bytes.Equal(snapshotOf(t, g.replicas[0]), snapshotOf(t, g.replicas[1])) {
			t.Fatalf("round %d: the replicas differ", round)
		}
	}

	if g.Stats("api").Evictions == 0 {
		t.Error("the test evicted nothing")
	}
}

// goldenGroup returns a group whose log has every kind of op and an eviction.
func goldenGroup(t testing.TB) *testGroup {
	g := newTestGroup(t)
	g.maxKeys = 3
	g.Do(t.Context(), encodeInit(Salt{1, 2, 3}))
	rates := []Rate{window(10, 30*time.Second), {Kind: Day, N: 50}, {Kind: Month, N: 900}, {Kind: Concurrency, N: 2}}
	held, refunded := g.debit(g.check(1, 3, rates...)), g.debit(g.check(1, 1, rates...))
	g.debit(g.check(1, 1, rates...))
	g.finish(refunded, 1)
	g.Do(t.Context(), encodeRenew([]*Receipt{held.Receipt}))
	for key := 2; key <= 4; key++ {
		g.debit(g.check(key, 1, rates[0]))
		g.override(key, rates[:2])
	}

	g.override(3, nil)
	g.Reset(t.Context(), "api", testKey(4), g.wall)
	g.assign(2, "small", "Alice")
	g.assign(8, "pro", "")

	for id := range byte(4) { // the last two are queued
		c := g.check(2, 1, rates[0])
		c.Wait = time.Minute
		g.Do(t.Context(), encodeDebit([]Check{c}, debitTerms{grace: bookingGrace, ttl: time.Minute, id: ReservationID{id}}))
	}

	g.Settle(t.Context(), ReservationID{1}, 20, nil)
	g.report(7, 1, false, window(64, time.Second))
	g.report(7, 2, false, window(64, time.Second), 5, 6)
	g.Do(t.Context(), encodeDebit([]Check{g.check(5, 63, window(64, time.Second))}, debitTerms{})) // creates a fence
	return g
}

// The test uses virtual time, because the op of Finish includes the time that has passed since the debit.
func TestEncodingMatchesGoldenFile(t *testing.T) { synctest.Test(t, testEncodingMatchesGoldenFile) }

func testEncodingMatchesGoldenFile(t *testing.T) {
	g, r := goldenGroup(t), NewReplica()
	var got bytes.Buffer
	for i, o := range g.log {
		r.Advance(g.at)
		fmt.Fprintf(&got, "op       %x\nresult   %x\n", o, op.AppendResult(nil, r.Apply(uint64(i+1), g.at, o)))
	}

	fmt.Fprintf(&got, "snapshot %x\n", snapshotOf(t, r))
	// The sample of a large table is pseudo-random, and must be the same in every version.
	g.maxKeys = 200
	g.report(7, 3, true, window(64, time.Second))
	for key := range 400 {
		g.debit(g.check(10+key, int64(1+key%7), window(7, time.Minute)))
	}
	fmt.Fprintf(&got, "evicted  %x\n", sha256.Sum256(snapshotOf(t, g.replica)))

	wantGolden(t, "testdata/v1.golden", got.Bytes())
}

func wantGolden(t *testing.T, path string, got []byte) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the encoding differs from %s (error %v); a change needs a new version. Got:\n%s", path, err, got)
	}
}

func TestRestoreRejectsTruncatedAndLaterSnapshots(t *testing.T) {
	b := snapshotOf(t, goldenGroup(t).replica)
	for n := range b {
		if _, err := NewReplica().Restore(bytes.NewReader(b[:n])); err == nil {
			t.Fatalf("the first %d of %d bytes were accepted", n, len(b))
		}
	}
	b[0] = snapshotVersion + 1
	if _, err := NewReplica().Restore(bytes.NewReader(b)); err == nil {
		t.Error("a later version was accepted")
	}
}

func FuzzApply(f *testing.F) {
	g := goldenGroup(f)
	for _, o := range g.log {
		f.Add(o)
	}
	before := snapshotOf(f, g.replica)

	f.Fuzz(func(t *testing.T, o []byte) {
		r := restored(t, before)
		code := r.Apply(100, g.at, o).Code
		after := snapshotOf(t, r)
		if code == op.Invalid && !bytes.Equal(before, after) {
			t.Error("an invalid op changed the state")
		}
		if !bytes.Equal(after, snapshotOf(t, restored(t, after))) {
			t.Error("the state does not survive a snapshot")
		}
	})
}

func FuzzRestore(f *testing.F) {
	g := goldenGroup(f)
	f.Add(snapshotOf(f, g.replica))
	f.Fuzz(func(t *testing.T, snapshot []byte) {
		r := NewReplica()
		adopt, err := r.Restore(bytes.NewReader(snapshot))
		if err != nil {
			return
		}

		adopt()
		restored(t, snapshotOf(t, r))
		for _, o := range g.log {
			r.Advance(g.at)
			r.Apply(100, g.at, o)
		}
	})
}

func FuzzDecodeDebitResult(f *testing.F) {
	g := goldenGroup(f)
	f.Add(g.replica.Apply(100, g.at, g.log[1]).Bytes)
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, ok := decodeDebitResult(b, 1); ok && (len(r.Limits[0].Rates) == 0 || r.Limits[0].RetryAfter < 0) {
			t.Errorf("accepted %+v", r)
		}
	})
}

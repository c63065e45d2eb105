package node

import (
	"context"
	"encoding/binary"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

// debit submits one debit for a numbered key directly to the state machine, whose table holds 500 keys.
func (m *simMachine) debit(key uint32, rate ratelimit.Rate) bool {
	m.w.t.Helper()
	c := ratelimit.Check{Limit: "a", Rates: []ratelimit.Rate{rate}, Cost: 1, MaxKeys: 500, Now: time.Now()}
	binary.LittleEndian.PutUint32(c.Key[:], key)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	d, err := m.running().limitClient.Debit(ctx, []ratelimit.Check{c}, ratelimit.Terms{})
	if err != nil {
		m.w.t.Fatalf("at %v: debit on %s: %v", m.w.now(), m.name, err)
	}
	return d.Allowed
}

func TestLimitSlotsOfADeadLeaderAreFreedWithin15Seconds(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.startReady(3)
		holder, slot := w.leader("cache"), ratelimit.Rate{Kind: ratelimit.Concurrency, N: 1}
		other := w.others(holder)[0]
		holder.debit(1, slot)
		time.Sleep(20 * time.Second)
		if other.debit(1, slot) {
			w.t.Fatal("the slot of a live node was freed")
		}
		holder.crash()
		w.eventually(15*time.Second, "the slot is free", func() bool { return other.debit(1, slot) })
	})
}

func TestReloadWithAFullLimitTableKeepsLordAndCounts(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 1
		lord, rate := w.startReady(1, withDisk)[0], ratelimit.Rate{Kind: ratelimit.Window, N: 2, Period: time.Hour}
		lord.debit(0, rate)
		for key := range uint32(2100) { // enough log entries for a snapshot
			lord.debit(key, rate)
		}

		w.eventually(15*time.Second, "the cache group has a snapshot", func() bool {
			files, _ := filepath.Glob(filepath.Join(lord.cfg.Data, "cache", "snapshots", "*[0-9]", "state.bin"))
			return len(files) > 0
		})
		epoch, before := lord.epoch(), lord.running().limitClient.Stats("a")
		salt, _ := lord.running().limitClient.KnownSalt()

		lord.upgrade(300 * time.Millisecond)
		if lord.debit(0, rate) {
			w.t.Error("the blocked key was admitted after the reload")
		}

		client := lord.running().limitClient
		if got, _ := client.KnownSalt(); got != salt || !reflect.DeepEqual(client.Stats("a"), before) || before.Keys != 500 {
			w.t.Errorf("before the reload: %+v and salt %x; after it: %+v and salt %x", before, salt, client.Stats("a"), got)
		}
		w.wantLord(time.Second, lord)
		if w.wantStableLord(5*time.Second, lord); lord.epoch() != epoch {
			w.t.Errorf("epoch %d, want %d", lord.epoch(), epoch)
		}
	})
}

package connlimit

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

type closeFlag bool

func (c *closeFlag) Close() error { *c = true; return nil }

func openAccount(b *MemoryBudget, held int64) (*Account, *closeFlag) {
	closed := new(closeFlag)
	a := b.Open(closed)
	a.Add(held)
	return a, closed
}

func TestMemoryBudgetClosesStalledConnectionBeforeLargerBusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewMemoryBudget(100, 10, slog.New(slog.DiscardHandler))
		_, ordinary := openAccount(b, 10)
		a, busy := openAccount(b, 60)
		_, stalled := openAccount(b, 40)
		time.Sleep(time.Second)
		a.Progress()
		_, fresh := openAccount(b, 20)
		if *ordinary || *busy || !*stalled || *fresh {
			t.Errorf("closed: ordinary %v, busy %v, stalled %v, fresh %v; want only stalled", *ordinary, *busy, *stalled, *fresh)
		}
	})
}

func TestMemoryBudgetCountsRequestsThatOutliveTheirConnection(t *testing.T) {
	b := NewMemoryBudget(100, 10, slog.New(slog.DiscardHandler))
	evicted, _ := openAccount(b, 101)
	small, _ := openAccount(b, 10)
	large, _ := openAccount(b, 11)
	if !small.HasRoom() || large.HasRoom() {
		t.Errorf("HasRoom = %v within the allowance and %v above it, want true and false", small.HasRoom(), large.HasRoom())
	}
	if evicted.Add(-101); !large.HasRoom() {
		t.Error("no room after the requests of the closed connection have ended")
	}
}

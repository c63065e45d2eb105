package connlimit

import (
	"fmt"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

type closeFlag bool

func (c *closeFlag) Close() error { *c = true; return nil }

func openAccount(b *MemoryBudget, held int64) (*Account, *closeFlag) {
	closed := new(closeFlag)
	a := b.Open(closed, nil)
	a.Add(held)
	return a, closed
}

func TestMemoryBudgetClosesStalledConnectionBeforeLargerBusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewMemoryBudget(100, 10, slog.New(slog.DiscardHandler))
		_, ordinary := openAccount(b, 10)
		a, busy := openAccount(b, 60)
		_, stalled := openAccount(b, 40)
		time.Sleep(2 * minScoredTime)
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

func TestMemoryBudgetClosesConnectionsOfCostliestPeer(t *testing.T) {
	for name, attacker := range map[string]func(i int) string{
		"one IPv4 address": func(int) string { return "192.0.2.1" },
		"one IPv6 network": func(i int) string { return fmt.Sprintf("2001:db8::%x", i) },
	} {
		synctest.Test(t, func(t *testing.T) {
			b := NewMemoryBudget(1000, 10, slog.New(slog.DiscardHandler))
			quiet := new(closeFlag)
			b.Open(quiet, &net.TCPAddr{IP: net.ParseIP("192.0.2.2")}).Add(20)
			time.Sleep(time.Hour)

			for i := range 100 {
				b.Open(new(closeFlag), &net.TCPAddr{IP: net.ParseIP(attacker(i))}).Add(14)
			}

			if closed, _ := b.Overloads.Load(); *quiet || closed != 30 {
				t.Errorf("%s: quiet connection closed: %v, closed in total: %d; want false and 30", name, *quiet, closed)
			}
		})
	}
}

package cron

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestUniqueJobWaitsForInheritedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		var inherited atomic.Int32
		inherited.Store(1)
		r := New([]Job{b.job("-1 -1 -1 -1 -1 backup", func(j *Job) { j.Unique = true })}, Deps{
			Run: b.run, Log: slog.New(slog.DiscardHandler), Inherited: func(Job) int { return int(inherited.Load()) },
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go r.Run(ctx, func() {})
		time.Sleep(150 * time.Second)
		if _, err := r.RunNow("backup"); !errors.Is(err, ErrBusy) {
			t.Errorf("RunNow = %v, want ErrBusy", err)
		}
		if s := r.Status()[0]; len(s.Runs) != 0 || s.Running != 1 {
			t.Errorf("%d runs started and %d are running, want only the inherited one", len(s.Runs), s.Running)
		}
		inherited.Store(0)
		time.Sleep(2 * time.Second)
		if runs := r.Status()[0].Runs; len(runs) != 1 {
			t.Errorf("%d runs after the inherited one exited, want 1", len(runs))
		}
	})
}

// slowClaims is a Coordinator of a permanent lord whose claims take ten seconds.
type slowClaims struct{}

func (slowClaims) Lordship(string) (context.Context, uint64, bool) {
	return context.Background(), 1, true
}
func (slowClaims) Unclaim(string, uint64, string, time.Time)     {}
func (slowClaims) LastClaim(string, string, time.Time) time.Time { return time.Time{} }

func (slowClaims) Claim(context.Context, string, uint64, string, time.Time) (bool, error) {
	time.Sleep(10 * time.Second)
	return true, nil
}

func TestRunNowRefusesUniqueJobWhileItIsClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		job := b.job("-1 -1 -1 -1 -1 backup", func(j *Job) { j.Unique, j.Legion = true, "blue" })
		r := New([]Job{job}, Deps{Run: b.run, Log: slog.New(slog.DiscardHandler), Coordinator: slowClaims{}})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go r.Run(ctx, func() {})
		time.Sleep(5 * time.Second)
		if _, err := r.RunNow("backup"); !errors.Is(err, ErrBusy) {
			t.Errorf("RunNow = %v, want ErrBusy", err)
		}
		time.Sleep(10 * time.Second)
	})
}

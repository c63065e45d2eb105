package apiserver

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/host"
)

// callThrough passes a request that takes delay through g.
func callThrough(ctx context.Context, g *Gate, gated bool, delay time.Duration) error {
	rt := host.Route{Gated: gated, Handle: func(r *host.Request) (any, error) {
		select {
		case <-time.After(delay):
			return nil, nil
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	}}
	_, err := g.Guard([]host.Route{rt})[0].Handle(&host.Request{Request: httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil)})
	return err
}

func stop(g *Gate) {
	ctx, cancel := context.WithCancel(context.Background())
	_ = g.Run(ctx, cancel)
}

func TestReloadDrainsThenRefuses(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{time.Millisecond: time.Millisecond, time.Minute: drainTimeout} {
		synctest.Test(t, func(t *testing.T) {
			g := NewGate(false, func() bool { return true })
			result := make(chan error)
			go func() { result <- callThrough(t.Context(), g, true, delay) }()
			synctest.Wait()
			start := time.Now()
			if stop(g); time.Since(start) != want {
				t.Errorf("Run returned after %v, want %v", time.Since(start), want)
			}
			if err := callThrough(t.Context(), g, true, 0); !errors.Is(err, errReloading) {
				t.Errorf("gated route after the close: %v", err)
			}
			if err := callThrough(t.Context(), g, false, 0); err != nil {
				t.Errorf("route without the gate after the close: %v", err)
			}
			if err := <-result; errors.Is(err, context.Canceled) != (delay > drainTimeout) {
				t.Errorf("operation in flight: %v", err)
			}
		})
	}
}

func TestResumedGateOpensInRunAndStaysOpenInShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGate(true, func() bool { return false })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := callThrough(ctx, g, true, 0); !errors.Is(err, errReloading) || ctx.Err() == nil {
			t.Errorf("before Run: %v, want a refusal at the deadline", err)
		}
		stop(g)
		if err := callThrough(t.Context(), g, true, 0); err != nil {
			t.Errorf("in a shutdown: %v", err)
		}
	})
}

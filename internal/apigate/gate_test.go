package apigate

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// slowNode takes delay to perform a cache operation. It panics if a limit check reaches it.
type slowNode struct {
	api.Node
	delay time.Duration
}

func (n slowNode) Cache(context.Context, api.CacheRequest) (api.CacheResponse, error) {
	time.Sleep(n.delay)
	return api.CacheResponse{}, nil
}

func (slowNode) Limiter() api.Limiter { return nil }

func stop(g *Gate) {
	ctx, cancel := context.WithCancel(context.Background())
	_ = g.Run(ctx, cancel)
}

func TestReloadDrainsThenRefuses(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{time.Millisecond: time.Millisecond, time.Minute: drainTimeout} {
		synctest.Test(t, func(t *testing.T) {
			g := New(slowNode{delay: delay}, false, func() bool { return true })
			result := make(chan error)
			go func() { _, err := g.Cache(t.Context(), api.CacheRequest{}); result <- err }()
			synctest.Wait()
			start := time.Now()
			if stop(g); time.Since(start) != want {
				t.Errorf("Run returned after %v, want %v", time.Since(start), want)
			}
			if _, err := g.Cache(t.Context(), api.CacheRequest{}); !errors.Is(err, errReloading) {
				t.Errorf("cache operation after the close: %v", err)
			}
			if _, err := g.Limiter().Check(t.Context(), "l", api.LimitCheckRequest{}); !errors.Is(err, errReloading) {
				t.Errorf("limit check after the close: %v", err)
			}
			if err := <-result; err != nil {
				t.Errorf("operation in flight: %v", err)
			}
		})
	}
}

func TestResumedGateOpensInRunAndStaysOpenInShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(slowNode{}, true, func() bool { return false })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := g.Cache(ctx, api.CacheRequest{}); !errors.Is(err, errReloading) || ctx.Err() == nil {
			t.Errorf("before Run: %v, want a refusal at the deadline", err)
		}
		stop(g)
		if _, err := g.Cache(t.Context(), api.CacheRequest{}); err != nil {
			t.Errorf("in a shutdown: %v", err)
		}
	})
}

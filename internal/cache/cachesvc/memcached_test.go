package cachesvc

import (
	"log/slog"
	"testing"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

func TestMemcachedWritesCountInUsage(t *testing.T) {
	spec, clock := cache.Spec{Name: "c", Items: 1}, memnet.NewClock(1, 0)
	group := cachefsm.NewLocalStore(cache.New(), clock)
	if _, err := group.Do(t.Context(), cache.Define(spec)); err != nil {
		t.Fatal(err)
	}
	service := New([]cache.Spec{spec}, clock, slog.New(slog.DiscardHandler))
	service.SetGroup(group, knownLeader)
	store, add := service.MemcachedStore("c"), cache.Put("c", "k", nil, 0, 0, cache.IfAbsent)
	if r, err := store.Do(t.Context(), add); err != nil || r.Code != op.OK || service.Usage("c").Changes != 1 {
		t.Errorf("result %+v, error %v, usage %+v", r, err, service.Usage("c"))
	}
}

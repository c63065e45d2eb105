package cachesvc

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/memnet"
)

func TestMemcachedWritesFailWhileANodeIsOutdated(t *testing.T) {
	spec, clock := cache.Spec{Name: "c", Items: 1}, memnet.NewClock(1, 0)
	group := cachefsm.NewLocalStore(cache.New(), clock)
	if _, err := group.Do(t.Context(), cache.Define(spec)); err != nil {
		t.Fatal(err)
	}
	service := New([]cache.Spec{spec}, clock, slog.New(slog.DiscardHandler))
	service.SetGroup(group)
	outdated := "n2"
	store, add := service.MemcachedStore("c", func() string { return outdated }), cache.Put("c", "k", nil, 0, 0, cache.IfAbsent)

	if _, err := store.Do(t.Context(), add); err == nil || !strings.Contains(err.Error(), "node n2") {
		t.Errorf("error is %v, want one that names n2", err)
	}
	outdated = ""
	if r, err := store.Do(t.Context(), add); err != nil || r.Code != op.OK || service.Usage("c").Changes != 1 {
		t.Errorf("after the upgrade: result %+v, error %v, usage %+v", r, err, service.Usage("c"))
	}
}

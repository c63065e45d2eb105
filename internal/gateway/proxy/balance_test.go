package proxy

import (
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

func TestWorkerPoolSpreadsShareOfUnavailableWorker(t *testing.T) {
	c := &workerPool{Group: new(Group), workers: []*worker{{addr: "a", ready: true}, {addr: "b"}, {addr: "c", ready: true}}}
	got := map[string]int{}
	for range 30 {
		got[c.leastLoaded().addr]++
	}
	if want := map[string]int{"a": 15, "c": 15}; !maps.Equal(got, want) {
		t.Errorf("requests per worker: %v, want %v", got, want)
	}
}

// With little traffic, a failure is forgotten before the next request, so each turn of a dead upstream causes a retry.
func TestRetriesAreSpreadEvenly(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	p := New(Config{ConnectTimeout: 20 * time.Second, Timeout: 20 * time.Second}, spool.New(0), log.Warn)
	defer p.Close()
	dir := t.TempDir()
	var to []UpstreamConfig

	for _, name := range []string{"a", "dead1", "dead2", "b", "c"} {
		if len(name) == 1 {
			startFakeWorker(t, dir+"/"+name, name).ready.Store(true)
		}
		to = append(to, UpstreamConfig{Target: "http:" + dir + "/" + name})
	}

	group, err := p.NewGroup("http-to", to)
	if err != nil {
		t.Fatal(err)
	}

	site := gatewaytest.NewRouter(t, router.Registry{Handler: group.Serve}, router.Config{}, log)
	got := map[string]int{}
	for range 30 {
		clear(p.down)
		got[gatewaytest.Do(site, "GET", "/").Body.String()]++
	}

	if want := map[string]int{"a": 10, "b": 10, "c": 10}; !maps.Equal(got, want) {
		t.Errorf("requests per upstream: %v, want %v", got, want)
	}
}

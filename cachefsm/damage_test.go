package cachefsm

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/damage"
	"github.com/cohortd/cohort/cachefsm/internal/store"
	"github.com/cohortd/cohort/cachefsm/op"
)

func mustSucceed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func wantDamage(t *testing.T, err error, path string) {
	t.Helper()
	if found, ok := errors.AsType[*damage.Error](err); !ok || found.Path != path || strings.Contains(err.Error(), "\n") {
		t.Errorf("got %v, want one line about damage of %s", err, path)
	}
}

// A reload does not read the entries and the snapshot in advance, but reports their damage like a start.
func TestStartAndReloadReportDamagedFile(t *testing.T) {
	for _, pattern := range []string{"log.db", "snapshots/*/state.bin"} {
		o := Options{Name: "cache", ID: "n1", Dir: t.TempDir(), StateMachine: cache.New()}
		o.setDefaults()
		d, err := store.Open(o.storeOptions())
		mustSucceed(t, err)

		_, trans := raft.NewInmemTransport("n1")
		sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, 1, 1, singleVoterConfig("n1", "n1"), 1, trans)
		mustSucceed(t, err)
		data := append([]byte{op.FormatLevel}, "intact"...)
		_, err = sink.Write(data)
		entries := []*raft.Log{{Index: 2, Term: 1, Data: entryOf(1, chunkOf("a", 1, data))}, {Index: 3, Term: 1, Data: entryOf(2)}}
		mustSucceed(t, err, sink.Close(), d.StoreLogs(entries), d.Close())

		paths, _ := filepath.Glob(filepath.Join(o.Dir, pattern))
		b, err := os.ReadFile(paths[0])
		mustSucceed(t, err, os.WriteFile(paths[0], bytes.ReplaceAll(b, []byte("intact"), []byte("broken")), 0o600))

		_, err = OpenOffline(o)
		wantDamage(t, err, paths[0])
		_, err = Open(o)
		wantDamage(t, err, paths[0])

		o.RestoreInBackground = true
		g, err := Open(o)
		if err == nil {
			err = g.Run(t.Context(), func() {})
		}
		wantDamage(t, err, paths[0])
	}
}

func TestRunReportsLogTruncatedWhileOpen(t *testing.T) {
	o := Options{Name: "cache", ID: "n1", Dir: t.TempDir(), Timeout: 10 * time.Millisecond, StateMachine: cache.New()}
	g, err := Open(o)
	mustSucceed(t, err)
	done := make(chan error, 1)
	go func() { done <- g.Run(t.Context(), func() {}) }()

	mustSucceed(t, g.Bootstrap([]string{"n1"}))
	_, err = g.Do(t.Context(), cache.Define(cache.Spec{Name: "c", Items: 10}))
	path := filepath.Join(o.Dir, "log.db")
	mustSucceed(t, err, os.Truncate(path, 0))
	if _, err := g.Do(t.Context(), inc("k")); err == nil {
		t.Error("a write was acknowledged")
	}
	wantDamage(t, <-done, path)
}

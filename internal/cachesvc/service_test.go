package cachesvc

import (
	"context"
	"encoding/binary"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
)

// racingStore is a store in which somebody counts whenever it was read.
type racingStore struct{ Store }

func (b racingStore) Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error) {
	r, err := b.Store.Read(ctx, o, linearizable)
	if err == nil {
		_, err = b.Do(ctx, cache.Math("c", "k", cache.Inc, 1, 0))
	}
	return r, err
}

// While one node takes over a cache of uWSGI the others count in it already.
func TestImportAddsToConcurrentIncrements(t *testing.T) {
	group := cachefsm.NewLocal(cache.New(), clock.System{})
	if r, err := group.Do(t.Context(), cache.Define(cache.Spec{Name: "c", Items: 10})); err != nil || r.Code != op.OK {
		t.Fatal(r, err)
	}
	item := uwsgi.Item{Key: "k", Number: true, Value: binary.LittleEndian.AppendUint64(nil, 7)}
	for range 2 { // the second time it is there
		if err := storeItem(t.Context(), racingStore{group}, "c", item, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	if r, err := group.Read(t.Context(), cache.Get("c", "k"), true); err != nil || r.Num != 9 {
		t.Errorf("the number is %+v, %v, want 7 and the two that were counted", r, err)
	}
}

// Whose ini has other sizes hears of it: the last one to start has the last word.
func TestSpecMismatchIsLoggedOnce(t *testing.T) {
	spec := cache.Spec{Name: "c", Items: 10, BlockSize: 100, KeySize: 50}
	group := cachefsm.NewLocal(cache.New(), clock.System{})
	var log strings.Builder
	c := New([]cache.Spec{spec}, clock.System{}, slog.New(slog.NewTextHandler(&log, nil)))
	c.group = group
	for _, items := range []int{10, 99, 99} {
		spec.Items = items
		if r, err := group.Do(t.Context(), cache.Define(spec)); err != nil || r.Code != op.OK {
			t.Fatal(r, err)
		}
		c.warnOnSpecMismatch(t.Context())
	}
	if n := strings.Count(log.String(), "items=99"); n != 1 {
		t.Errorf("the log says it %d times:\n%s", n, &log)
	}
}

// Whatever the API is asked for is refused, or is an op that the table understands, and every result has an answer.
func FuzzCacheRequest(f *testing.F) {
	f.Add("inc", "c", "k", []byte(nil), int64(-5), true, int64(time.Hour))
	f.Add("set", "c", "", []byte("v"), int64(0), false, int64(-1))
	f.Add("clear", "nosuch", "k", []byte(nil), int64(0), false, int64(0))
	f.Fuzz(func(t *testing.T, verb, name, key string, value []byte, amount int64, hasAmount bool, expires int64) {
		req := api.CacheRequest{Verb: verb, Cache: name, Key: key, Value: value, Expires: time.Duration(expires)}
		if hasAmount {
			req.Amount = &amount
		}
		o, err := encodeRequest(name, req)
		if err != nil {
			return
		}
		table := cache.New()
		table.Apply(1, time.Minute, cache.Define(cache.Spec{Name: "c", Items: 1}))
		for range 2 {
			r := table.Apply(2, time.Minute, o)
			if r.Code == op.Invalid {
				t.Fatalf("%+v became %x, which the table does not understand", req, o)
			}
			if a, err := toResponse(req, r); err == nil && r.Code == op.OK && !a.Found {
				t.Errorf("%+v came to %+v and is answered %+v", req, r, a)
			}
		}
	})
}

package cachesvc

import (
	"context"
	"encoding/binary"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// racingStore increments the counter "k" after every read, to simulate a concurrent client.
type racingStore struct{ Store }

func (s racingStore) Read(ctx context.Context, o []byte, linearizable bool) (op.Result, error) {
	r, err := s.Store.Read(ctx, o, linearizable)
	if err == nil {
		_, err = s.Do(ctx, cache.Math("c", "k", cache.Inc, 1, 0))
	}
	return r, err
}

// Other nodes may increment a counter while one node imports it from uWSGI. No increment is lost.
func TestImportAddsToConcurrentIncrements(t *testing.T) {
	group := cachefsm.NewLocalStore(cache.New(), clock.System{})
	if r, err := group.Do(t.Context(), cache.Define(cache.Spec{Name: "c", Items: 10})); err != nil || r.Code != op.OK {
		t.Fatal(r, err)
	}

	item := uwsgi.Item{Key: "k", Number: true, Value: binary.LittleEndian.AppendUint64(nil, 7)}
	for range 2 { // the second import finds the key and skips it
		if err := storeItem(t.Context(), racingStore{group}, "c", item, 0, time.Now()); err != nil {
			t.Fatal(err)
		}
	}

	if r, err := group.Read(t.Context(), cache.Get("c", "k"), true); err != nil || r.Num != 9 {
		t.Errorf("counter = %+v, %v, want 9: the imported 7 plus two increments", r, err)
	}
}

// When another node redefines a cache with different sizes, this node logs the mismatch once.
func TestSpecMismatchIsLoggedOnce(t *testing.T) {
	spec := cache.Spec{Name: "c", Items: 10, BlockSize: 100, KeySize: 50}
	group := cachefsm.NewLocalStore(cache.New(), clock.System{})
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
		t.Errorf("mismatch logged %d times, want once:\n%s", n, &log)
	}
}

// Every API request is either rejected or encoded as a valid operation, and every result converts to a response.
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
				t.Fatalf("%+v became %x, which the state machine rejects as invalid", req, o)
			}
			if a, err := toResponse(req, r); err == nil && r.Code == op.OK && !a.Found {
				t.Errorf("request %+v with result %+v has response %+v", req, r, a)
			}
		}
	})
}

func TestImportedNumberDoesNotGainMathInitial(t *testing.T) {
	group := cachefsm.NewLocalStore(cache.New(), clock.System{})
	if r, err := group.Do(t.Context(), cache.Define(cache.Spec{Name: "c", Items: 10, MathInitial: 100})); err != nil || r.Code != op.OK {
		t.Fatal(r, err)
	}
	if err := storeItems(t.Context(), group, "c", []uwsgi.Item{{Key: "k", Number: true, Value: binary.LittleEndian.AppendUint64(nil, 107)}}); err != nil {
		t.Fatal(err)
	}
	if r, err := group.Read(t.Context(), cache.Get("c", "k"), true); err != nil || r.Num != 107 {
		t.Errorf("counter = %+v, %v, want 107", r, err)
	}
}

func TestImportMustFitMaxBytes(t *testing.T) {
	items := []uwsgi.Item{{Key: "a", Value: []byte("123")}, {Key: "b", Value: []byte("456")}}
	spec := cache.Spec{Name: "c", Items: 10, MaxBytes: 10, BlockSize: 8}
	if err := checkCapacity(items, 2, spec); err != nil {
		t.Errorf("exact fit: %v", err)
	}
	if err := checkCapacity(items, 3, spec); err == nil || !strings.Contains(err.Error(), "maxbytes=") {
		t.Errorf("one byte too many: got %v, want an error that names maxbytes=", err)
	}
}

func TestNoticeIsOnlyForDefaultMaxBytes(t *testing.T) {
	spec := cache.Spec{Name: "c", Items: 100, BlockSize: 1 << 20, NodeLocal: true}
	svc := New([]cache.Spec{spec}, clock.System{}, slog.New(slog.DiscardHandler))
	svc.SetGroup(cachefsm.NewLocalStore(cache.New(), nil), knownLeader)
	apply := func(o []byte, code op.Code, notices int) {
		t.Helper()
		r, _ := svc.local.Do(t.Context(), o)
		var status api.Status
		svc.fillStatus(&status)
		if r.Code != code || len(status.Notices) != notices {
			t.Fatalf("got %v and notices %v with %+v, want %v and %d notices", r.Code, status.Notices, status.Caches, code, notices)
		}
	}

	apply(cache.Define(spec), op.OK, 0)
	value := make([]byte, spec.BlockSize)
	for i := range 62 {
		apply(cache.Set("c", strconv.Itoa(i), value, 0), op.OK, 0)
	}
	apply(cache.Set("c", "last", value, 0), op.OK, 1)
	apply(cache.Set("c", "excess", value, 0), op.Full, 1)

	spec.MaxBytes = cache.DefaultMaxBytes
	apply(cache.Define(spec), op.OK, 0)
	apply(cache.Set("c", "excess", value, 0), op.Full, 0)

	spec.MaxBytes = cache.Unbounded
	apply(cache.Define(spec), op.OK, 0)
	apply(cache.Set("c", "excess", value, 0), op.OK, 0)
}

func knownLeader() string { return "n1" }

func TestLocalReadReportsCacheThatLeaderLacksAsNotCreated(t *testing.T) {
	svc := New([]cache.Spec{{Name: "c", Items: 1}}, clock.System{}, slog.New(slog.DiscardHandler))
	svc.SetGroup(cachefsm.NewLocalStore(cache.New(), clock.System{}), knownLeader)

	_, err := svc.Do(t.Context(), api.CacheRequest{Verb: "get", Key: "k", Local: true})
	if err == nil || !strings.Contains(err.Error(), "has not been created") {
		t.Errorf("got %v, want an error that says that the cache has not been created", err)
	}
}

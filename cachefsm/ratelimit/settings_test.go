package ratelimit

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

func TestChangeOfPlanKeepsCountsAndAnOverrideAppliesOnTop(t *testing.T) {
	g, own := newTestGroup(t), window(2, time.Minute)
	g.want(g.check(1, 2, own), true, 0)
	g.assign(1, "pro", "Alice")
	g.want(g.check(1, 1, own), true, 3197)

	edited := g.check(1, 1, own)
	edited.Plans = Plans{}.Add("pro", []Rate{window(10, time.Minute)})
	g.want(edited, true, 6)
	g.override(1, []Rate{window(5, time.Minute)})
	g.want(g.check(1, 1, own), true, 0)

	g.override(1, nil)
	g.assign(1, "removed", "")
	if d := g.want(g.check(1, 1, own), false, 0); d.Limits[0].Rates[0].Rate != own {
		t.Errorf("an unknown plan has the rate %+v", d.Limits[0].Rates[0].Rate)
	}
	if got := g.Setting("api", testKey(1)); got.Label != "Alice" || !maps.Equal(g.Stats("api").Plans, map[string]int{"removed": 1}) {
		t.Errorf("got %+v and %+v", got, g.Stats("api"))
	}
}

func TestAssignedKeyIsNotEvicted(t *testing.T) {
	g, own := newTestGroup(t), window(2, time.Minute)
	g.maxKeys = 2
	g.debit(g.check(1, 1, own))
	g.assign(1, "pro", "")
	g.assign(2, "pro", "")
	g.debit(g.check(2, 1, own))
	for key := range 50 {
		g.debit(g.check(10+key, 2, own))
	}
	g.want(g.check(1, 1, own), true, 3198)
	g.want(g.check(2, 1, own), true, 3198)
}

func TestPlanScalesTheAllowance(t *testing.T) {
	for plan, allowance := range map[string]int{"pro": 50, "small": 0, "removed": 5} {
		runCluster(t, perMinute, func(c *testCluster) {
			a, b := c.node(""), c.busyNode()
			a.assign(1, plan, "")
			b.isolate()
			want(c, "from memory", b.fromMemory(1, 1000), allowance)
			if n := a.peek(1).N; allowance > 0 {
				want(c, "all of the rate is allowed", a.debit(1, n-int64(allowance)+1).Allowed, false)
				want(c, "the rest is allowed", a.debit(1, n-int64(allowance)).Allowed, true)
			}
		})
	}
}

func TestSettingsMatchAMapAndAreListedInPages(t *testing.T) {
	g, rng, model := newTestGroup(t), rand.New(rand.NewPCG(1, 2)), map[Key]Setting{}
	for range 3000 {
		s := Setting{Key: Key{byte(255 * rng.IntN(2)), byte(253 + rng.IntN(3)), 1, byte(rng.IntN(40))}, Plan: []string{"", "a", "b"}[rng.IntN(3)]}
		if err := g.Assign(t.Context(), "api", []Setting{s}); err != nil {
			t.Fatal(err)
		}
		if model[s.Key] = s; s.Plan == "" {
			delete(model, s.Key)
		}
	}

	wantAll := slices.SortedFunc(maps.Values(model), func(a, b Setting) int { return bytes.Compare(a.Key[:], b.Key[:]) })
	client := NewClient(g, restored(t, snapshotOf(t, g.replica)), nil)
	var all []Setting
	for page := client.Settings("api", Key{}, 7); len(page) > 0; page = client.Settings("api", all[len(all)-1].Key, 7) {
		all = append(all, page...)
	}

	if plans := client.Stats("api").Plans; !reflect.DeepEqual(all, wantAll) || plans["a"]+plans["b"] != len(model) {
		t.Errorf("listed %d settings and counted %v, want %d", len(all), plans, len(model))
	}
}

func TestAssignChangesAllKeysOrNone(t *testing.T) {
	g := newTestGroup(t)
	g.assign(1, "a", "")
	batch := []Setting{{Key: testKey(1), Plan: "b"}, {Key: testKey(2), Plan: "b", Label: string(make([]byte, MaxLabel+1))}}
	if err := g.Assign(t.Context(), "api", batch); !errors.Is(err, ErrInvalid) {
		t.Errorf("long label: %v", err)
	}

	g.replica.state.table("api").settings.len, batch[1].Label = MaxSettings, ""
	if err := g.Assign(t.Context(), "api", batch); !errors.Is(err, ErrTooManySettings) || g.Setting("api", testKey(1)).Plan != "a" {
		t.Errorf("full table: %v, %+v", err, g.Setting("api", testKey(1)))
	}
	if err := g.assign(1, "b", ""); err != nil {
		t.Errorf("change in a full table: %v", err)
	}
}

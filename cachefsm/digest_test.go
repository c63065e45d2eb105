package cachefsm

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/certstore"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

func hashOf(t testing.TB, c digestCapture) Digest {
	t.Helper()
	d, err := c.hash(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// randomLog applies random entries to two replicas, of which only the second ever restarts.
type randomLog struct {
	*rand.Rand
	t                  *testing.T
	replayed, restored *fsm
	index              uint64
	at                 time.Duration
	seqs               map[string]uint64
}

func pick[T any](l *randomLog, from ...T) T { return from[l.IntN(len(from))] }

// Do commits o as one entry from a random client. It implements ratelimit.Group.
func (l *randomLog) Do(_ context.Context, o []byte) (op.Result, error) {
	l.index++
	l.at += time.Duration(l.IntN(300)) * time.Millisecond
	if l.IntN(40) == 0 {
		l.at += pick(l, 5*time.Second, 25*time.Minute, sessionIdleTimeout-time.Second)
	}
	client := fmt.Sprint("client", l.IntN(1+l.IntN(40)))
	l.seqs[client] += pick[uint64](l, 1, 1, 1, 1, 7, dedupWindow-3)
	chunks := slices.Repeat([][]byte{chunkOf(client, l.seqs[client], o)}, pick(l, 1, 1, 2)) // a retry
	l.restored.apply(l.index, l.at, chunks...)
	return l.replayed.apply(l.index, l.at, chunks...).results[0], nil
}

// cacheWorkload returns a state machine as in the cache group, and a function that commits one random op to l.
func cacheWorkload(l *randomLog) (StateMachine, func()) {
	state := NewCacheState()
	locks, limits := state.Locks, state.Limits
	client := ratelimit.NewClient(l, limits, nil)
	var receipt *ratelimit.Receipt

	return state, func() {
		ctx, name, key := l.t.Context(), pick(l, "a", "a", "b"), fmt.Sprint("k", l.IntN(80))
		value, ttl := []byte(fmt.Sprint(l.IntN(1000))), pick(l, 0, 0, time.Second, 2*time.Minute, 2*time.Hour)
		n := l.IntN(12)
		token, path, limitKey := fmt.Sprint("t", n), fmt.Sprint("s/", n%3, "/", n), ratelimit.Key{byte(n)}
		rates := pick(l,
			[]ratelimit.Rate{{Kind: ratelimit.Window, N: 3, Period: time.Minute}, {Kind: ratelimit.Concurrency, N: 2}},
			[]ratelimit.Rate{{Kind: ratelimit.Day, N: 5}})

		switch l.IntN(12) {
		case 0:
			l.Do(ctx, cache.Define(cache.Spec{Name: name, Items: pick(l, 5, 70, 70), FailOpen: n == 0}))
		case 1, 2, 3, 4, 5:
			l.Do(ctx, pick(l, cache.Set(name, key, value, ttl), cache.Update(name, key, value, ttl), cache.Num(name, key, 7, ttl),
				cache.Math(name, key, cache.Inc, 1, ttl), cache.Del(name, key), cache.Put(name, key, value, uint32(n), ttl, cache.Always),
				cache.Touch(name, key, ttl-1), cache.Count(name, key, cache.Inc, 9)))
		case 6, 7:
			lock := davlock.Lock{Token: token, Path: path, Shared: n%2 == 0, TTL: ttl}
			l.Do(ctx, pick(l, davlock.Fence(), davlock.Create(locks.Fence(), lock), davlock.Create(locks.Fence(), lock),
				davlock.Refresh(token, path, "", ttl), davlock.Unlock(token, path, ""), davlock.Drop(locks.Fence(), "s/1", true)))
		case 8, 9:
			d, err := client.Debit(ctx, []ratelimit.Check{{Limit: name, Key: limitKey, Rates: rates, Cost: 1, MaxKeys: 6, Now: time.Unix(1.8e9, int64(l.at))}}, ratelimit.Terms{})
			if err != nil {
				l.t.Fatal(err)
			}
			receipt = d.Receipt
		case 10:
			pick(l, func() { client.Set(ctx, name, ratelimit.Setting{Key: limitKey, Override: rates}) }, func() { client.Set(ctx, name, ratelimit.Setting{Key: limitKey}) },
				func() { client.Reset(ctx, name, limitKey, time.Now()) }, func() { client.Finish(ctx, receipt, []int64{0}) })()
		default:
			l.Do(ctx, pick(l, cache.Clear("b"), nil, value))
		}
	}
}

// controlWorkload is like cacheWorkload, for the control group.
func controlWorkload(l *randomLog) (StateMachine, func()) {
	state := NewControlState()
	leases, events := state.Leases, state.History
	return state, func() {
		legion, node, at := pick(l, "blue", "red"), pick(l, "a", "b", "c"), time.Unix(l.Int64N(100), 0)
		s := leases.State(legion)
		grant := lord.Grant(legion, node, l.Uint64N(3), s.VacancyIndex, lord.Defaults())
		renew := lord.Renew(s.Holder, s.Incarnation, lord.Renewal{Legion: legion, Epoch: s.Epoch, Seq: s.RenewSeq + 1})

		ops := [][]byte{
			grant, grant, grant, renew, renew, renew, lord.Handover(legion, s.Epoch, node), lord.Revoke(legion, s.Epoch),
			lord.Release(legion, s.Epoch, s.Incarnation, pick(l, lord.Planned, lord.Dead, lord.Failed)), lord.Expire(legion, s.Epoch, s.RenewIndex),
			lord.AddRun(legion, node, s.Incarnation, time.Time{}, lord.Run{Scheduled: at, Until: at, Started: at, Epoch: s.Epoch, Outcome: lord.RunRunning}),
			lord.FinishRun(legion, node, lord.Run{Scheduled: at, Until: at, Started: at, Epoch: s.Epoch, Outcome: lord.RunFailed}),
			lord.SetSchedule(legion, node, s.Epoch, 0, 1, at), lord.DisableJob(legion, node, at.Unix()%2 == 0, at),
			lord.StartHoldDown(legion, s.Epoch, 1, true), lord.EndHoldDown(legion, node, s.Standing.HoldDowns[node]),
			lord.Prefer(legion, s.Epoch, node), lord.ClearStanding(legion, node), lord.NewEra(l.index),
		}

		now, member := time.Unix(1.8e9, int64(l.at)), history.Member{ID: node, Name: "node " + node, Voter: l.IntN(2) == 0, Down: l.IntN(2) == 0}
		ops = append(ops, history.SetClock(now), history.SetMember(member, now), history.RemoveMember(node, now),
			history.Record(history.Event{Kind: history.Leave, Time: now, Node: node, Token: l.Uint64N(20)}),
			lord.WithCause(lord.Release(legion, s.Epoch, s.Incarnation, lord.Dead), string(history.Restart)))
		for _, c := range events.Changes() {
			ops = append(ops, history.Publish(c, now, "old", pick(l, "", "new")))
		}
		l.Do(l.t.Context(), pick(l, ops...))
	}
}

// A replica that restarts from its own snapshots, or installs those of a peer, has the digest of one that applied the
// whole log. Each digest is hashed late, after further entries.
func TestDigestAfterRestoreEqualsDigestAfterReplay(t *testing.T) {
	for name, workload := range map[string]func(*randomLog) (StateMachine, func()){"cache": cacheWorkload, "control": controlWorkload} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(20) {
				l := &randomLog{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, seqs: map[string]uint64{}}
				state, step := workload(l)
				other, _ := workload(l)
				l.replayed, l.restored = newFSM(state), newFSM(other)
				step()

				for range 30 {
					want, late := hashOf(t, l.replayed.captureDigest()), l.restored.captureDigest()
					if l.IntN(3) == 0 {
						snapshot := snapshotOf(t, pick(l, l.replayed, l.restored))
						other, _ = workload(l)
						l.restored = newFSM(other)
						if err := l.restored.restore(bytes.NewReader(snapshot)); err != nil {
							t.Fatal(err)
						}
					}

					l.Do(t.Context(), nil) // a restored replica has no digest before its next entry
					for range l.IntN(30) {
						step()
					}
					if got := hashOf(t, late); got != want {
						t.Fatalf("seed %d: digests differ at index %d", seed, want.Index)
					}
				}
			}
		})
	}
}

func TestDigestCoversEveryPartOfTheState(t *testing.T) {
	newReplica := func() *fsm {
		m := newFSM(NewCacheState())
		m.apply(1, 1, chunkOf("client", 2, cache.Define(cache.Spec{Name: "c", Items: 9}), cache.Set("c", "k", []byte("v"), 0)))
		return m
	}

	apply := func(ops ...[]byte) func(*fsm) {
		return func(m *fsm) {
			for _, o := range ops {
				m.state.Apply(1, m.at, o)
			}
		}
	}

	want := hashOf(t, newReplica().captureDigest())
	for name, damage := range map[string]func(*fsm){
		"value":      apply(cache.Update("c", "k", []byte("w"), 0)),
		"key":        apply(cache.Del("c", "k"), cache.Set("c", "l", []byte("v"), 0)),
		"expiry":     apply(cache.Touch("c", "k", time.Hour)),
		"flags":      apply(cache.Put("c", "k", []byte("v"), 1, 0, cache.Always)),
		"cache spec": apply(cache.Define(cache.Spec{Name: "c", Items: 8})),
		"lock":       apply(davlock.Create(0, davlock.Lock{Token: "t", Path: "p", TTL: time.Hour})),
		"acme value": apply(certstore.Put("k", []byte("v"))),
		"rate limit": apply(op.AppendBytes([]byte{ratelimit.FirstKind, 1}, make([]byte, len(ratelimit.Salt{})))),
		"session":    func(m *fsm) { m.sessions.all["client"].cacheResult(1, op.Result{}) },
		"watermark":  func(m *fsm) { m.sessions.all["client"].oldest++ },
		"result":     func(m *fsm) { m.sessions.all["client"].records[2] = byte(op.Invalid) },
		"cluster ID": func(m *fsm) { m.cluster = "other" },
		"clock":      func(m *fsm) { m.at++ },
	} {
		m := newReplica()
		if damage(m); hashOf(t, m.captureDigest()) == want {
			t.Errorf("%s: a change does not affect the digest", name)
		}
	}
}

func TestControlDigestCoversHistory(t *testing.T) {
	m := newFSM(NewControlState())
	before := hashOf(t, m.captureDigest())
	m.state.Apply(1, 0, history.Record(history.Event{Kind: history.Leave, Time: time.Unix(1.8e9, 0)}))
	if hashOf(t, m.captureDigest()) == before {
		t.Error("an event does not affect the digest")
	}
}

func TestRestoreDiscardsEarlierDigests(t *testing.T) {
	m := newCacheFSM()
	c := m.captureDigest()
	m.digests.add(c, hashOf(t, c))
	if err := m.restore(bytes.NewReader(snapshotOf(t, m))); err != nil {
		t.Fatal(err)
	}
	m.digests.add(c, hashOf(t, c)) // was being hashed during the restore
	if got := m.digests.list(); len(got) != 0 || m.digests.index.Load() != 0 {
		t.Errorf("digests %v and index %d after a restore, want none", got, m.digests.index.Load())
	}
}

func TestReplicasDigestTheSameIndexesWithoutWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startCluster(t, 3, nil)
		for range 5 {
			time.Sleep(DigestInterval / 2)
			r.do("n2", inc("k"))
		}

		r.do("n2", inc("k"))
		last := r.leader().g.raft.LastIndex()
		time.Sleep(3 * DigestInterval)
		want := r.nodes["n1"].g.Digests()
		if len(want) < 2 || want[len(want)-1].Index != last || want[len(want)-2].Index == last {
			t.Fatalf("digests %v, want some under load and one for the last entry, %d", want, last)
		}

		for _, m := range r.nodes {
			if got := m.g.Digests(); !slices.Equal(got, want) || m.g.raft.LastIndex() != last {
				t.Errorf("%s has digests %v and last index %d, want %v and %d", m.id, got, m.g.raft.LastIndex(), want, last)
			}
		}
	})
}

// endlessDigest is a state machine whose digest takes until the group shuts down.
type endlessDigest struct {
	StateMachine
	captures *int
}

func (e endlessDigest) Digest() func(context.Context, io.Writer) error {
	*e.captures++
	return func(ctx context.Context, _ io.Writer) error {
		<-ctx.Done()
		return ctx.Err()
	}
}

func TestSlowDigestDelaysNeitherApplyNorShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		captures := map[string]*int{"n1": new(int), "n2": new(int)}
		r := startCluster(t, 2, func(o *Options) { o.StateMachine = endlessDigest{o.StateMachine, captures[o.ID]} })
		for range 4 {
			time.Sleep(DigestInterval)
			r.do("n1", inc("k"))
		}
		r.stop()
		if got := *captures["n1"]; got != 1 {
			t.Errorf("%d captures, want 1", got)
		}
	})
}

// BenchmarkDigest measures how long a digest of a million items holds up Apply, and how long it runs in the background.
func BenchmarkDigest(b *testing.B) {
	m := newFSM(cache.New())
	m.state.Apply(1, 0, cache.Define(cache.Spec{Name: "c", Items: 1e6}))
	for i := range int(1e6) {
		m.state.Apply(1, 0, inc(fmt.Sprint("key", i)))
	}

	b.Run("capture", func(b *testing.B) {
		for b.Loop() {
			m.captureDigest()
		}
	})

	b.Run("hash", func(b *testing.B) {
		for b.Loop() {
			hashOf(b, m.captureDigest())
		}
	})
}

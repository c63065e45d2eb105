package spnego

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/auth"
)

// A token is accepted only once, regardless of its wrapping and of the rule that receives it.
func TestReplayedTokenIsRejected(t *testing.T) {
	replays := NewLocalReplayCache()
	keytab := ",keytab=" + writeKeytab(t, validEntry)
	one, err := newBackend("HTTP@localhost"+keytab, replays, nil)
	if err != nil {
		t.Fatal(err)
	}

	two, err := newBackend("HTTP,replay=60"+keytab, replays, nil)
	if err != nil {
		t.Fatal(err)
	}

	f := newTestToken(t)
	m := f.apReq() // all tokens below share this authenticator
	bare := must(wrapGSSToken(oidKerberos, append([]byte(f.kind), m...)))
	if got := authenticate(t, one, initToken(t, []oid{oidKerberos}, bare, nil)); got.Outcome != auth.Accept {
		t.Fatal(got)
	}

	for name, b := range map[string]*Backend{"the same rule": one, "another rule": two} {
		for _, token := range [][]byte{bare, initToken(t, []oid{oidKerberos}, bare, nil), initToken(t, []oid{oidMSKerberos}, bare, nil), must(marshalNegTokenResp(0, "", bare, nil))} {
			if got := authenticate(t, b, token); got.Outcome != auth.Reject || got.WWWAuthenticate != "" || !strings.Contains(got.Reason, "replayed Kerberos token: alice@TEST.LOCAL") {
				t.Errorf("%s: replayed token gives %+v", name, got)
			}
		}
	}

	if got := authenticate(t, two, newTestToken(t).spnego()); got.Outcome != auth.Accept {
		t.Errorf("the next token is %+v", got)
	}
}

// Of several concurrent requests with the same token, exactly one is accepted.
func TestConcurrentReplayAcceptsOnlyOne(t *testing.T) {
	b := newTestBackend(t, "HTTP@localhost")
	for range 50 {
		token := newTestToken(t).spnego()
		var accepted atomic.Int32
		var all sync.WaitGroup
		begin := make(chan struct{})

		for range 8 {
			all.Go(func() {
				<-begin
				if authenticate(t, b, token).Outcome == auth.Accept {
					accepted.Add(1)
				}
			})
		}

		close(begin)
		all.Wait()
		if accepted.Load() != 1 {
			t.Fatalf("%d of 8 requests with the same token were accepted", accepted.Load())
		}
	}
}

// A token that is refused for another reason is not recorded, because the next rule may accept it.
func TestRejectedTokenIsNotRecorded(t *testing.T) {
	replays := NewLocalReplayCache()
	keytab := ",keytab=" + writeKeytab(t, validEntry)
	token := newTestToken(t).spnego()
	for _, tt := range []struct {
		args string
		want auth.Outcome
	}{{"HTTP@localhost,realm=OTHER", auth.Forbidden}, {"HTTP@localhost,realm=TEST.LOCAL", auth.Accept}} {
		b, err := newBackend(tt.args+keytab, replays, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := authenticate(t, b, token); got.Outcome != tt.want {
			t.Errorf("%s: %+v", tt.args, got)
		}
	}
}

// failingReplayCache always returns an error.
type failingReplayCache struct{}

func (failingReplayCache) AddIfAbsent(context.Context, [32]byte, time.Time) (bool, error) {
	return true, auth.ErrNoQuorum
}

func TestReplayCacheErrorIsUnavailable(t *testing.T) {
	b := newTestBackend(t, "HTTP@localhost")
	b.replays = failingReplayCache{}
	if got := authenticate(t, b, newTestToken(t).spnego()); got.Outcome != auth.Unavailable || got.Reason != "no quorum" {
		t.Errorf("result is %+v, want unavailable", got)
	}
}

func numberedKey(n uint64) (key [32]byte) {
	binary.BigEndian.PutUint64(key[8:], n)
	key[31] = byte(n)
	return key
}

// Replay cache entries are kept while their tokens are valid, and are dropped soon afterwards.
func TestReplayEntriesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, until := NewLocalReplayCache(), time.Now().Add(maxClockSkew)
		first := func() bool { return must(m.AddIfAbsent(t.Context(), numberedKey(1), until)) }
		if !first() || first() {
			t.Fatal("want a new key on the first call and a replay on the second")
		}

		time.Sleep(maxClockSkew)
		if first() {
			t.Error("entry was dropped before it expired")
		}

		time.Sleep(2 * bucketSeconds * time.Second)
		s := &m.shards[numberedKey(1)[31]%numShards]
		must(m.AddIfAbsent(t.Context(), numberedKey(1+numShards), time.Now().Add(maxClockSkew)))
		if s.size != 1 || len(s.buckets) != 1 {
			t.Errorf("%d entries in %d buckets remain, want the new one", s.size, len(s.buckets))
		}
	})
}

// An entry outlives its expiry time by at least a second, wherever that time falls within a bucket.
func TestReplayEntryOutlivesItsDeadline(t *testing.T) {
	for offset := range time.Duration(bucketSeconds) {
		synctest.Test(t, func(t *testing.T) {
			m, until := NewLocalReplayCache(), time.Now().Add(offset*time.Second)
			must(m.AddIfAbsent(t.Context(), numberedKey(1), until))
			time.Sleep(time.Until(until) + time.Second)
			if must(m.AddIfAbsent(t.Context(), numberedKey(1), until)) {
				t.Errorf("entry valid for %d s was dropped one second after its expiry", offset)
			}
		})
	}
}

// A full cache evicts nothing. It rejects new tokens until entries expire.
func TestFullReplayCacheRejectsNewTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newLocalReplayCache(10 * numShards)
		until := time.Now().Add(maxClockSkew)
		for n := range uint64(10) {
			if !must(m.AddIfAbsent(t.Context(), numberedKey(n*numShards), until)) {
				t.Fatalf("key %d was reported as a replay", n)
			}
		}

		if first, err := m.AddIfAbsent(t.Context(), numberedKey(10*numShards), until); first || !errors.Is(err, errReplayCacheFull) {
			t.Errorf("adding a new key returned %v, %v", first, err)
		}
		if first, err := m.AddIfAbsent(t.Context(), numberedKey(3*numShards), until); first || err != nil {
			t.Errorf("adding an existing key returned %v, %v", first, err)
		}
		if first, err := m.AddIfAbsent(t.Context(), numberedKey(1), until); !first || err != nil {
			t.Errorf("adding to another shard returned %v, %v", first, err)
		}

		time.Sleep(maxClockSkew + 2*bucketSeconds*time.Second)
		if first, err := m.AddIfAbsent(t.Context(), numberedKey(10*numShards), time.Now().Add(maxClockSkew)); !first || err != nil {
			t.Errorf("later adding a new key returned %v, %v", first, err)
		}
	})
}

// A token that one node accepted is rejected by the others. If the shared cache is unavailable, logins fail unless the
// rule sets unavailable=local, and the local cache still rejects replays.
func TestReplayIsDetectedAcrossNodes(t *testing.T) {
	shared, keytab := NewLocalReplayCache(), ",keytab="+writeKeytab(t, validEntry)
	node := func(args string, shared ReplayCache) *Backend {
		t.Helper()
		b, err := newBackend("HTTP@localhost"+args+keytab, NewLocalReplayCache(), shared)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	one, two := node("", shared), node("", shared)
	alone, lenient := node("", failingReplayCache{}), node(",unavailable=local", failingReplayCache{})
	token := newTestToken(t).spnego()
	for i, tt := range []struct {
		b    *Backend
		want auth.Outcome
	}{
		{one, auth.Accept},
		{two, auth.Reject},
		{one, auth.Reject},
		{alone, auth.Unavailable},
		{alone, auth.Reject},
		{lenient, auth.Accept},
		{lenient, auth.Reject},
		{node(",unavailable=local", newLocalReplayCache(0)), auth.Unavailable}, // the shared cache is full
	} {
		if got := authenticate(t, tt.b, token); got.Outcome != tt.want {
			t.Errorf("step %d: %+v, want %v", i, got, tt.want)
		}
	}
}

// smallReplayCache is a ReplayCache with a small capacity.
type smallReplayCache struct {
	seen  map[[32]byte]bool
	limit int
}

func (r smallReplayCache) AddIfAbsent(_ context.Context, key [32]byte, _ time.Time) (bool, error) {
	if len(r.seen) >= r.limit {
		return false, errReplayCacheFull
	}
	r.seen[key] = true
	return true, nil
}

// One principal cannot fill the replay cache, even through several rules.
func TestPrincipalQuotaProtectsOtherUsers(t *testing.T) {
	all, local, keytab := smallReplayCache{map[[32]byte]bool{}, 20}, NewLocalReplayCache(), ",keytab="+writeKeytab(t, validEntry)
	var rules []*Backend
	for range 2 {
		b := must(newBackend("HTTP@localhost"+keytab, local, all))
		if b.principalQuota < 40*600 || b.principalQuota > maxClusterReplayEntries/10 { // 40 logins per second for ten minutes must fit
			t.Errorf("per-principal quota is %d of %d", b.principalQuota, maxClusterReplayEntries)
		}
		b.principalQuota = 5
		rules = append(rules, b)
	}

	for n := range 30 {
		want := auth.Accept
		if n >= 5 {
			want = auth.Unavailable
		}
		if got := authenticate(t, rules[n%2], newTestToken(t).spnego()); got.Outcome != want {
			t.Errorf("token %d of alice is %+v, want %v", n, got, want)
		}
	}

	if len(all.seen) != 5 {
		t.Errorf("%d tokens are recorded, want 5", len(all.seen))
	}
	bob := func(f *testToken) { f.ticket.CName, f.authenticator.CName = principal("bob"), principal("bob") }
	token := newTestToken(t, bob).spnego()

	for n := range 10 { // an eavesdropper replays the token
		want := auth.Reject
		if n == 0 {
			want = auth.Accept
		}
		if got := authenticate(t, rules[0], token); got.Outcome != want {
			t.Errorf("bob's token is %+v on attempt %d, want %v", got, n+1, want)
		}
	}

	if got := authenticate(t, rules[0], newTestToken(t, bob).spnego()); got.Outcome != auth.Accept {
		t.Errorf("bob's next token is %+v", got)
	}
}

// Expired entries no longer count toward a principal's quota.
func TestPrincipalUsageExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o principalUsage
		for range 3 {
			o.add("alice", time.Now().Add(maxClockSkew))
			time.Sleep(time.Minute)
		}

		if alice, bob := o.count("alice"), o.count("bob"); alice != 3 || bob != 0 {
			t.Errorf("alice has %d and bob %d, want 3 and none", alice, bob)
		}
		time.Sleep(maxClockSkew)
		if n := o.count("alice"); n != 0 || len(o.buckets) != 0 {
			t.Errorf("later alice has %d, and %d buckets remain", n, len(o.buckets))
		}
	})
}

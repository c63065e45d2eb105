package node

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/memnet"
	"github.com/cohortd/cohort/router"
)

// asking has the user u with the password right, and bears so many failures.
func asking(throttle string) func(*config.Config) {
	return func(c *config.Config) {
		t, err := auth.ParseThrottle(throttle)
		if err != nil {
			panic(err)
		}
		c.Throttle = t
		for _, action := range []string{"basicauth:R,u:right", "return:200"} {
			c.Rules = append(c.Rules, router.Rule{Table: "route", Kind: router.Run, Action: action, Where: "failures_test.go"})
		}
	}
}

// login asks a node's rules with a password.
func (b *box) login(client, user, password string) (status int) {
	answer := httptest.NewRecorder()
	req := httptest.NewRequest("GET", "/", nil)
	req.RemoteAddr = client + ":5"
	req.SetBasicAuth(user, password)
	b.running().Handler().ServeHTTP(answer, req)
	return answer.Code
}

// wantLogin asks with the right password.
func (w *world) wantLogin(b *box, client string, want int) {
	w.t.Helper()
	if got := b.login(client, "u", "right"); got != want {
		w.t.Errorf("at %v: %s answers a good login from %s with %d, want %d", w.now(), b.name, client, got, want)
	}
}

// fail has so many logins fail in turns on the machines, each as another user.
func (w *world) fail(n int, client string, on ...*box) {
	w.t.Helper()
	for i := range n {
		if got := on[i%len(on)].login(client, fmt.Sprint("user", i), "wrong"); got != 401 {
			w.t.Fatalf("at %v: failure %d on %s is answered %d, want 401", w.now(), i+1, on[i%len(on)].name, got)
		}
	}
}

// newWindow waits for the beginning of a window of that length.
func newWindow(length time.Duration) {
	time.Sleep(time.Until(time.Now().Truncate(length).Add(length)))
}

// agreed is how long the nodes may take to know of a failure.
const agreed = time.Second

func TestFailedLoginsAreCountedOverTheCluster(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking("ip=20/10,ban=300")
		all := w.ready(3)
		newWindow(10 * time.Second)
		w.fail(20, "10.9.0.1", all...)
		time.Sleep(agreed)
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 429)
			w.wantLogin(b, "10.9.0.2", 200)
		}
		for _, s := range (admin{all[0].running()}).Status().Caches {
			if s.Name != "c" {
				w.t.Errorf("the status has the cache %q", s.Name)
			}
		}
	})
}

// The ban is heard of by a node that was not asked before its end, and is over on all nodes at once.
func TestBansHoldOnAllNodes(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking("ip=3/5,ban=20")
		all := w.ready(3)
		newWindow(5 * time.Second)
		w.fail(3, "10.9.0.1", all[0])
		time.Sleep(15 * time.Second)
		w.wantLogin(all[1], "10.9.0.1", 429)
		time.Sleep(7 * time.Second) // the time of a table may be a second behind
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 200)
		}
	})
}

// A node that is cut off keeps to the bans that it was told of before, and ends them in time, although the time of its
// table stands still.
func TestBansHoldWhileCut(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking("ip=3/5,ban=20")
		all := w.ready(3)
		newWindow(5 * time.Second)
		w.fail(3, "10.9.0.1", all[0])
		time.Sleep(agreed)
		w.net.Isolate("n3")
		for range 8 { // others log in meanwhile
			time.Sleep(time.Second)
			w.wantLogin(all[2], "10.9.0.2", 200)
		}
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 429)
		}
		time.Sleep(14 * time.Second)
		if split := all[2].running().failures.Split(); split != 3 {
			w.t.Errorf("n3 divides by %d while it is cut off", split)
		}
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 200)
		}
	})
}

func TestAMinorityDividesTheLimit(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking("ip=20/20,ban=300")
		all := w.ready(3)
		w.net.Isolate("n3")
		w.eventually(10*time.Second, "n3 knows that it is alone", func() bool { return all[2].running().failures.Split() == 3 })
		newWindow(20 * time.Second)
		w.fail(6, "10.9.0.1", all[2])
		w.wantLogin(all[2], "10.9.0.1", 429)
		w.fail(10, "10.9.0.1", all[:2]...)
		time.Sleep(agreed)
		for _, b := range all[:2] { // a majority bears all 20
			if split := b.running().failures.Split(); split != 1 {
				w.t.Errorf("%s divides by %d", b.name, split)
			}
			w.wantLogin(b, "10.9.0.1", 200)
		}

		w.net.Heal()
		w.eventually(10*time.Second, "n1 knows what failed on n3", func() bool { return all[0].login("10.9.0.1", "u", "right") == 429 })
		for _, b := range all {
			w.eventually(10*time.Second, b.name+" is not alone", func() bool { return b.running().failures.Split() == 1 })
		}
		counted := all[2].running().failures.Stats()
		if counted.Lost+counted.Dropped != 0 || counted.Told == 0 {
			w.t.Errorf("n3 counts %+v, want nothing lost", counted)
		}
	})
}

// countedItems is how much there is in the cache of failed logins, as a node's table has it.
func (b *box) countedItems() int {
	r, _ := b.running().cache.Read(context.Background(), cache.List(), false)
	infos, _ := cache.ParseList(r.Bytes)
	for _, i := range infos {
		if i.Spec.Name == failuresCache.Name {
			return i.Items
		}
	}
	return -1
}

func TestCountsExpire(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking("ip=5/5,user=3/10,pair=2/5,ban=8")
		all := w.ready(3)
		if n := all[0].countedItems(); n != -1 {
			w.t.Errorf("before any failure there is a cache with %d items", n)
		}
		newWindow(10 * time.Second)
		for _, want := range []int{401, 401, 429} {
			if got := all[0].login("10.9.0.1", "u", "wrong"); got != want {
				w.t.Errorf("a guess is answered %d, want %d", got, want)
			}
		}
		time.Sleep(agreed)
		if n := all[2].countedItems(); n != 5 { // an address, a user, a pair, its ban, and that it was banned
			w.t.Errorf("%d items count two failures, want 5", n)
		}
		time.Sleep(20 * time.Second)
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 200)
			if n := b.countedItems(); n != 0 {
				w.t.Errorf("%s has %d items after their time", b.name, n)
			}
		}
		applied := all[0].running().cache.Stats().Applied
		time.Sleep(5 * time.Second)
		if now := all[0].running().cache.Stats().Applied; now != applied {
			w.t.Errorf("%d entries for nothing", now-applied)
		}
	})
}

func TestAGoodLoginCostsNoEntry(t *testing.T) {
	bubble(t, func(w *world) {
		w.rules = asking(auth.DefaultThrottle)
		all := w.ready(3)
		time.Sleep(5 * time.Second)
		applied := all[0].running().cache.Stats().Applied
		for i := range 300 {
			w.wantLogin(all[i%3], "10.9.0.1", 200)
			time.Sleep(10 * time.Millisecond)
		}
		if now := all[0].running().cache.Stats().Applied; now != applied {
			w.t.Errorf("300 good logins cost %d entries", now-applied)
		}
	})
}

// What a node knew is known to those that it told, and to itself when it is back.
func TestFailedLoginsOutliveTheNode(t *testing.T) {
	for name, befall := range map[string]func(b *box){
		"restarted": func(b *box) { b.stop(); b.start() },
		"killed":    func(b *box) { time.Sleep(agreed); b.kill(); b.start() },
		"upgraded":  func(b *box) { b.upgrade(250 * time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) {
				w.rules = asking("ip=6/10,ban=300")
				all := w.ready(3, withDisk)
				newWindow(10 * time.Second)
				w.fail(6, "10.9.0.1", all[0])
				befall(all[0])
				w.wantLogin(all[1], "10.9.0.1", 429) // at once: the last thing it did was to tell
				w.eventually(10*time.Second, "the node knows again", func() bool { return all[0].login("10.9.0.1", "u", "right") == 429 })
			})
		})
	}
}

// No ini can name the cache that failures are counted in.
func TestTheCacheOfFailuresIsNobodys(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.ini")
	if err := os.WriteFile(file, []byte("[cohort]\ncache2 = name="+failuresCache.Name+",items=1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := config.Load(file, nil, os.LookupEnv); err == nil || !strings.Contains(err.Error(), "is no name") {
		t.Errorf("a cache named %s is loaded: %v", failuresCache.Name, err)
	}
	if err := failuresCache.Check(); err != nil {
		t.Error(err)
	}
}

// slowStore is a table that takes its time, and while it is shut takes for ever.
type slowStore struct {
	table *cachefsm.Local
	took  time.Duration

	still bool // its time stands still

	mu   sync.Mutex
	shut chan struct{} // nil: open
}

func (s *slowStore) Do(ctx context.Context, o []byte) (op.Result, error) {
	s.mu.Lock()
	shut := s.shut
	s.mu.Unlock()
	if shut != nil {
		select {
		case <-shut:
		case <-ctx.Done():
			return op.Result{}, ctx.Err()
		}
	}
	time.Sleep(s.took)
	return s.table.Do(ctx, o)
}

func (s *slowStore) Read(ctx context.Context, o []byte, fresh bool) (op.Result, error) {
	if fresh {
		return op.Result{}, errors.New("a read that asks the others")
	}
	return s.table.Read(ctx, o, fresh)
}

func (s *slowStore) Leader() string { return "somebody" }

func (s *slowStore) Time() time.Duration {
	if s.still {
		return time.Hour
	}
	return time.Duration(time.Now().UnixNano())
}

func (s *slowStore) close() { s.mu.Lock(); s.shut = make(chan struct{}); s.mu.Unlock() }
func (s *slowStore) open()  { s.mu.Lock(); close(s.shut); s.shut = nil; s.mu.Unlock() }

// telling runs failures on a store of its own; end waits for its last words.
func telling(t *testing.T) (f *failures, s *slowStore, end func()) {
	still := memnet.NewClock(1, time.Hour) // the machine's own goes on in a bubble
	still.Pause()
	s = &slowStore{table: cachefsm.NewLocal(cache.New(), still), took: 5 * time.Millisecond}
	f = newFailures(s, func() int { return 3 }, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := f.run(ctx, func() {}); err != nil {
			t.Errorf("run = %v", err)
		}
	})
	end = func() { cancel(); wg.Wait() }
	t.Cleanup(end)
	return f, s, end
}

func keyNumber(i int) (k auth.Key) {
	binary.BigEndian.PutUint64(k[16:], uint64(i))
	return k
}

// Whatever is added at once, by many, is told once, and nobody waits for it.
func TestNothingIsLostAndNobodyWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, each, keys = 100, 300, 50
		f, s, end := telling(t)
		var adding sync.WaitGroup
		for i := range callers {
			adding.Go(func() {
				for j := range each {
					before := time.Now()
					f.Add(keyNumber((i+j)%keys), time.Hour)
					f.Sum(keyNumber(j % keys))
					if took := time.Since(before); took > 0 {
						t.Errorf("Add and Sum took %v", took)
					}
					if j%10 == 0 {
						time.Sleep(37 * time.Millisecond)
					}
					if i == 0 && j == 100 {
						s.close()
					}
					if i == 0 && j == 200 {
						s.open()
					}
				}
			})
		}
		adding.Wait()
		end() // with what the last ones left
		var sum int64
		for i := range keys {
			n, left := f.Sum(keyNumber(i))
			if sum += n; left <= 0 || left > time.Hour+time.Second {
				t.Errorf("it is kept for %v more", left)
			}
		}
		if got := f.Stats(); sum != callers*each || got != (FailuresStats{Told: callers * each}) {
			t.Errorf("the sums are %d, want %d; %+v", sum, callers*each, got)
		}
	})
}

// While nothing can be told memory is bounded, and what is left out is counted. What comes too late is left out too.
func TestUntoldFailuresAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, end := telling(t)
		s.close()
		f.Add(keyNumber(-1), time.Hour)
		time.Sleep(stuckAfter + time.Second) // it is under way now
		if got := f.Split(); got != 3 {
			t.Errorf("Split = %d while nothing can be told, want 3", got)
		}
		for i := range mostUntold + 100 {
			f.Add(keyNumber(i), time.Minute)
		}
		f.Add(keyNumber(0), time.Minute)
		if len(f.untold) != mostUntold || f.Stats().Dropped != 100 {
			t.Errorf("%d keys wait, %+v; want %d, and 100 dropped", len(f.untold), f.Stats(), mostUntold)
		}
		time.Sleep(2 * time.Minute)
		s.open()
		end()
		if got := f.Split(); got != 1 {
			t.Errorf("Split = %d when everything was told, want 1", got)
		}
		if n, _ := f.Sum(keyNumber(-1)); n != 1 || f.Stats().Told != 1 || f.Stats().Lost != mostUntold+1 {
			t.Errorf("after the minute %d, %+v; want the long-lived one told alone", n, f.Stats())
		}
	})
}

// Without a quorum the table's time stands still, and what is counted ends all the same.
func TestCountsEndThoughTimeStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, _ := telling(t)
		s.still = true
		f.Add(keyNumber(1), time.Minute)
		time.Sleep(time.Second)
		_, first := f.Sum(keyNumber(1))
		time.Sleep(50 * time.Second)
		if n, left := f.Sum(keyNumber(1)); n != 1 || (first-left).Round(time.Second) != 50*time.Second {
			t.Errorf("after 50 s it is %d for %v, after none it was for %v", n, left, first)
		}
		time.Sleep(12 * time.Second)
		if n, left := f.Sum(keyNumber(1)); n != 0 || left != 0 {
			t.Errorf("after its time it is %d for %v", n, left)
		}
	})
}

// A node that ends without a quorum does not wait for one for long.
func TestLastWordsAreShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s, end := telling(t)
		s.close()
		f.Add(keyNumber(1), time.Hour)
		time.Sleep(time.Second)
		f.Add(keyNumber(2), time.Hour)
		began := time.Now()
		if end(); time.Since(began) > lastWords {
			t.Errorf("the end took %v, want %v at most", time.Since(began), lastWords)
		}
		if got := f.Stats(); got.Lost != 2 {
			t.Errorf("%+v, want 2 lost", got)
		}
		s.open()
	})
}

// BenchmarkCheck is what a login of a client that never failed asks of the table, by the default throttle.
func BenchmarkCheck(b *testing.B) {
	g, err := cachefsm.Open(cachefsm.Options{Name: "cache", ID: "n1", Boot: 1, Table: cache.New()})
	if err != nil {
		b.Fatal(err)
	}
	defer g.Close()
	f := newFailures(g, func() int { return 1 }, slog.New(slog.DiscardHandler))
	b.ReportAllocs()
	for b.Loop() {
		f.Split()
		for i := range 5 {
			f.Sum(keyNumber(i))
		}
	}
}

// BenchmarkAdd is what a failed login costs the request, three times.
func BenchmarkAdd(b *testing.B) {
	f := newFailures(nil, nil, slog.New(slog.DiscardHandler))
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		f.Add(keyNumber(i%1000), time.Minute)
	}
}

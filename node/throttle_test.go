package node

import (
	"context"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/router"
)

// withBasicAuth has the user u with the password right, and bears so many failures.
func withBasicAuth(throttle string) func(*config.Config) {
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
func (b *simMachine) login(client, user, password string) (status int) {
	resp := httptest.NewRecorder()
	req := httptest.NewRequest("GET", "/", nil)
	req.RemoteAddr = client + ":5"
	req.SetBasicAuth(user, password)
	b.running().Handler().ServeHTTP(resp, req)
	return resp.Code
}

// wantLogin asks with the right password.
func (w *simCluster) wantLogin(b *simMachine, client string, want int) {
	w.t.Helper()
	if got := b.login(client, "u", "right"); got != want {
		w.t.Errorf("at %v: %s answers a good login from %s with %d, want %d", w.now(), b.name, client, got, want)
	}
}

// failLogins has so many logins fail in turns on the machines, each as another user.
func (w *simCluster) failLogins(n int, client string, on ...*simMachine) {
	w.t.Helper()
	for i := range n {
		if got := on[i%len(on)].login(client, fmt.Sprint("user", i), "wrong"); got != 401 {
			w.t.Fatalf("at %v: failure %d on %s is answered %d, want 401", w.now(), i+1, on[i%len(on)].name, got)
		}
	}
}

// awaitNewWindow waits for the beginning of a window of that length.
func awaitNewWindow(length time.Duration) {
	time.Sleep(time.Until(time.Now().Truncate(length).Add(length)))
}

// replicationDelay is how long the nodes may take to know of a failure.
const replicationDelay = time.Second

func TestFailedLoginsAreCountedClusterWide(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth("ip=20/10,ban=300")
		all := w.startReady(3)
		awaitNewWindow(10 * time.Second)
		w.failLogins(20, "10.9.0.1", all...)
		time.Sleep(replicationDelay)
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 429)
			w.wantLogin(b, "10.9.0.2", 200)
		}
		for _, s := range (adminAPI{all[0].running()}).Status().Caches {
			if s.Name != "c" {
				w.t.Errorf("the status has the cache %q", s.Name)
			}
		}
	})
}

// The ban is heard of by a node that was not asked before its end, and is over on all nodes at once.
func TestLoginBanAppliesOnAllNodes(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth("ip=3/5,ban=20")
		all := w.startReady(3)
		awaitNewWindow(5 * time.Second)
		w.failLogins(3, "10.9.0.1", all[0])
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
func TestLoginBanExpiresOnTimeDuringPartition(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth("ip=3/5,ban=20")
		all := w.startReady(3)
		awaitNewWindow(5 * time.Second)
		w.failLogins(3, "10.9.0.1", all[0])
		time.Sleep(replicationDelay)
		w.net.Isolate("n3")
		for range 8 { // others log in meanwhile
			time.Sleep(time.Second)
			w.wantLogin(all[2], "10.9.0.2", 200)
		}
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 429)
		}
		time.Sleep(14 * time.Second)
		if split := all[2].running().loginFailures.Split(); split != 3 {
			w.t.Errorf("n3 divides by %d while it is cut off", split)
		}
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 200)
		}
	})
}

func TestMinorityDividesLoginLimitByClusterSize(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth("ip=20/20,ban=300")
		all := w.startReady(3)
		w.net.Isolate("n3")
		w.eventually(10*time.Second, "n3 knows that it is alone", func() bool { return all[2].running().loginFailures.Split() == 3 })
		awaitNewWindow(20 * time.Second)
		w.failLogins(6, "10.9.0.1", all[2])
		w.wantLogin(all[2], "10.9.0.1", 429)
		w.failLogins(10, "10.9.0.1", all[:2]...)
		time.Sleep(replicationDelay)
		for _, b := range all[:2] { // a majority bears all 20
			if split := b.running().loginFailures.Split(); split != 1 {
				w.t.Errorf("%s divides by %d", b.name, split)
			}
			w.wantLogin(b, "10.9.0.1", 200)
		}

		w.net.Heal()
		w.eventually(10*time.Second, "n1 knows what failed on n3", func() bool { return all[0].login("10.9.0.1", "u", "right") == 429 })
		for _, b := range all {
			w.eventually(10*time.Second, b.name+" is not alone", func() bool { return b.running().loginFailures.Split() == 1 })
		}
		counted := all[2].running().loginFailures.Stats()
		if counted.Lost+counted.Dropped != 0 || counted.Committed == 0 {
			w.t.Errorf("n3 counts %+v, want nothing lost", counted)
		}
	})
}

// failureItemCount is how much there is in the cache of failed logins, as a node's table has it.
func (b *simMachine) failureItemCount() int {
	r, _ := b.running().cache.Read(context.Background(), cache.List(), false)
	infos, _ := cache.ParseList(r.Bytes)
	for _, i := range infos {
		if i.Spec.Name == "auth/failures" {
			return i.Items
		}
	}
	return -1
}

func TestFailedLoginCountsExpire(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth("ip=5/5,user=3/10,pair=2/5,ban=8")
		all := w.startReady(3)
		if n := all[0].failureItemCount(); n != -1 {
			w.t.Errorf("before any failure there is a cache with %d items", n)
		}
		awaitNewWindow(10 * time.Second)
		for _, want := range []int{401, 401, 429} {
			if got := all[0].login("10.9.0.1", "u", "wrong"); got != want {
				w.t.Errorf("a guess is answered %d, want %d", got, want)
			}
		}
		time.Sleep(replicationDelay)
		if n := all[2].failureItemCount(); n != 5 { // an address, a user, a pair, its ban, and that it was banned
			w.t.Errorf("%d items count two failures, want 5", n)
		}
		time.Sleep(20 * time.Second)
		for _, b := range all {
			w.wantLogin(b, "10.9.0.1", 200)
			if n := b.failureItemCount(); n != 0 {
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

func TestSuccessfulLoginWritesNoRaftEntry(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.rules = withBasicAuth(auth.DefaultThrottle)
		all := w.startReady(3)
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
func TestFailedLoginCountsSurviveNodeRestart(t *testing.T) {
	for name, inject := range map[string]func(b *simMachine){
		"restarted": func(b *simMachine) { b.stop(); b.start() },
		"killed":    func(b *simMachine) { time.Sleep(replicationDelay); b.kill(); b.start() },
		"upgraded":  func(b *simMachine) { b.upgrade(250 * time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				w.rules = withBasicAuth("ip=6/10,ban=300")
				all := w.startReady(3, withDisk)
				awaitNewWindow(10 * time.Second)
				w.failLogins(6, "10.9.0.1", all[0])
				inject(all[0])
				w.wantLogin(all[1], "10.9.0.1", 429) // at once: the last thing it did was to tell
				w.eventually(10*time.Second, "the node knows again", func() bool { return all[0].login("10.9.0.1", "u", "right") == 429 })
			})
		})
	}
}

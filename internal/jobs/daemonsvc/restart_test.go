package daemonsvc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/hosttest"
	"github.com/cohortd/cohort/internal/rollout"
)

// fakeNode runs at most one daemon, "web". A restart takes a second.
type fakeNode struct {
	Service
	peer    *hosttest.Node
	all     []*fakeNode
	release string // how the next process behaves; see nodeOf.Daemons
	legion  string

	mu          sync.Mutex
	pid         int    // 0 if the daemon does not run here
	running     string // the release of the current process
	restartedAt time.Time
	restarts    int
}

// newCluster returns the nodes n1, n2 and so on, whose daemons have the given PIDs. The nodes after n3 are clients.
func newCluster(pids ...int) []*fakeNode {
	all := make([]*fakeNode, len(pids))
	var ids []string
	for i := range pids {
		ids = append(ids, fmt.Sprint("n", i+1))
	}

	for i, peer := range hosttest.New(ids...) {
		peer.SetGroups(threeVoters{ids}, threeVoters{ids})
		peer.Meta.Client = i >= 3
		all[i] = &fakeNode{peer: peer, all: all, pid: pids[i]}
		all[i].Node = nodeOf{all[i]}
		all[i].Configured = []string{"web"}
		all[i].Register(peer.Host)
		all[i].Rollouts = new(rollout.Exclusion)
		all[i].Rollouts.Register(peer.Host, nil)
	}
	return all
}

type threeVoters struct{ hosttest.Voters }

func (g threeVoters) Members() (voters, nonvoters []string) {
	n := min(len(g.Voters), 3)
	return g.Voters[:n:n], g.Voters[n:]
}

func (g threeVoters) IsClient(id string) bool { return slices.Index(g.Voters, id) >= 3 }

type nodeOf struct{ f *fakeNode }

func (n nodeOf) Daemons() []api.Daemon {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	d := api.Daemon{Name: "web", Legion: f.legion, State: "running", Health: "healthy", PID: f.pid + f.restarts, Since: f.restartedAt}
	d.Command = "serve hunter2"
	d.Output = []string{"hunter2"}

	switch age := time.Since(d.Since); {
	case f.pid == 0:
		return nil
	case age < time.Second, f.running == "never stops":
		d.State = "stopping"
	case f.running == "crashes":
		d.State = "backoff"
		d.Health = "unhealthy"
		d.LastExit = "exit status 1"
	case f.running == "exits":
		d.Restarts = int(age / (5 * time.Second))
	case f.running == "hangs", f.running == "slow" && age < 141*time.Second:
		d.Health = "starting"
		d.StartTimeout = 3 * time.Minute
	}
	return []api.Daemon{d}
}

func (nodeOf) CanBeLord(string) bool { return false }

func (n nodeOf) MemberStatus(_ context.Context, id string) (api.Status, error) {
	f := n.f.all[id[1]-'1']
	s := api.Status{Node: id, ID: id, Daemons: f.Node.Daemons()}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running == "kills the node" && time.Since(f.restartedAt) > 2*time.Second {
		return api.Status{}, host.ErrDown
	}
	s.StopRequested = f.running == "node is stopped"
	return s, nil
}

func (n nodeOf) Restart(string) error {
	n.f.mu.Lock()
	defer n.f.mu.Unlock()
	n.f.restartedAt = time.Now()
	n.f.running = n.f.release
	n.f.restarts++
	return nil
}

// restartCounts returns one digit for each node.
func restartCounts(all []*fakeNode) (counts string) {
	for _, f := range all {
		counts += fmt.Sprint(f.restarts)
	}
	return counts
}

func TestRestartStopsBrokenReleaseAtOneNode(t *testing.T) {
	const s = time.Second
	for name, tt := range map[string]struct {
		releases string // of n1 to n5, separated by commas
		failing  int    // the number of a node that already runs its release
		down     int
		required string // the numbers of the nodes with need-app
		node     string
		noSettle bool

		counts, says string
		atLeast      time.Duration
	}{
		"good":                  {counts: "11111", atLeast: 55 * s},
		"broken":                {releases: ",crashes", counts: "11000", says: "not restarted: n3, n4, n5\nto go back", atLeast: 12 * s},
		"repeated":              {releases: "crashes,crashes,crashes", failing: 3, counts: "00100", says: "on n3", atLeast: s},
		"long health-start":     {releases: "slow", counts: "11111", atLeast: 194 * s},
		"never healthy":         {releases: "hangs", counts: "10000", says: "after 3m10s", atLeast: 190 * s},
		"never stops":           {releases: "never stops", counts: "10000", says: "no new process", atLeast: 60 * s},
		"keeps exiting":         {releases: "exits", counts: "10000", says: "--settle", atLeast: 265 * s},
		"dead node":             {down: 2, counts: "10111", atLeast: 44 * s},
		"emergency":             {releases: "crashes,hangs", noSettle: true, counts: "11111", says: "exit status 1", atLeast: 5 * s},
		"need-app":              {releases: ",kills the node", required: "123", counts: "01000", says: "start any node", atLeast: 12 * s},
		"need-app, voter down":  {required: "123", down: 2, counts: "00000", says: "can cost the quorum"},
		"need-app, client down": {required: "45", down: 4, counts: "00000", says: "already down: n4"},
		"need-app, other role":  {required: "123", down: 4, counts: "11101", atLeast: 44 * s},
		"need-app, one node":    {required: "123", down: 2, node: "n3", counts: "00100", atLeast: 11 * s},
		"need-app, emergency":   {required: "123", down: 2, noSettle: true, counts: "10111", atLeast: 4 * s},
		"kills the first client": {
			releases: ",,,kills the node", counts: "11110", says: "client n4 went down", atLeast: 55 * s,
		},
		"second client is lost": {releases: ",,,,kills the node", counts: "11111", atLeast: 76 * s},
		"client is stopped":     {releases: ",,,node is stopped", counts: "11111", atLeast: 44 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			all := newCluster(10, 20, 30, 40, 50)
			for i, release := range strings.Split(tt.releases, ",") {
				all[i].release = release
			}
			for _, digit := range tt.required {
				all[digit-'1'].Required = []string{"web"}
			}
			if tt.failing > 0 {
				all[tt.failing-1].running = all[tt.failing-1].release
			}
			if tt.down > 0 {
				all[tt.down-1].peer.Down = true
			}

			settle := api.DefaultSettle
			if tt.noSettle {
				settle = 0
			}

			start := time.Now()
			_, err := all[0].Restart(t.Context(), "web", tt.node, settle, 0)
			if got := restartCounts(all); got != tt.counts || (err == nil) != (tt.says == "") || !strings.Contains(fmt.Sprint(err), tt.says) {
				t.Errorf("%s: restarts %s, error %v; want %s, %q", name, got, err, tt.counts, tt.says)
			}
			if took := time.Since(start); took < tt.atLeast || took > tt.atLeast+2*s {
				t.Errorf("%s: took %v, want about %v", name, took, tt.atLeast)
			}
		})
	}
}

func TestOneOfSimultaneousRestartsRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newCluster(10, 20, 30)
		var wg sync.WaitGroup
		for _, f := range all {
			f.peer.Intercept = func(_ string, deliver func()) {
				time.Sleep(time.Millisecond)
				deliver()
			}
			wg.Go(func() { _, _ = f.Restart(t.Context(), "web", "", time.Minute, 0) })
		}

		time.Sleep(2 * time.Minute) // longer than one announcement lasts
		_, err := all[1].Restart(t.Context(), "web", "n2", time.Second, 0)
		wg.Wait()
		if got := restartCounts(all); got != "111" || !strings.Contains(fmt.Sprint(err), "in progress") {
			t.Errorf("restarts %s, late command: %v; want 111 and a refusal", got, err)
		}
	})
}

func TestRestartFollowsFailingDaemonToNextLord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newCluster(10, 0)
		all[0].running = "crashes"
		for i, f := range all {
			f.legion = "jobs"
			time.AfterFunc(time.Duration(i+2)*time.Second, func() {
				f.mu.Lock()
				defer f.mu.Unlock()
				f.pid = 20 * i
			})
		}

		if list, err := all[0].Restart(t.Context(), "web", "", api.DefaultSettle, 0); err != nil || describe(list) != "[n2=21] []" {
			t.Errorf("Restart = %s, %v; want a new process on n2", describe(list), err)
		}
	})
}

func TestRestartExplainsWhyNothingWasRestarted(t *testing.T) {
	for _, c := range []struct {
		name, node string
		down       bool
		kind       api.ErrorKind
		text       string
	}{
		{"typo", "", false, api.NotFound, "not configured on any node"},
		{"web", "n9", false, api.NotFound, "not a member"},
		{"web", "n1", false, api.Conflict, "not running on n1"},
		{"web", "", false, api.NoQuorum, "has a lord"},
		{"typo", "", true, api.NoQuorum, "unreachable: n2"},
	} {
		synctest.Test(t, func(t *testing.T) {
			all := newCluster(0, 0)
			all[1].peer.Down = c.down
			_, err := all[0].Restart(t.Context(), c.name, c.node, api.DefaultSettle, 0)
			if e := new(api.Error); !errors.As(err, &e) || e.Kind != c.kind || !strings.Contains(e.Message, c.text) {
				t.Errorf("%+v: got %#v", c, err)
			}
		})
	}
}

func TestRestartPassesNodesThatAreStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := newCluster(10, 20, 30, 40)
		for _, f := range all[2:] {
			f.peer.AddStatus(func(s *api.Status) { s.StopRequested = true })
		}

		list, err := all[0].Restart(t.Context(), "web", "", api.DefaultSettle, 0)
		if got := describe(list); err != nil || got != "[n1=11 n2=21] [{n3 the node is stopping}]" || len(list.Skipped) != 1 {
			t.Errorf("Restart = %s, skipped %v, %v; want n3 unreachable and n4 skipped", got, list.Skipped, err)
		}
	})
}

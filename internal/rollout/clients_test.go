package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// tieredCluster has the voters v1 (the local node) and v2, and the clients c1 to c4. Every call takes 10 ms, a reload takes
// 300 ms and replaces a daemon, and gossip detects a failure after 5 s.
type tieredCluster struct {
	memberClient // nil; only a retreat needs the other methods
	nodes        map[string]*tieredNode
}

type tieredNode struct {
	reloaded time.Time // when the reload was requested

	stopAt, killAt time.Time     // a stop takes 2 s
	restarts       bool          // one second after its death
	dies           time.Duration // this long after its reload, if positive
	unhealthy      bool          // after its reload
	leaves         bool          // its death is a requested stop that no poll has seen
}

func newTieredCluster() *tieredCluster {
	c := &tieredCluster{nodes: map[string]*tieredNode{}}
	for _, name := range []string{"c1", "c2", "c3", "c4", "v1", "v2"} {
		c.nodes[name] = &tieredNode{}
	}
	return c
}

func hasPassed(t time.Time, d time.Duration) bool { return !t.IsZero() && time.Since(t) >= d }

func (n *tieredNode) diedBefore(d time.Duration) bool {
	return hasPassed(n.killAt, d) || hasPassed(n.stopAt, 2*time.Second+d) || (n.dies > 0 && hasPassed(n.reloaded, n.dies+d))
}

func (n *tieredNode) hasRestarted() bool { return n.restarts && n.diedBefore(time.Second) }

func (n *tieredNode) call() error {
	time.Sleep(10 * time.Millisecond)
	if n.diedBefore(0) && n.leaves {
		return api.Errorf(api.Conflict, "the client has left")
	}
	if n.diedBefore(0) && !n.hasRestarted() {
		return api.Errorf(api.NoQuorum, "no response")
	}
	return nil
}

func (c *tieredCluster) Status(context.Context) (api.Status, error) {
	s := api.Status{ID: "v1"}
	for _, name := range []string{"c1", "c2", "c3", "c4", "v1", "v2"} {
		role := map[byte]string{'c': "client", 'v': "voter"}[name[0]]
		s.Members = append(s.Members, api.Member{Name: name, ID: name, Self: name == "v1", Role: role, Alive: !c.nodes[name].diedBefore(5 * time.Second)})
	}
	return s, nil
}

func (c *tieredCluster) MemberStatus(_ context.Context, name string) (api.Status, error) {
	n := c.nodes[name]
	if err := n.call(); err != nil {
		return api.Status{}, err
	}

	s := api.Status{Node: name, ID: name, PID: 1, StopRequested: hasPassed(n.stopAt, 0)}
	s.Daemons = []api.Daemon{{Name: "app", State: "running", Health: "healthy"}}
	if n.hasRestarted() {
		s.Incarnation++
		s.PID++
	}

	restartedSinceReload := n.hasRestarted() && !n.diedBefore(time.Since(n.reloaded))
	if hasPassed(n.reloaded, 300*time.Millisecond) && !restartedSinceReload {
		s.Upgrade = &api.UpgradeStatus{Count: 1, Ready: true}
		s.Daemons[0].Restarts = int(name[0])<<8 + int(name[1])
		if n.unhealthy {
			s.Daemons[0].Health = "unhealthy"
		}
	}
	return s, nil
}

func (c *tieredCluster) Unconfirmed(context.Context) (api.Unconfirmed, error) {
	return api.Unconfirmed{}, nil
}

func (c *tieredCluster) SetUnconfirmed(context.Context, api.Unconfirmed) error { return nil }

func (c *tieredCluster) reload(_ context.Context, name string, checkOnly bool) (api.UpgradeAccepted, error) {
	n := c.nodes[name]
	switch err := n.call(); {
	case err != nil:
		return api.UpgradeAccepted{}, err
	case checkOnly:
		return api.UpgradeAccepted{Changes: api.Changes{Daemons: []string{"app"}}}, nil
	case hasPassed(n.stopAt, 0):
		return api.UpgradeAccepted{}, api.Errorf(api.Conflict, "nothing was changed: the node is stopping")
	}
	n.reloaded = time.Now()
	return api.UpgradeAccepted{}, nil
}

// rollOut returns the results, and a summary of those that are not plainly reloaded.
func (c *tieredCluster) rollOut(ctx context.Context) (nodes []NodeResult, summary string, err error) {
	r := rollout{client: c, start: c.reload, gate: settleGate{settle: time.Second}, report: func(NodeResult, int) {}}
	nodes, err = r.run(ctx)

	var states []string
	for _, n := range nodes {
		switch {
		case n.Down:
			states = append(states, n.Node+" "+n.State+" down")
		case n.State != StateReloaded:
			states = append(states, n.Node+" "+n.State)
		}
	}
	slices.Sort(states)
	return nodes, strings.Join(states, ", "), err
}

func TestRolloutSkipsOnlyClientsThatChangeHasNotHarmed(t *testing.T) {
	const s = time.Second
	down := func(n *tieredNode) { n.killAt = time.Now().Add(-time.Minute) }
	dies := func(d time.Duration) func(*tieredNode) { return func(n *tieredNode) { n.dies = d } }
	const allClients, stoppedAtFirst = "c1 c2 c3 c4", "c1 failed, c2 skipped, c3 skipped, c4 skipped"
	for name, tt := range map[string]struct {
		nodes string
		fault func(*tieredNode)
		want  string
	}{
		"clients are down":       {"c1 c3", down, "c1 skipped down, c3 skipped down"},
		"voter is down":          {"v2", down, "c1 skipped, c2 skipped, c3 skipped, c4 skipped, v1 skipped, v2 failed"},
		"change kills at once":   {allClients, dies(time.Millisecond), stoppedAtFirst},
		"change kills in gate":   {allClients, dies(s), stoppedAtFirst},
		"change kills later":     {allClients, dies(2 * s), "c2 failed, c3 skipped, c4 skipped"},
		"change makes a restart": {allClients, func(n *tieredNode) { n.dies, n.restarts = s, true }, stoppedAtFirst},
		"change spares one":      {"c2 c3 c4", dies(s), "c2 skipped down, c3 failed, c4 skipped"},
		"client fails its gate":  {"c2", func(n *tieredNode) { n.unhealthy = true }, "c2 failed, c3 skipped, c4 skipped"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newTieredCluster()
			for node := range strings.FieldsSeq(tt.nodes) {
				tt.fault(c.nodes[node])
			}
			if _, got, err := c.rollOut(t.Context()); got != tt.want || (err != nil) != strings.Contains(tt.want, "failed") {
				t.Errorf("%s: %s, error %v; want %s", name, got, err, tt.want)
			}
		})
	}
}

func TestRolloutSkipsAtOnceClientThatIsStoppedDuringItsReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTieredCluster()
		c.nodes["c1"].dies = time.Millisecond
		c.nodes["c1"].leaves = true

		start := time.Now()
		_, got, err := c.rollOut(t.Context())
		if took := time.Since(start); got != "c1 skipped down" || err != nil || took > 10*time.Second {
			t.Errorf("after %v: %s, error %v; want c1 to be skipped without a timeout", took, got, err)
		}
	})
}

func TestRolloutWaitsUntilSurvivorOutlastsLostClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTieredCluster()
		for _, name := range []string{"c1", "c2", "c3", "c4"} {
			c.nodes[name].dies = 2 * time.Second
			c.nodes[name].restarts = true // so the loss is detected before c2 has died
		}
		if _, got, err := c.rollOut(t.Context()); err == nil || !c.nodes["c3"].reloaded.IsZero() {
			t.Errorf("%s, error %v; want a failure before c3 is reloaded", got, err)
		}
	})
}

func TestRolloutSurvivesLossOfClientsAtAnyTime(t *testing.T) {
	for how, lose := range map[string]func(*tieredNode, time.Time){
		"stop":    func(n *tieredNode, at time.Time) { n.stopAt = at },
		"kill":    func(n *tieredNode, at time.Time) { n.killAt = at },
		"restart": func(n *tieredNode, at time.Time) { n.killAt, n.restarts = at, true },
	} {
		for _, victims := range [][]string{{"c1"}, {"c2"}, {"c4"}, {"c2", "c3", "c4"}} {
			for after := time.Duration(0); after < 10*time.Second; after += 47 * time.Millisecond {
				synctest.Test(t, func(t *testing.T) {
					c := newTieredCluster()
					for _, name := range victims {
						lose(c.nodes[name], time.Now().Add(after))
					}
					nodes, got, err := c.rollOut(t.Context())
					what := fmt.Sprintf("%s of %v after %v: %s, error %v", how, victims, after, got, err)

					// The death of the only client with the change looks like the effect of the change.
					if err != nil && how != "stop" && strings.Contains(got, "c1 failed") && victims[0] == "c1" {
						if !strings.Contains(nodes[2].Error, "no other client runs the change") {
							t.Errorf("%s; %s", what, nodes[2].Error)
						}
						return
					}

					for _, n := range nodes {
						skipped := n.State == StateSkipped && n.Down && slices.Contains(victims, n.Node)
						if err != nil || (n.State != StateReloaded && !skipped) {
							t.Fatalf("%s; %s: %s", what, n.Node, n.Error)
						}
					}
				})
			}
		}
	}
}

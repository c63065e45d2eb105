// Simulation harness: the settings of legions, and members of uWSGI's election.

package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/legion/uwsgigate"
	"github.com/cohortd/cohort/legion/uwsgilegion"
)

func withoutLegions(b *simMachine) { b.cfg.Legions = nil }

func defaultElection(b *simMachine) {
	b.cfg.Legions[0].PreemptDelay, b.cfg.Legions[0].Quorum = legion.Default().PreemptDelay, 2
}

// defaultQuorum gives the legion the quorum that the configuration derives from cluster-expect = 3.
func defaultQuorum(b *simMachine) {
	b.cfg.Legions[0].Quorum, b.cfg.Legions[0].QuorumIsDefault = 2, true
}

// leaderPlacements put the control group's leader on the lord or on another node before a fault is injected.
var leaderPlacements = map[string]func(w *simCluster, current *simMachine){
	"leader elsewhere":   func(w *simCluster, current *simMachine) { w.makeLeader("control", w.others(current)[0]) },
	"leader on the lord": func(w *simCluster, current *simMachine) { w.makeLeader("control", current) },
}

func testReturningLord(t *testing.T, away time.Duration) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		all[2].kill()
		<-all[2].done
		w.wantLord(failoverBound()+time.Second, all[1])

		time.Sleep(away)
		changes := all[0].blue().Stats().LordChanges
		all[2].start()
		w.wantLord(10*time.Second, all[2])
		time.Sleep(5 * time.Second)
		if got := all[0].blue().Stats().LordChanges - changes; got > 2 { // to no lord, then to the returning node
			w.t.Errorf("the lord changed %d times, want 2: none, and %s", got, all[2].name)
		}
	})
}

const externalIP = "10.0.0.9"

// legionNodes is the value of legion-node on every member: four machines and the external member.
var legionNodes = []string{"10.0.0.1:4242", "10.0.0.2:4242", "10.0.0.3:4242", "10.0.0.4:4242", externalIP + ":4242"}

// withLegionAddress makes a machine a member of uWSGI's election.
func withLegionAddress(b *simMachine) {
	b.cfg.UWSGILegions = []uwsgigate.Config{{
		Legion: "blue", Addr: ":4242", Nodes: legionNodes, Cipher: "aes-128-cbc", Secret: "word", Freq: time.Second, Tolerance: 4 * time.Second,
	}}
}

func standalone(b *simMachine) { b.standalone, b.cfg.Cluster.Expect = true, 0 }

// failingCheck gives a machine a legion-check that fails without using the network, because it has no port.
func failingCheck(b *simMachine) {
	b.cfg.HealthChecks = []health.Check{{Legion: "blue", Target: "tcp:none", Interval: time.Second, Timeout: time.Second, Fall: 1, Rise: 1}}
}

// externalMember is a member of uWSGI's election that, like uWSGI, is lord as soon as it is elected.
type externalMember struct {
	*uwsgilegion.Member
	stop func()
}

func (c *simCluster) testCipher() *uwsgilegion.Cipher {
	cipher, err := uwsgilegion.NewCipher("aes-128-cbc", "word", "")
	if err != nil {
		c.t.Fatal(err)
	}
	return cipher
}

func (c *simCluster) startExternal(valor int) *externalMember {
	cfg := uwsgilegion.Config{Legion: "blue", Name: "old", Cipher: c.testCipher(), Valor: valor, Scroll: "old scroll", Freq: time.Second, Tolerance: 4 * time.Second}
	for _, node := range legionNodes {
		cfg.Addr, _ = uwsgilegion.ParseAddr(node) // the last one is its own
		cfg.Nodes = append(cfg.Nodes, cfg.Addr)
	}

	m, err := uwsgilegion.Open(cfg, uwsgilegion.Deps{Clock: c.machine(1).clock, ListenPacket: c.net.Host("old", externalIP).ListenPacket}, nil)
	if err != nil {
		c.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.Run(ctx) }) // a failure shows as a missing member

	wg.Go(func() {
		for {
			select {
			case <-m.Changed():
				m.SetLord(m.View().Elected)
			case <-ctx.Done():
				return
			}
		}
	})

	e := &externalMember{m, func() { cancel(); wg.Wait() }}
	c.t.Cleanup(e.stop)
	return e
}

// valors returns the valors that the other members announce, as "name=valor".
func (e *externalMember) valors() string {
	var all []string
	for _, p := range e.View().Peers {
		all = append(all, fmt.Sprintf("%s=%d", p.Name, p.Valor))
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func (m *simMachine) legionStatus() api.Legion { return m.running().Status().Legions[0] }

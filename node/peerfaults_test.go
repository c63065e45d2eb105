package node

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// warningLog collects the warnings of all nodes.
type warningLog struct {
	mu    sync.Mutex
	lines []string
}

func recordWarnings(w *simCluster) *warningLog {
	l := &warningLog{}
	w.log = slog.New(slog.NewMultiHandler(w.log.Handler(), slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn})))
	return l
}

func (l *warningLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

// names reports whether the node b has logged a problem of the given kind.
func (l *warningLog) names(b *simMachine, kind host.ProblemKind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.lines, func(line string) bool {
		return strings.Contains(line, `" node=`+b.name+" ") && strings.Contains(line, "="+string(kind))
	})
}

func TestPeerFaultIsNamedOnBothSidesAndClears(t *testing.T) {
	wrongKeys := rotationKeys()[2]
	reload := func(o machineOption) func(*simCluster) {
		return func(w *simCluster) { o(w.machine(3)); w.machine(3).upgrade(200 * time.Millisecond) }
	}

	restart := func(w *simCluster) {
		b := w.machine(3)
		b.stop()
		b.keys = nil
		b.start()
	}

	heal := func(w *simCluster) { w.net.Heal() }
	for kind, tt := range map[host.ProblemKind]struct{ cause, fix func(*simCluster) }{
		clusterhealth.LegionSecretMismatch:  {reload(legionSecret("another secret")), reload(legionSecret("a secret of the legion"))},
		clusterhealth.ClusterSecretMismatch: {reload(func(b *simMachine) { b.keys = wrongKeys }), restart},
		clusterhealth.UDPBlocked:            {func(w *simCluster) { w.net.DropUDP("n1", "n3"); w.net.DropUDP("n2", "n3") }, heal},
		clusterhealth.TCPBlocked:            {func(w *simCluster) { w.net.DropTCP("n1", "n3"); w.net.DropTCP("n2", "n3") }, heal},
	} {
		t.Run(string(kind), func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				log := recordWarnings(w)
				all := w.startReady(3, withDisk)
				tt.cause(w)
				w.eventually(15*time.Second, "all nodes name n3 in status and log the problem", func() bool {
					return !slices.ContainsFunc(all, func(b *simMachine) bool {
						return !slices.Equal(problemNodes(b, kind), []string{"n3"}) || !log.names(b, kind)
					})
				})
				if got := all[0].running().clusterHealth.Current().State; got != api.Degraded {
					w.t.Errorf("state = %s, want degraded", got)
				}

				tt.fix(w)
				w.eventually(15*time.Second, "all nodes are healthy", func() bool {
					return !slices.ContainsFunc(all, func(b *simMachine) bool { return b.running().clusterHealth.Current().State != api.Healthy })
				})
			})
		})
	}
}

func TestStatusNamesBothVersionsOfIncompatibleProtocol(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3)
		b := all[2]
		b.stop()
		b.unplug()
		cfg := b.cfg.Cluster
		cfg.Bind = ":7400"
		meta := cluster.Meta{Protocol: cluster.Protocol + 2}
		later, err := cluster.Open(cfg, cluster.NewIdentity(b.id, 2), testKeys(), meta, w.net.Host(b.name, b.ip), nil)
		w.wantNoError(err)
		w.runs.Go(func() { _ = later.Run(w.t.Context(), func() {}) })

		want := fmt.Sprintf("cluster protocol %d on n3 is incompatible with protocol %d on n", meta.Protocol, cluster.Protocol)
		w.awaitHealth(15*time.Second, all[:2], func(h api.Health) bool {
			return h.State == api.Degraded && len(h.Incidents) == 1 && strings.HasPrefix(h.Incidents[0].Cause, want)
		})
		w.mustInc(all[0], "n")
	})
}

func TestNewNodeWithWrongClusterSecretNamesItself(t *testing.T) {
	wrongKeys := rotationKeys()[2]
	runSim(t, func(w *simCluster) {
		log := recordWarnings(w)
		all := w.start(3, func(b *simMachine) {
			if b.name == "n3" {
				b.keys = wrongKeys
			}
		})

		kind := clusterhealth.ClusterSecretMismatch
		w.eventually(15*time.Second, "both sides report the secret", func() bool {
			return slices.Equal(problemNodes(all[0], kind), []string{"10.0.0.3:7400"}) && log.names(all[0], kind) &&
				slices.Equal(problemNodes(all[2], kind), []string{"n3"}) && log.names(all[2], kind)
		})
	})
}

func TestDerivedLegionKeySurvivesClusterSecretRotation(t *testing.T) {
	rounds := rotationKeys()
	runSim(t, func(w *simCluster) {
		w.legion.Secret, w.legion.Quorum = "", 3 // the lord needs to read every member
		all := w.startReady(3, withDisk)
		lord, epoch := all[2], all[2].epoch()
		for _, keys := range rounds {
			for i, b := range all {
				b.keys = keys
				b.upgrade(200 * time.Millisecond)
				settle := time.Second
				if i == 0 {
					settle = 8 * time.Second // long enough for a fault to be established
				}

				time.Sleep(settle)
				if !lord.isLord() || lord.epoch() != epoch {
					w.t.Fatalf("n3 lost epoch %d during the rotation\n%s", epoch, w.state())
				}

				for _, b := range all {
					if got := append(clusterhealth.LegionSecretSource(b.name, b.running().legionSecrets)(), b.running().clusterHealth.PeerSource(b.running().cluster)()...); got != nil {
						w.t.Fatalf("%s reports %v during the rotation", b.name, got)
					}
				}
			}
		}
	})
}

func TestReleaseTicketWorksWithDerivedLegionKey(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Secret, w.legion.Quorum = "", 2
		all := w.startReady(3)
		all[2].kill()
		w.wantLord(3*time.Second, all[1]) // the lease lasts 5 s
		if all[0].running().tickets.Stats().Applied+all[1].running().tickets.Stats().Applied == 0 {
			w.t.Error("no release ticket was applied")
		}
	})
}

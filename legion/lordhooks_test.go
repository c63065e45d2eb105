package legion

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
)

func TestLordOfEarlierVersionIsWatched(t *testing.T) {
	for name, c := range map[string]struct {
		hooks     []string
		daemons   DaemonHealth
		stopsIn   time.Duration
		confirmed bool
		fails     bool
	}{
		"no hooks":                   {stopsIn: time.Second, confirmed: true},
		"no failure":                 {hooks: []string{"mount"}, stopsIn: 5 * time.Second},
		"quick failure":              {hooks: []string{"mount"}, stopsIn: time.Second, fails: true},
		"failure while daemons wait": {hooks: []string{"mount"}, daemons: DaemonsStarting, stopsIn: 10 * time.Second, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				w := newTestCluster(t)
				n := w.add(nodeA, 10, func(cfg *Config) { cfg.Lord = c.hooks })
				n.setHealth(Health{Daemons: c.daemons})
				w.wantLord(n, 3*time.Second)
				defer time.AfterFunc(c.stopsIn, func() { n.legion.SetValor(0) }).Stop()

				h := host.New() // it serves no methods
				h.SetSelf(cluster.Member{ID: nodeA})
				a := Admin{Host: h, Legions: []*Legion{n.legion}, State: n.state}
				confirmed, err := a.awaitLordHooks(t.Context(), n.state("blue"))
				if confirmed != c.confirmed || (err != nil) != c.fails {
					t.Errorf("awaitLordHooks = %t, %v; want confirmed = %t and failure = %t", confirmed, err, c.confirmed, c.fails)
				}
			})
		})
	}
}

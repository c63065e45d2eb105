package node

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/acme"
	"github.com/cohortd/cohort/internal/telemetry/alarm"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/node/upgrade"
)

// Each option starts the components that it needs, in dependency order, and no others.
func TestComponentListFollowsConfig(t *testing.T) {
	blue := legion.Default()
	blue.Name, blue.Secret, blue.Valor = "blue", "a secret of the legion", 1
	ops, err := alarm.Parse("ops log")
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		cfg  config.Config
		deps Deps
		want []string
	}{
		"alone": {
			config.Config{},
			Deps{},
			[]string{"client turns", "admin socket", "control group", "cache group", "bootstrap", "cluster health", "sweep", "events", "lock service", "lock holders", "voter addresses", "upstream names", "upstream probes", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy"},
		},
		"with everything": {
			config.Config{
				Legions: []legion.Config{blue}, Gateway: gateway.Config{Listen: []gateway.ListenerConfig{{Addr: "127.0.0.1:0"}}},
				Daemons: []daemons.Daemon{{Name: "own", Command: "sleep 1000"}, {Name: "lord's", Command: "sleep 1000", Legion: "blue"}},
			},
			Deps{},
			[]string{"client turns", "admin socket", "control group", "cache group", "bootstrap", "cluster health", "sweep", "events", "lock service", "legion blue", "lock holders", "voter addresses", "upstream names", "upstream probes", "daemons", "health", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy", "memory bound", "gateway"},
		},
		"with acme": { // the gateway answers the challenges of its orders
			config.Config{ACME: acme.Config{Names: []string{"example.org"}}, Gateway: gateway.Config{Listen: []gateway.ListenerConfig{{Addr: "127.0.0.1:0"}}}},
			Deps{},
			[]string{"client turns", "admin socket", "control group", "cache group", "bootstrap", "cluster health", "sweep", "events", "lock service", "lock holders", "voter addresses", "upstream names", "upstream probes", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy", "memory bound", "gateway", "acme"},
		},
		"with an alarm": { // the monitor stops after the legions
			config.Config{Legions: []legion.Config{blue}, Alarm: alarm.Config{Alarms: []alarm.Spec{ops}}},
			Deps{},
			[]string{"client turns", "admin socket", "alarms", "control group", "cache group", "bootstrap", "cluster health", "sweep", "monitor", "events", "lock service", "legion blue", "lock holders", "voter addresses", "upstream names", "upstream probes", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy"},
		},
		"with daemons of a legion only": {
			config.Config{Daemons: []daemons.Daemon{{Name: "lord's", Command: "sleep 1000", Legion: "blue"}}},
			Deps{},
			[]string{"client turns", "admin socket", "control group", "cache group", "bootstrap", "cluster health", "sweep", "events", "lock service", "lock holders", "voter addresses", "upstream names", "upstream probes", "health", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy"},
		},
		"simulated": {
			config.Config{Legions: []legion.Config{blue}},
			Deps{Network: noNetwork{}, WorkloadStarter: &fakeStarter{}, Memory: true, ID: cluster.NewIdentity("", 1)},
			[]string{"client turns", "control group", "cache group", "bootstrap", "cluster health", "events", "lock service", "legion blue", "lock holders", "voter addresses", "upstream names", "upstream probes", "commands", "cron", "state size", "caches", "limit slots", "limiter", "key sets", "admin gate", "policy"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			tt.cfg.Node, tt.cfg.Data, tt.deps.Keys = "n1", t.TempDir(), testKeys()
			n, err := New(&tt.cfg, tt.deps)
			if err != nil {
				t.Fatal(err)
			}
			if err := n.open(); err != nil {
				t.Fatal(err)
			}
			defer n.close()

			var got []string
			for _, p := range n.components() {
				got = append(got, p.Name)
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("components %q, want %q", got, tt.want)
			}
		})
	}
}

// noNetwork panics when used. A standalone node must not touch the network.
type noNetwork struct{ cluster.Network }

// During an upgrade, another process may take an address whose listener is not inherited.
func TestWithRetryRetriesOnlyAfterUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for resumed, want := range map[*upgrade.Handoff]int{nil: 1, {}: 3} {
			u := &upgrader{resumed: resumed, n: &Node{log: slog.New(slog.DiscardHandler)}}
			tries := 0
			err := u.withRetry(func(context.Context, func()) error {
				if tries++; tries < 3 {
					return errors.New("address in use")
				}
				return nil
			})(t.Context(), func() {})

			if tries != want || (err == nil) != (resumed != nil) {
				t.Errorf("resumed %t: %d tries, %v", resumed != nil, tries, err)
			}
		}
	})
}

package node

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/config"
)

// withWitness makes n1 a witness of the legion blue. The options of the witness and of the candidates are separated by semicolons.
func withWitness(witness, candidates string) machineOption {
	return func(b *simMachine) {
		options := "legion=blue 1" + b.name[1:] + ";" + candidates
		if b.name == "n1" {
			options = "legion=blue 0;" + witness
		}

		var args []string
		for option := range strings.SplitSeq(strings.TrimSuffix(options, ";"), ";") {
			args = append(args, "--"+option)
		}
		loaded, err := config.Load("", args, func(string) (string, bool) { return "", false })
		if err != nil {
			b.w.t.Fatal(err)
		}

		b.cfg.Options = loaded.Options
		b.cfg.Daemons = loaded.Daemons
		b.cfg.Legions[0].Valor = loaded.Legions[0].Valor
		b.cfg.Legions[0].Timing = loaded.Legions[0].Timing
	}
}

func TestWitnessGrantsStopTimesOfCandidate(t *testing.T) {
	runSim(t, func(w *simCluster) {
		const candidates = "legion-attach-daemon=blue db;daemons-stop-grace=45s;legion-timing=blue cleanup=10s"
		all := w.startReady(3, withWitness("", candidates))
		w.makeLeader("control", all[0])
		w.wantNoError(all[0].callAPI("POST /v1/legions/blue/step-down", new(any)))
		w.wantLord(5*time.Second, all[1])

		got := all[0].running().leases.State("blue").Timing
		if all[0].blue().Stats().Grants == 0 || got.StopGrace != 45*time.Second || got.Cleanup != 10*time.Second {
			w.t.Errorf("the witness made %d grants, the last with %+v; want stop-grace 45s and cleanup 10s", all[0].blue().Stats().Grants, got)
		}
		w.awaitHealthy(1)
	})
}

func TestWitnessCausesNoticeOnlyForSettingsOfGranter(t *testing.T) {
	const daemon = "legion-attach-daemon=blue db;legion-forward=blue 127.0.0.1:11211 11212;"
	for name, tt := range map[string]struct{ witness, candidates, differs string }{
		"stop times":       {"", daemon + "daemons-stop-grace=45s;legion-timing=blue cleanup=10s;legion-on-stop-failure=blue block", ""},
		"only the lease":   {"legion-timing=blue lease=8s", "legion-timing=blue lease=8s,stop-grace=45s", ""},
		"lacks the lease":  {"", "legion-timing=blue lease=8s,cleanup=10s", "legion-timing blue"},
		"lacks the quorum": {"", "legion-quorum=blue 1", "legion-quorum blue"},
	} {
		t.Run(name, func(t *testing.T) {
			runSim(t, func(w *simCluster) {
				var want []api.Notice
				if tt.differs != "" {
					want = []api.Notice{{Kind: "options-differ", Message: "options differ between (n1) and (n2, n3): " + tt.differs}}
				}

				for _, b := range w.startReady(3, withWitness(tt.witness, tt.candidates)) {
					if got := b.running().configs.Compare(w.t.Context()); !slices.Equal(got, want) {
						w.t.Errorf("%s: notices = %v, want %v", b.name, got, want)
					}
				}
			})
		})
	}
}

func TestWitnessShowsFloatingAddress(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk, withWitness("", ""))
		for _, b := range all[1:] { // a node that starts with the address would need CAP_NET_ADMIN
			b.cfg.VIPs = []config.LegionVIP{{Legion: "blue", Address: vip.Address{Prefix: netip.MustParsePrefix("192.0.2.100/24"), Interface: "lo"}}}
			b.upgrade(0)
		}

		want := []string{"192.0.2.100/24"}
		for _, b := range all {
			w.eventually(10*time.Second, b.name+" shows the address", func() bool {
				s := b.running().Status()
				return slices.Equal(s.Legions[0].Addresses, want) && slices.Equal(s.Health.Legions[0].Addresses, want)
			})
		}
	})
}

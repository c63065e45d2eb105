package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

func withoutVolume(b *simMachine) { b.volume.missing.Store(true) }

func TestLegionHasLordOnlyWhileRequiredCheckPasses(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 3 // unfit members must vote
		w.legion.NoFailover = true
		all := w.start(3, requireVolume("blue"), withoutVolume)
		w.wantNoLord(15*time.Second, all...)

		const reason = "required legion-check 1 (mountpoint) failed: exit status 32"
		if p := all[0].problemOfKind("no-lord"); !strings.Contains(p.Cause, reason) || !strings.Contains(p.Remedy, "legion-check") {
			w.t.Errorf("problem = %+v, want one that names the check", p)
		}

		for range 2 { // the second time, the member is held down
			all[0].volume.missing.Store(false)
			w.wantLord(5*time.Second, all[0])
			wantAPIError(w.t, all[0].running().legionAdmin().StepDown(w.t.Context(), "blue", "n3"), api.Conflict, reason)
			if l := all[0].clusterHealth().Legions[0]; !slices.Equal(l.Candidates, []string{"n1"}) {
				w.t.Errorf("candidates = %v, want n1", l.Candidates)
			}

			all[0].volume.missing.Store(true)
			time.Sleep(3 * time.Second)
			w.wantNoLord(2*time.Second, all...)
		}
	})
}

func TestLordWithStuckRequiredCheckHandsOver(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.start(3, requireVolume("blue"))
		w.wantLord(30*time.Second, all[2])

		all[2].volume.hung.Store(true)
		defer all[2].volume.hung.Store(false)
		w.wantLord(15*time.Second, all[1])
	})
}

func TestPauseDefersStepDownForRequiredCheck(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.start(1, standalone, requireVolume("blue"))[0]
		w.wantLord(10*time.Second, b)

		admin := b.running().legionAdmin()
		w.wantNoError(admin.Maintain(w.t.Context(), "blue", api.PauseLegion))
		b.volume.missing.Store(true)
		w.wantStableLord(15*time.Second, b)

		w.wantNoError(admin.Maintain(w.t.Context(), "blue", api.ResumeLegion))
		time.Sleep(time.Second)
		w.wantNoLord(5*time.Second, b)
	})
}

func TestReloadKeepsVerdictAndLordAwaitsNewCheck(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk, requireVolume("blue"))
		all[1].volume.missing.Store(true)
		time.Sleep(3 * time.Second)

		for i, want := range []string{"", api.CheckFailed} {
			all[i].upgrade(0)
			time.Sleep(200 * time.Millisecond)
			members := all[i].legionStatus().Members
			if !slices.ContainsFunc(members, func(m api.LegionMember) bool { return m.Node == all[i].name && m.RequiredCheck == want }) {
				w.t.Errorf("members = %+v, want the verdict %q on %s", members, want, all[i].name)
			}
			time.Sleep(2 * time.Second)
		}

		lord := all[2]
		lord.cfg.HealthChecks = slices.Clone(lord.cfg.HealthChecks)
		lord.cfg.HealthChecks[0].Target = "cmd:misspelled"
		lord.upgrade(0)
		time.Sleep(2 * time.Second) // the new binary starts
		w.wantStableLord(5*time.Second, lord)
		w.wantLord(5*time.Second, all[0])
	})
}

func TestRequiredCheckYieldsToAnyExternalMember(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := w.start(1, standalone, withLegionAddress, requireVolume("blue"))[0]
		external := w.startExternal(1)
		w.wantLord(30*time.Second, b)

		b.volume.missing.Store(true)
		w.eventually(15*time.Second, "the external member is lord", func() bool {
			return external.View().Elected && external.valors() == "n1=0"
		})
	})
}

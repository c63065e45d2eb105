package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm"
)

func TestCacheGroupAdoptsSpareVoterOfControlGroup(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.expect = 9
		all := w.start(9, withDisk)
		w.eventually(time.Minute, "both groups have seven voters", func() bool { return w.voters(all...) == 7 })
		slices.SortFunc(all, func(a, b *simMachine) int { return strings.Compare(a.id, b.id) })
		n, lost, spares := all[0].running(), all[6], all[7:] // the lowest IDs vote
		voters := func(g *cachefsm.Group) []string {
			ids, _ := g.Members()
			return slices.Sorted(slices.Values(ids))
		}

		replace := func(g *cachefsm.Group, with *simMachine) {
			w.eventually(time.Minute, "the lost voter is removed", func() bool { return g.Forget(w.t.Context(), lost.id) == nil })
			w.eventually(time.Minute, with.name+" is promoted", func() bool { return slices.Contains(voters(g), with.id) })
		}

		// The spare that is promoted first is down when the cache group chooses, and up when the control group does.
		lost.stop()
		spares[0].stop()
		replace(n.cache, spares[1])
		spares[0].start()
		time.Sleep(5 * time.Second)
		replace(n.control, spares[0])
		w.eventually(10*time.Second, "both groups have the same voters", func() bool { return slices.Equal(voters(n.cache), voters(n.control)) })
	})
}

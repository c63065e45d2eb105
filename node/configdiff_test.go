package node

import (
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/config"
)

func TestDifferingOptionIsNoticeWithoutValue(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, func(b *simMachine) {
			args := []string{"--node", b.name, "--http-socket", b.ip + ":80", "--legion", "blue 1" + b.name[1:]}
			if b.name == "n2" {
				args = append(args, "--route", "^/private break:403")
			}
			loaded, err := config.Load("", args, func(string) (string, bool) { return "", false })
			if err != nil {
				w.t.Fatal(err)
			}
			b.cfg.Options = loaded.Options
		})

		want := []api.Notice{{Kind: "options-differ", Message: "options differ between (n1, n3) and (n2): route"}}
		var rollout api.Rollout
		if err := all[0].callAPI("POST /v1/rollout", &rollout); err != nil || !slices.Equal(rollout.Notices, want) {
			w.t.Errorf("notices of a rollout = %v, %v; want %v", rollout.Notices, err, want)
		}
		w.awaitNotices(want...)
		w.awaitHealthy(1)
		all[1].stop()
		w.awaitNotices()
	})
}

func TestFewerVotersThanExpectedIsNotice(t *testing.T) {
	runSim(t, func(w *simCluster) {
		for _, b := range w.startReady(3, withDisk) {
			b.stop()
			b.cfg.Cluster.Expect = 4
			b.start()
			w.awaitHealthy(1)
		}
		w.awaitNotices(api.Notice{Kind: "too-few-voters", Message: "cluster-expect is 4, but the number of voters is 3; add the missing nodes, or lower it on all nodes"})
		w.add(4).start()
		w.awaitNotices()
	})
}

func TestExpectOfAtMostHalfOfVotersIsNotice(t *testing.T) {
	runSim(t, func(w *simCluster) {
		for i := 1; i <= 3; i++ {
			w.expect = i
			w.add(i, withDisk, joins("10.0.0.1")).start()
			w.eventually(20*time.Second, "the new node votes", func() bool { return w.voters(w.all()...) == i })
			for _, b := range w.all() {
				if got := b.noticeOf("expect-too-low"); (got != "") != (i > 1 && b.name == "n1") {
					w.t.Errorf("%s with %d voters: notice = %q", b.name, i, got)
				}
			}
		}

		// Neither a node without the option nor a client ever bootstraps.
		for i, expect := range []int{3, 2, 0} {
			w.machine(i + 1).cfg.Cluster.Expect = expect
			w.machine(i + 1).upgrade(0)
		}
		w.startGateways(1, func(b *simMachine) { b.cfg.Cluster.Expect = 1 })
		w.awaitNotices()
	})
}

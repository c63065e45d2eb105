//go:build simulation

package node

import (
	"sync"
	"testing"
	"time"
)

func TestThirtyArbiterClientsChangeNeitherQuorumNorLord(t *testing.T) {
	runSim(t, func(w *simCluster) {
		w.legion.Quorum = 2
		w.legion.QuorumIsDefault = true
		voters := w.startReady(3)
		lord, join := voters[2], w.joinList()
		epoch := lord.epoch()

		expectUnchanged := func(during time.Duration) {
			w.t.Helper()
			w.wantStableLord(during, lord)
			for _, b := range voters {
				if v := b.blue().View(); v.Quorum != 2 || !v.Quorate() || v.Epoch != epoch {
					w.t.Fatalf("%s has epoch %d and %d of %d votes, want epoch %d and a quorum of 2", b.name, v.Epoch, v.Votes, v.Quorum, epoch)
				}
			}
		}
		expectFollowed := func(lord *simMachine, on []*simMachine) {
			w.t.Helper()
			for _, b := range on {
				w.eventually(10*time.Second, b.name+" follows "+lord.name, func() bool {
					got, _ := lordLocator{b.running(), "blue"}.Lord()
					return got.Host == lord.ip
				})
			}
		}

		var clients []*simMachine
		for i := range 30 {
			b := w.add(4+i, asArbiterClient)
			b.cfg.Cluster.Join = join
			b.start()
			clients = append(clients, b)
		}
		expectUnchanged(5 * time.Second)
		expectFollowed(lord, clients)

		var stopping sync.WaitGroup
		for i := range 10 {
			stopping.Go(clients[i].stop)
			clients[10+i].kill()
		}
		for _, b := range clients[20:28] {
			b.crash()
		}
		expectUnchanged(15 * time.Second)
		stopping.Wait()

		lord.crash()
		w.wantLord(15*time.Second, voters[1])
		expectFollowed(voters[1], clients[28:])
	})
}

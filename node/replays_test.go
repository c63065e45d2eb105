package node

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// token returns the digest of the i-th test Kerberos token.
func token(i int) [32]byte { return sha256.Sum256(fmt.Append(nil, i)) }

// A token that is presented to all nodes is accepted by exactly one, and stays known across partitions and restarts.
func TestKerberosTokenIsAcceptedOnceClusterWide(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		counts := 5 * time.Minute
		asks := func(b *simMachine, i int) (bool, error) {
			return b.running().sharedReplays().AddIfAbsent(w.t.Context(), token(i), time.Now().Add(counts))
		}
		for i := range 20 {
			var firsts atomic.Int32
			var callers sync.WaitGroup
			for _, b := range all {
				callers.Go(func() {
					if first, err := asks(b, i); err != nil {
						w.t.Errorf("token %d on %s: %v", i, b.name, err)
					} else if first {
						firsts.Add(1)
					}
				})
			}
			callers.Wait()
			if n := firsts.Load(); n != 1 {
				w.t.Errorf("token %d was accepted by %d nodes, want 1", i, n)
			}
		}
		w.net.Isolate(all[0].name)
		if first, err := asks(all[0], 100); err == nil {
			w.t.Errorf("First on a partitioned node = %v, want an error", first)
		}
		w.net.Heal()
		all[1].kill()
		all[1].start()
		w.wantLord(20*time.Second, all[2])
		w.eventually(10*time.Second, "a known token is refused after a restart", func() bool {
			first, err := asks(all[1], 7)
			if first {
				w.t.Fatal("replayed token was accepted")
			}
			return err == nil
		})
		counts = 3 * time.Second
		for range 2 { // an expired token is invalid anyway, so its entry is removed
			if first, err := asks(all[1], 200); !first || err != nil {
				w.t.Errorf("First after expiry = %v, %v", first, err)
			}
			time.Sleep(counts + 3*time.Second)
		}
	})
}

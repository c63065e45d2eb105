package node

import (
	"crypto/sha256"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// token is the digest of one token of Kerberos.
func token(i int) [32]byte { return sha256.Sum256(fmt.Append(nil, i)) }

// Of all nodes that are shown a token one is the first, whoever leads, dies or is cut off meanwhile.
func TestKerberosTokenIsAcceptedOnceClusterWide(t *testing.T) {
	runSim(t, func(w *simCluster) {
		all := w.startReady(3, withDisk)
		counts := 5 * time.Minute
		asks := func(b *simMachine, i int) (bool, error) {
			return b.running().sharedReplays().First(w.t.Context(), token(i), time.Now().Add(counts))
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
				w.t.Errorf("token %d was the first on %d nodes", i, n)
			}
		}
		w.net.Isolate(all[0].name)
		if first, err := asks(all[0], 100); err == nil {
			w.t.Errorf("a node that is cut off says %v", first)
		}
		w.net.Heal()
		all[1].kill()
		all[1].start()
		w.wantLord(20*time.Second, all[2])
		w.eventually(10*time.Second, "a known token is refused after a restart", func() bool {
			first, err := asks(all[1], 7)
			if first {
				w.t.Fatal("it counted again")
			}
			return err == nil
		})
		counts = 3 * time.Second
		for range 2 { // once it is over nothing accepts the token, and nothing of it is kept
			if first, err := asks(all[1], 200); !first || err != nil {
				w.t.Errorf("after its time: %v, %v", first, err)
			}
			time.Sleep(counts + 3*time.Second)
		}
	})
}

//go:build integration

package overload

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// Event streams hold all slots of a limit until each upload has filled its window.
func TestNodeHolds900WaitingUploads(t *testing.T) {
	const uploads, slots = 900, 50
	options := fmt.Sprintf("limit = name=slots,key=all,concurrency=%d,wait=60s\nroute = ^/(upload|events) limit:slots", slots)

	for _, tt := range []struct{ memory, window int64 }{{2 << 30, 256 << 10}, {8 << 30, 1 << 20}} {
		t.Run(fmt.Sprint(tt.memory>>30, " GiB"), func(t *testing.T) {
			if connlimit.MemoryLimit() < tt.memory {
				t.Skip("the machine has less memory than the node")
			}
			g := startLoadTestNode(t, loadTestSetup{memory: tt.memory, options: options})
			conns := g.connect(30, overHTTP2, clientDialer)

			var progress uploadProgress
			size := tt.window + 64<<10
			upload := func(i int) error { return conns[i%len(conns)].post("/upload", progress.track(zeroBytes(size)), size) }

			var clients sync.WaitGroup
			fillWindows := func() {
				clients.Go(func() { g.atOnce("uploads", uploads, upload) })
				progress.awaitStall(2 * time.Second)
				if sent := progress.sent.Load() / uploads; sent < tt.window || sent == size {
					t.Errorf("the average upload sent %d bytes, want it to wait after a window of %d", sent, tt.window)
				}
			}

			g.measure(func(g *loadTestGateway) {
				g.holdEventStreams(g.connect(slots, overHTTP1, clientDialer), 1, fillWindows)
				clients.Wait()
			})
			g.expectNoOverload()
		})
	}
}

//go:build integration

package overload

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// These Python statements occupy the number of bytes in the variable size.
const (
	fillPrivateMemory = `held = b"x" * size`
	fillSharedMemory  = `held = mmap.mmap(-1, size); [held.write(b"x" * 4096) for _ in range(size // 4096)]`
	fillPageCache     = `held = open("file", "wb"); [held.write(b"x" * 4096) for _ in range(size // 4096)]; os.fsync(held)`
)

// startLordWithDaemon starts a node with floodedNodeMemory, whose daemon runs fill. It returns once the node has had the time
// to measure the daemon.
func startLordWithDaemon(t *testing.T, fill string, size int64) *loadTestGateway {
	t.Helper()
	python := testenv.RequireProgram(t, "python3")
	dir := diskDir(t)
	script := fmt.Sprintf("import mmap, os, signal\nos.chdir(%q)\nsize = %d\n%s\nopen('filled', 'w')\nsignal.pause()\n", dir, size, fill)
	harness.WriteFile(t, dir+"/daemon.py", script)

	plainAddr := testenv.FreeAddr(t)
	options := fmt.Sprintf("http = %s\nlegion = web 100\nlegion-attach-daemon = web exec %s %s/daemon.py", plainAddr, python, dir)
	g := startLoadTestNode(t, loadTestSetup{memory: floodedNodeMemory, options: options})
	g.plainAddr = plainAddr

	harness.WaitUntil(t, "the daemon has filled its memory", func() bool { return harness.Exists(dir + "/filled") })
	time.Sleep(1500 * time.Millisecond)
	return g
}

func TestUnfinishedHeadersSpareLordWithLargeDaemon(t *testing.T) {
	unfinished := flood{clients: 6000, send: sendAndHold("GET / HTTP/1.1\r\nHost: a\r\nCookie: " + strings.Repeat("c", 30_000))}

	for name, fill := range map[string]string{"private memory": fillPrivateMemory, "shared memory": fillSharedMemory} {
		t.Run(name, func(t *testing.T) {
			g := startLordWithDaemon(t, fill, 260<<20)
			before := g.node.Cluster.Processes()

			g.measure(func(g *loadTestGateway) {
				ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
				defer cancel()
				if n := unfinished.run(ctx, g.plainAddr, 2000); n < int64(unfinished.clients) {
					t.Errorf("the flood made only %d connections", n)
				}
			})

			g.expectAnotherClientServed()
			if after := g.node.Cluster.Processes(); !slices.Equal(after, before) {
				t.Errorf("the processes are %v, want %v", after, before)
			}
		})
	}
}

func TestOrdinaryLoadBesideLargeDaemonFailsNoRequest(t *testing.T) {
	const size = floodedNodeMemory * 8 / 10

	t.Run("private memory", func(t *testing.T) {
		g := startLordWithDaemon(t, fillPrivateMemory, size)
		g.measure(func(g *loadTestGateway) {
			galleryLoad(2, "/image.png")(g)
			g.keepWebSockets(400, g.expectAnotherClientServed)
		})
		g.expectNoOverload()
	})

	// The kernel can reclaim the page cache, so the node keeps its whole capacity.
	t.Run("page cache", func(t *testing.T) {
		g := startLordWithDaemon(t, fillPageCache, size)
		g.measure(loadWebSocketsNearCapacity)
		g.expectNoOverload()
	})
}

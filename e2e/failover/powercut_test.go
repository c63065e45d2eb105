//go:build integration

package failover

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
)

// From linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
	ext4NoLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
)

// powerCluster is three nodes, each on its own ext4 image, with clients that increment a counter on all of them. Each lord
// appends its epoch to a file outside the images.
type powerCluster struct {
	*harness.Cluster
	increments incrementTally
}

func newPowerCluster(t *testing.T) *powerCluster {
	disks := []string{mountLoopDisk(t), mountLoopDisk(t), mountLoopDisk(t)} // before the cluster, so that they are unmounted after it
	c := &powerCluster{increments: incrementTally{values: map[int64]bool{}}}
	c.Cluster = harness.NewCluster(t, 3, `[cohort]
cache2 = name=c,items=1000,blocksize=64K
legion = l 10 bf-cbc:abc
legion-attach-daemon = l sh -c 'printenv COHORT_EPOCH >> epochs; exec sleep 1000'
`, nil)

	var stop atomic.Bool
	var clients sync.WaitGroup
	for i, p := range c.Nodes {
		p.Data = filepath.Join(disks[i], "data")
		clients.Go(func() {
			for !stop.Load() {
				resp, err := p.Cache(api.CacheRequest{Verb: "inc", Key: "n"})
				c.increments.record(resp, err)
				if err != nil {
					time.Sleep(20 * time.Millisecond)
				}
			}
		})
	}
	t.Cleanup(func() {
		stop.Store(true)
		clients.Wait()
	})
	return c
}

// cutPower discards everything that the nodes have not synced, and starts them again.
func (c *powerCluster) cutPower(nodes []*harness.Node) {
	c.T.Helper()
	for _, p := range nodes {
		p.Signal(syscall.SIGSTOP)
	}

	for _, p := range nodes {
		disk, err := os.Open(filepath.Dir(p.Data))
		if err != nil {
			c.T.Fatal(err)
		}

		err = unix.IoctlSetPointerInt(int(disk.Fd()), ext4Shutdown, ext4NoLogFlush)
		disk.Close()
		if err != nil {
			c.T.Fatalf("shut down the file system of %s: %v", p.Name, err)
		}
	}

	for _, p := range nodes {
		pids := reaper.ProcessTree(p.Cmd.Process.Pid)
		for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} { // no guardian sees its node die
			for _, pid := range pids {
				_ = syscall.Kill(pid, sig) // it may have exited
			}
		}
		<-p.Done

		// The mount namespace of any guardian keeps the old file system alive, so mount a copy of its image.
		remount := exec.Command("sh", "-ec", "umount --lazy disk; cp image copy; mv copy image; mount -o loop image disk")
		remount.Dir = filepath.Join(p.Data, "..", "..")
		if out, err := remount.CombinedOutput(); err != nil {
			c.T.Fatalf("mount the disk of %s again: %v: %s", p.Name, err, out)
		}
	}

	for _, p := range nodes {
		p.Start()
	}
}

// verify waits until the cluster is healthy, and checks the counter and the epochs.
func (c *powerCluster) verify() {
	c.T.Helper()
	c.increments.mu.Lock()
	acknowledged := slices.Max(slices.AppendSeq([]int64{0}, maps.Keys(c.increments.values)))
	c.increments.mu.Unlock()

	for _, p := range c.Nodes {
		c.await(p.Name+" is healthy and counts beyond the acknowledged increments", func() bool {
			time.Sleep(50 * time.Millisecond)
			s, _ := p.Status()
			counter, _ := p.Cache(api.CacheRequest{Verb: "get", Key: "n", Local: true})
			return s.Health.State == api.Healthy && s.Health.FailureTolerance == 1 && counter.Number != nil && *counter.Number > acknowledged+10
		})
	}

	c.await("the lord runs its daemon", func() bool {
		return slices.ContainsFunc(c.Daemons(), func(p harness.Process) bool { return p.Command == "sleep 1000" })
	})

	// The value of a lost increment has been returned a second time by now.
	c.increments.mu.Lock()
	defer c.increments.mu.Unlock()
	if c.increments.duplicates > 0 {
		c.T.Fatalf("%d acknowledged increments were lost", c.increments.duplicates)
	}

	text, err := os.ReadFile(filepath.Join(c.Dir, "epochs"))
	if err != nil {
		c.T.Fatal(err)
	}

	var last uint64
	for field := range strings.FieldsSeq(string(text)) {
		epoch, _ := strconv.ParseUint(field, 10, 64)
		if epoch <= last {
			c.T.Fatalf("the epochs do not increase: %q", text)
		}
		last = epoch
	}
}

// await is like harness.WaitUntil, but polls often enough to see a short step, and fails as soon as a node has exited.
func (c *powerCluster) await(what string, ok func() bool) {
	c.T.Helper()
	for end := time.Now().Add(harness.WaitTimeout); !ok(); time.Sleep(500 * time.Microsecond) {
		if i := slices.IndexFunc(c.Nodes, func(p *harness.Node) bool { return !p.Running() }); i >= 0 {
			c.T.Fatalf("%s exited before %s", c.Nodes[i].Name, what)
		}
		if time.Now().After(end) {
			c.T.Fatalf("timed out waiting until %s", what)
		}
	}
}

// awaitNewFile waits until p creates a file that matches a pattern in its data directory.
func (c *powerCluster) awaitNewFile(p *harness.Node, pattern string) {
	c.T.Helper()
	pattern = filepath.Join(p.Data, pattern)
	before, _ := filepath.Glob(pattern)
	c.await(pattern+" is created", func() bool {
		now, _ := filepath.Glob(pattern)
		return slices.ContainsFunc(now, func(name string) bool { return !slices.Contains(before, name) })
	})
}

// victims returns count nodes, starting with the leader of the cache group.
func (c *powerCluster) victims(count int) []*harness.Node {
	first := max(slices.Index(c.Nodes, c.Leader("cache")), 0)
	return slices.Concat(c.Nodes[first:], c.Nodes[:first])[:count]
}

func TestPowerCutLosesNothing(t *testing.T) {
	for moment, await := range map[string]func(*powerCluster, *harness.Node){
		"under load":        func(*powerCluster, *harness.Node) { time.Sleep(rand.N(time.Second)) },
		"during a snapshot": func(c *powerCluster, p *harness.Node) { c.awaitNewFile(p, "cache/snapshots/*.tmp") },
		"during compaction": func(c *powerCluster, p *harness.Node) {
			c.awaitNewFile(p, "cache/snapshots/*[0-9]") // the log is compacted as soon as the snapshot has its final name
			time.Sleep(rand.N(5 * time.Millisecond))
		},
	} {
		t.Run(moment, func(t *testing.T) {
			c := newPowerCluster(t)
			c.StartAll()
			c.verify()
			for i := range 40 { // so that a snapshot takes some time
				if _, err := c.Nodes[0].Cache(api.CacheRequest{Verb: "update", Key: fmt.Sprint(i), Value: make([]byte, 60<<10)}); err != nil {
					t.Fatal(err)
				}
			}

			for _, count := range []int{3, 2, 1} {
				victims := c.victims(count)
				await(c, victims[0])
				c.cutPower(victims)
				c.verify()
			}
		})
	}
}

// The power fails after each step of the first start: while the identity and the stores are created, and during the
// bootstrap.
func TestPowerCutDuringFirstStartNeedsNoHelp(t *testing.T) {
	for count := 1; count <= 3; count++ {
		t.Run(fmt.Sprint(count, " nodes"), func(t *testing.T) {
			c := newPowerCluster(t)
			c.StartAll()
			victims := c.Nodes[3-count:]
			last := c.Nodes[2]

			for _, pattern := range []string{"*", "control/*", "cache/log.db"} {
				c.await(pattern+" exists", func() bool {
					found, _ := filepath.Glob(filepath.Join(last.Data, pattern))
					return len(found) > 0
				})
				c.cutPower(victims)
			}

			c.await("the bootstrap has begun", func() bool {
				s, _ := last.Status()
				return slices.ContainsFunc(s.RaftGroups, func(g api.RaftGroup) bool { return len(g.Voters) > 0 })
			})
			c.cutPower(victims)
			c.await("the first leader is elected", func() bool { return c.Leader("control") != nil })
			c.cutPower(victims)
			c.verify()
		})
	}
}

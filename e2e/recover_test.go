//go:build integration

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/testenv"
)

// startRecoveryCluster starts three nodes with n1 as lord, one legion daemon, and the counter "visits" at 30.
func startRecoveryCluster(t *testing.T) *testCluster {
	t.Helper()
	c := newTestCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\nlegion-quorum = l 1\nlegion-attach-daemon = l sleep 1000\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.startAll()

	c.awaitReady()
	waitUntil(t, "n1 is lord", func() bool { return c.lord() == c.nodes[0] })
	for i := range 30 {
		if _, err := c.nodes[i%3].cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// expectCommand runs cohort with args and checks its exit code and that its output contains text.
func (c *testCluster) expectCommand(code int, text string, args ...string) {
	c.t.Helper()
	if out, got := c.cohort(args...); got != code || !strings.Contains(out, text) {
		c.t.Errorf("cohort %s = %d, %q; want %d and %q", strings.Join(args, " "), got, out, code, text)
	}
}

// checkRebuildFrom starts the only node that has data, and then the others with empty data directories. It checks that
// no lease is granted before the lease wait has passed, that the epoch increases, and that the counter is intact.
func (c *testCluster) checkRebuildFrom(first *nodeProcess, epoch uint64, others ...*nodeProcess) {
	c.t.Helper()
	started := time.Now()
	first.start()
	c.waitLord()
	if took, least := time.Since(started), lord.Defaults().ExpiryWait(); took < least {
		c.t.Errorf("%s became lord %v after it started, want at least %v", first.name, took, least)
	}

	for _, p := range others {
		if err := os.RemoveAll(p.data); err != nil {
			c.t.Fatal(err)
		}
		p.start()
	}

	c.awaitReady()
	waitUntil(c.t, "three voters", func() bool {
		s, err := first.status()
		return err == nil && len(s.RaftGroups) == 2 && len(s.RaftGroups[0].Voters) == 3 && len(s.RaftGroups[1].Voters) == 3
	})
	waitUntil(c.t, "n1 is lord", func() bool { return c.lord() == c.nodes[0] })
	if now := c.epoch(c.nodes[0]); now <= epoch {
		c.t.Errorf("epoch %d, want more than %d", now, epoch)
	}
	c.wantVisits(30)
}

// TestRecoverAfterQuorumLoss loses two of three nodes permanently, recovers the third as a single-node cluster, and
// joins new nodes to it.
func TestRecoverAfterQuorumLoss(t *testing.T) {
	c := startRecoveryCluster(t)
	stop := c.watchEpochOverlap()
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	epoch := c.epoch(n1)
	c.expectCommand(1, "in use", "recover", "--data", n3.data, "--yes")

	n1.kill()
	n2.kill()
	c.expectCommand(4, "quorum", "cache", "inc", "other", "--data", n3.data) // the failed write may still commit after the recovery
	n3.kill()
	c.expectCommand(0, "voters n1 n2 n3", "recover", "--data", n3.data)
	c.expectCommand(0, "voters n3\n", "recover", "--data", n3.data, "--yes")
	c.checkRebuildFrom(n3, epoch, n1, n2)
	stop()
}

// TestStaleNodeIsRejectedAfterRecovery checks that a node that returns with its pre-recovery data is rejected, cannot
// restore old state, and logs the reason.
func TestStaleNodeIsRejectedAfterRecovery(t *testing.T) {
	c := startRecoveryCluster(t)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	n1.kill()
	n2.kill()
	n3.kill()

	c.expectCommand(0, "recovered", "recover", "--data", n3.data, "--yes")
	n3.start()
	c.waitLord()
	n1.start()

	for _, p := range []*nodeProcess{n1, n3} {
		waitUntil(t, p.name+" logs why the peer is rejected", func() bool {
			return strings.Contains(p.log.String(), "after a recovery, every node except the recovered one")
		})
	}

	if s, err := n1.status(); err != nil || s.Legions[0].IsLord || s.RaftGroups[0].Leader != "" {
		t.Errorf("the old node's status is %+v, %v; want no lord and no leader", s, err)
	}
	if _, err := n3.cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
		t.Error(err)
	}
}

// TestRestoreFromBackup rebuilds a cluster from a backup file after all data directories are lost.
func TestRestoreFromBackup(t *testing.T) {
	c := startRecoveryCluster(t)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	epoch := c.epoch(n1)
	file := filepath.Join(c.dir, "backup.tar")
	c.expectCommand(0, "bytes from node n2", "backup", file, "--data", n2.data)
	c.expectCommand(1, "already exists", "backup", file, "--data", n2.data)

	n1.kill()
	n3.kill()
	c.expectCommand(4, "--stale", "backup", file+".2", "--data", n2.data)
	c.expectCommand(0, "from node n2", "backup", file+".2", "--stale", "--data", n2.data)

	n2.kill()
	c.expectCommand(1, "not empty", "restore", file, "--data", n2.data)
	for _, p := range c.nodes {
		if err := os.RemoveAll(p.data); err != nil {
			t.Fatal(err)
		}
	}

	bad, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	bad[bytes.Index(bad, []byte("visits"))] ^= 1
	writeFile(t, file+".bad", string(bad))
	c.expectCommand(1, "SHA-256", "restore", file+".bad", "--data", n2.data)
	writeFile(t, file+".bad", string(bad[:len(bad)/3]))
	c.expectCommand(1, "cohort: ", "restore", file+".bad", "--data", n2.data)
	c.expectCommand(0, "restored from the backup of node n2", "restore", file, "--data", n2.data)
	c.checkRebuildFrom(n2, epoch, n1, n3)
}

// TestRecoverAsRootKeepsFileOwner checks that when root recovers the data directory of another user, all files still
// belong to that user.
func TestRecoverAsRootKeepsFileOwner(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "changing file ownership requires root")
		return
	}

	const otherUID = 65534
	dir, err := os.MkdirTemp("", "cohort-theirs-") // only root can enter the parent of t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)

	c := newTestCluster(t, 1, "[cohort]\n", nil)
	n := c.nodes[0]
	n.data = filepath.Join(dir, "data")
	n.start()
	c.awaitReady()

	n.stop()
	owners := func(change bool) (others []string) {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || change {
				return errors.Join(err, os.Chown(path, otherUID, otherUID))
			}
			info, err := os.Stat(path)
			if err == nil && info.Sys().(*syscall.Stat_t).Uid != otherUID {
				others = append(others, path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return others
	}

	owners(true)
	c.expectCommand(0, "recovered", "recover", "--data", n.data, "--yes")
	if others := owners(false); len(others) > 0 {
		t.Errorf("%v do not belong to the node's user", others)
	}
}

//go:build integration

package operations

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
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// startRecoveryCluster starts three nodes with n1 as lord, one legion daemon, and the counter "visits" at 30.
func startRecoveryCluster(t *testing.T) *harness.Cluster {
	t.Helper()
	c := harness.NewCluster(t, 3, "[cohort]\ncache2 = name=c,items=100\nlegion-quorum = l 1\nlegion-attach-daemon = l sleep 1000\n", func(i int) []string {
		return []string{"--legion", fmt.Sprintf("l %d bf-cbc:abc", 30-10*i)}
	})
	c.StartAll()

	c.WaitReady()
	harness.WaitUntil(t, "n1 is lord", func() bool { return c.Lord() == c.Nodes[0] })
	for i := range 30 {
		if _, err := c.Nodes[i%3].Cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// checkRebuildFrom starts the only node that has data, and then the others with empty data directories. It checks that
// no lease is granted before the lease wait has passed, that the epoch increases, and that the counter is intact.
// The first lord needs the given number of the others.
func checkRebuildFrom(c *harness.Cluster, first *harness.Node, epoch uint64, needed int, others ...*harness.Node) {
	c.T.Helper()
	started := time.Now()
	first.Start()
	join := func(nodes []*harness.Node) {
		for _, p := range nodes {
			if err := os.RemoveAll(p.Data); err != nil {
				c.T.Fatal(err)
			}
			p.Start()
		}
	}

	join(others[:needed])
	c.WaitLord()
	if took, least := time.Since(started), lord.Defaults().ExpiryWait(); took < least {
		c.T.Errorf("a lord was elected %v after %s started, want at least %v", took, first.Name, least)
	}
	join(others[needed:])

	c.WaitReady()
	harness.WaitUntil(c.T, "three voters", func() bool {
		s, err := first.Status()
		return err == nil && len(s.RaftGroups) == 2 && len(s.RaftGroups[0].Voters) == 3 && len(s.RaftGroups[1].Voters) == 3
	})
	harness.WaitUntil(c.T, "n1 is lord", func() bool { return c.Lord() == c.Nodes[0] })
	if now := c.Epoch(c.Nodes[0]); now <= epoch {
		c.T.Errorf("epoch %d, want more than %d", now, epoch)
	}
	c.WantVisits(30)
}

// TestRecoverAfterQuorumLoss loses two of three nodes permanently, recovers the third as a single-node cluster, and
// joins new nodes to it.
func TestRecoverAfterQuorumLoss(t *testing.T) {
	c := startRecoveryCluster(t)
	stop := c.WatchEpochOverlap()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	epoch := c.Epoch(n1)
	c.ExpectCommand(1, "in use", "recover", "--data", n3.Data, "--yes")

	n1.Kill()
	n2.Kill()
	c.ExpectCommand(4, "quorum", "cache", "inc", "other", "--data", n3.Data) // the failed write may still commit after the recovery
	n3.Kill()
	c.ExpectCommand(0, "voters n1 n2 n3", "recover", "--data", n3.Data)
	c.ExpectCommand(0, "voters n3\n", "recover", "--data", n3.Data, "--yes")
	checkRebuildFrom(c, n3, epoch, 0, n1, n2)
	stop()
}

// TestStaleNodeIsRejectedAfterRecovery checks that a node that returns with its pre-recovery data is rejected, cannot
// restore old state, and logs the reason.
func TestStaleNodeIsRejectedAfterRecovery(t *testing.T) {
	c := startRecoveryCluster(t)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n1.Kill()
	n2.Kill()
	n3.Kill()

	c.ExpectCommand(0, "recovered", "recover", "--data", n3.Data, "--yes")
	n3.Start()
	c.WaitLord()
	n1.Start()

	for p, want := range map[*harness.Node]string{
		n1: "after a recovery, every node except the recovered one",
		n3: "rejected a node from a different cluster",
	} {
		harness.WaitUntil(t, p.Name+" logs why the peer is rejected", func() bool {
			return strings.Contains(p.Log.String(), want)
		})
	}

	if s, err := n1.Status(); err != nil || s.Legions[0].IsLord || s.RaftGroups[0].Leader != "" {
		t.Errorf("the old node's status is %+v, %v; want no lord and no leader", s, err)
	}
	if _, err := n3.Cache(api.CacheRequest{Verb: "inc", Key: "visits"}); err != nil {
		t.Error(err)
	}
}

// TestRestoreFromBackup rebuilds a cluster from a backup file after all data directories are lost.
func TestRestoreFromBackup(t *testing.T) {
	c := startRecoveryCluster(t)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	epoch := c.Epoch(n1)
	file := filepath.Join(c.Dir, "backup.tar")
	c.ExpectCommand(0, "bytes from node n2", "backup", file, "--data", n2.Data)
	c.ExpectCommand(1, "already exists", "backup", file, "--data", n2.Data)

	n1.Kill()
	n3.Kill()
	c.ExpectCommand(4, "--stale", "backup", file+".2", "--data", n2.Data)
	c.ExpectCommand(0, "from node n2", "backup", file+".2", "--stale", "--data", n2.Data)

	n2.Kill()
	c.ExpectCommand(1, "not empty", "restore", file, "--data", n2.Data)
	for _, p := range c.Nodes {
		if err := os.RemoveAll(p.Data); err != nil {
			t.Fatal(err)
		}
	}

	bad, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	bad[bytes.Index(bad, []byte("visits"))] ^= 1
	harness.WriteFile(t, file+".bad", string(bad))
	c.ExpectCommand(1, "SHA-256", "restore", file+".bad", "--data", n2.Data)
	harness.WriteFile(t, file+".bad", string(bad[:len(bad)/3]))
	c.ExpectCommand(1, "cohort: ", "restore", file+".bad", "--data", n2.Data)
	c.ExpectCommand(0, "restored from the backup of node n2", "restore", file, "--data", n2.Data)
	checkRebuildFrom(c, n2, epoch, 1, n1, n3)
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

	c := harness.NewCluster(t, 1, "[cohort]\n", nil)
	n := c.Nodes[0]
	n.Data = filepath.Join(dir, "data")
	n.Start()
	c.WaitReady()

	n.Stop()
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
	c.ExpectCommand(0, "recovered", "recover", "--data", n.Data, "--yes")
	if others := owners(false); len(others) > 0 {
		t.Errorf("%v do not belong to the node's user", others)
	}
}

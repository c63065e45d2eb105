//go:build integration

package failover

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/heartbeat"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/internal/testenv"
)

// incrementTally records the results of increments of one counter. An acknowledged increment was applied; a failed one
// may have been.
type incrementTally struct {
	mu                  sync.Mutex
	values              map[int64]bool
	duplicates, unknown int
}

// startIncrements increments the counter "n" on each of the nodes in a loop until stop is called.
func (f *faultCluster) startIncrements(nodes ...*harness.Node) (stop func() *incrementTally) {
	t := &incrementTally{values: map[int64]bool{}}
	quit := make(chan struct{})
	var callers sync.WaitGroup
	for _, p := range nodes {
		callers.Go(func() {
			for {
				a, err := f.cacheOp(p, "inc", "n")
				t.record(a, err)
				select {
				case <-quit:
					return
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}

	return func() *incrementTally {
		close(quit)
		callers.Wait()
		return t
	}
}

func (t *incrementTally) record(a api.CacheResponse, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var known *api.Error
	switch {
	case err == nil && a.Number != nil:
		if t.values[*a.Number] {
			t.duplicates++
		}
		t.values[*a.Number] = true
	case errors.As(err, &known) && known.Kind == api.Unreachable: // the request was never sent
	default:
		t.unknown++
	}
}

// check compares the recorded results with the final counter value on every node.
func (t *incrementTally) check(f *faultCluster) {
	f.T.Helper()
	acknowledged := int64(len(t.values))
	f.T.Logf("%d increments acknowledged, %d of unknown outcome", acknowledged, t.unknown)
	if t.duplicates > 0 {
		f.T.Errorf("%d increments returned a duplicate value", t.duplicates)
	}
	for _, p := range f.Nodes {
		a, err := f.cacheOp(p, "get", "n")
		if err != nil || a.Number == nil || *a.Number < acknowledged || *a.Number > acknowledged+int64(t.unknown) {
			f.T.Errorf("counter on %s = %v (%v), want %d to %d", p.Name, a.Number, err, acknowledged, acknowledged+int64(t.unknown))
		}
	}
}

// TestFullDiskStopsOnlyThatNode fills the disk of the lord or of another node. That node must exit with code 1, the
// others must continue without losing acknowledged writes, and the node must rejoin once space is free.
func TestFullDiskStopsOnlyThatNode(t *testing.T) {
	for name, full := range map[string]int{"lord node": 0, "other node": 2} {
		t.Run(name, func(t *testing.T) {
			if full != 0 && !harness.IsLong(t) {
				t.Skip("long test; run make e2e")
			}
			t.Parallel()
			f := newFaultCluster(t, clusterSetup{beforeStart: func(f *faultCluster) { f.mountSmallDisk(f.Nodes[full], 32<<20) }})
			p := f.Nodes[full]
			old := f.awaitLord(f.Nodes[0])
			stop := f.startIncrements(f.Nodes...)
			filler := filepath.Join(p.Data, "filler")
			at := heartbeat.Now()
			fillDisk(t, filler)

			harness.WaitUntil(t, "the node with the full disk exits", func() bool {
				if _, err := f.Nodes[1].Cache(api.CacheRequest{Verb: "update", Key: "much", Value: make([]byte, 60<<10)}); err != nil {
					t.Logf("a large write: %v", err) // the exiting node may be the raft leader
				}
				return !p.Running()
			})
			if code := p.Cmd.ProcessState.ExitCode(); code != 1 {
				t.Errorf("%s exited with %d, want 1", p.Name, code)
			}
			if full == 0 {
				_, start := f.awaitNextEpoch(old)
				if took, limit := start-at, safety.LeaseFailoverBound.During(at, start); took > limit {
					t.Errorf("failover took %v, want at most %v", took, limit)
				}
			}
			harness.WaitUntil(t, "the other nodes accept writes", func() bool {
				_, err := f.cacheOp(f.Nodes[1], "inc", "n2")
				return err == nil
			})
			if err := os.Remove(filler); err != nil {
				t.Fatal(err)
			}

			p.Start()
			f.WaitReady()
			f.awaitLord(f.Nodes[0])
			stop().check(f)
			f.stopAndVerify(false, 0)
		})
	}
}

// mountSmallDisk mounts a tmpfs of size bytes on the node's data directory.
func (f *faultCluster) mountSmallDisk(p *harness.Node, size int) {
	if err := os.Mkdir(p.Data, 0o700); err != nil {
		f.T.Fatal(err)
	}
	if err := unix.Mount("e2e", p.Data, "tmpfs", 0, "size="+strconv.Itoa(size)+",mode=700"); err != nil {
		testenv.SkipOrFail(f.T, "cannot mount a tmpfs (requires root and CAP_SYS_ADMIN): "+err.Error())
	}
	f.T.Cleanup(func() {
		f.KillProcesses()
		if err := unix.Unmount(p.Data, 0); err != nil {
			f.T.Errorf("unmount %s: %v", p.Data, err)
		}
	})
}

func fillDisk(t *testing.T, path string) {
	t.Helper()
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for _, size := range []int{1 << 20, 4096, 1} {
		for err = nil; err == nil; {
			_, err = file.Write(make([]byte, size))
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
	}
}

// TestLordSurvivesDescriptorExhaustion prevents the lord from opening new file descriptors. It must remain lord with
// those it has. When its guardian is then killed, it cannot start a new one, so another node must take over.
func TestLordSurvivesDescriptorExhaustion(t *testing.T) {
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{})
	lord := f.Nodes[0]
	stop := f.startIncrements(f.Nodes[1:]...)
	pid := lord.Cmd.Process.Pid
	was := setFileLimit(t, pid, 0)
	open, err := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/fd")
	if err != nil {
		t.Fatal(err)
	}

	old := uint64(0)
	for ruled := false; !ruled && !t.Failed(); { // retry after a machine stall: without descriptors, a node that lost the lease cannot start a new guardian
		setFileLimit(t, pid, was)
		old = f.awaitLord(lord)
		at := heartbeat.Now()
		setFileLimit(t, pid, uint64(len(open)/2))
		time.Sleep(7 * time.Second) // longer than a lease
		ruled = f.checkEpochUnchanged(old, at)
	}

	at := heartbeat.Now()
	f.sendSignal(syscall.SIGKILL, f.guardianPID(lord))
	epoch, start := f.awaitNextEpoch(old)
	if took, limit := start-at, safety.LeaseFailoverBound.During(at, start); took > limit {
		t.Errorf("failover took %v, want at most %v", took, limit)
	}
	harness.WaitUntil(t, "another node is lord", func() bool {
		s, ok := f.checker.LatestStatus("n2", heartbeat.Now()-time.Second)
		return ok && s.Legions[0].IsLord && s.Legions[0].Epoch >= epoch // n3 may have been lord first
	})

	setFileLimit(t, pid, was)
	f.awaitLord(lord)
	stop().check(f)
	f.stopAndVerify(false, 0)
}

// setFileLimit sets the soft RLIMIT_NOFILE of a process and returns the previous value. If n is 0, it only reads the
// limit.
func setFileLimit(t *testing.T, pid int, n uint64) uint64 {
	t.Helper()
	var was unix.Rlimit
	err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &was)
	if err == nil && n > 0 {
		err = unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: n, Max: was.Max}, nil)
	}
	if err != nil {
		t.Fatal(os.NewSyscallError("prlimit", err))
	}
	return was.Cur
}

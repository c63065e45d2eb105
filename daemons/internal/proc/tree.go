package proc

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// StuckAfter is how long a process must survive SIGKILL to count as stuck.
const StuckAfter = 5 * time.Second

// Tree identifies a guardian and the processes that it started, so that the node can find and kill them without the
// guardian's help. It is not safe for concurrent use.
type Tree struct {
	PID       int // of the guardian
	StartTime uint64
	Cgroup    Cgroup
	Token     string
	Users     []uint32       // that the programs can become; see ReachableUsers
	Sessions  []int          // of the programs as last reported, and of the guardian once it has exited
	Adopted   string         // path of the guardian's list of adopted processes; see AdoptedPath
	OnlyChild bool           // this process starts no child after the guardian, so every younger child is one of its orphans
	killed    map[int]uint64 // start times, by PID, of the processes that were sent SIGKILL

	// OnStuck receives the processes that KillUntilEmpty is waiting for, every StuckAfter. It may be nil.
	OnStuck func([]Process)
}

// withSpareFDs runs f on a thread with a private descriptor table in which some slots are free. Client connections may
// have exhausted the process's descriptors, and a failure to read /proc must not be mistaken for "no processes left". f
// must not use descriptors that are already open, and so must not log.
func withSpareFDs(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // not on the main thread: /proc shows its table as the process's
			defer runtime.UnlockOSThread()
			withSpareFDs(f)
			return
		}
		if UnshareFDTable() == nil { // the thread is never unlocked, so it exits with this goroutine
			freeFDs(10)
		}
		f()
	}()
	<-done
}

// UnshareFDTable gives this thread a private copy of the descriptor table. Containers without CAP_SYS_ADMIN often
// forbid unshare, but close_range on an empty range with CLOSE_RANGE_UNSHARE has the same effect.
func UnshareFDTable() error {
	err := unix.Unshare(unix.CLONE_FILES)
	if err != nil {
		err = unix.CloseRange(math.MaxUint32, math.MaxUint32, unix.CLOSE_RANGE_UNSHARE)
	}
	return err
}

// freeFDs ensures that n descriptors are free in this thread's private table. It closes only sockets, because the Go
// runtime may use its own descriptors from any thread.
func freeFDs(n int) {
	var s unix.Stat_t
	for fd := 3; n > 0; fd++ {
		err := unix.Fstat(fd, &s)
		if err == unix.EBADF || (err == nil && s.Mode&unix.S_IFMT == unix.S_IFSOCK && unix.Close(fd) == nil) {
			n--
		}
	}
}

// KillAll kills the guardian's descendants and then the guardian. It first pauses the guardian with SIGSTOP, so that
// the guardian starts nothing new but, as their subreaper, still keeps orphans inside the tree.
func (t *Tree) KillAll() { withSpareFDs(t.killAllOnThisThread) }

func (t *Tree) killAllOnThisThread() {
	guardian := Process{PID: t.PID, StartTime: t.StartTime}
	fd, err := guardian.OpenPidfd()
	if err != nil {
		return // the guardian has exited; KillUntilEmpty finds the rest
	}
	defer unix.Close(fd)

	unix.PidfdSendSignal(fd, unix.SIGSTOP, nil, 0) // the process may have exited
	t.Cgroup.Kill()                                // the tree walk below is the fallback
	KillDescendants(t.PID)                         // first, because a process can block the calls below
	for range 50 {
		all := Descendants(t.PID)
		t.kill(all) // records the zombies too, which this process inherits
		alive := slices.DeleteFunc(all, Process.IsZombie)
		// Do not wait for the namespace's init, the only descendant in the guardian's session. It cannot exit until the
		// daemons are reaped, which a paused guardian does not do.
		if !slices.ContainsFunc(alive, func(p Process) bool { return p.Session != t.PID }) {
			break
		}
		time.Sleep(2 * time.Millisecond)
	}
	unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) // the process may have exited
}

func (t *Tree) kill(ps []Process) {
	if t.killed == nil {
		t.killed = map[int]uint64{}
	}
	for _, p := range ps {
		t.killed[p.PID] = p.StartTime
		p.Signal(unix.SIGKILL) // the process may have exited
	}
}

// find returns the live processes of the tree: members of its cgroup, processes with its tag, descendants of this
// process in one of its sessions, adopted and killed processes, and all descendants of those.
func (t *Tree) find() ([]Process, error) {
	self := os.Getpid()
	inTree := map[int]bool{}
	for _, p := range t.Cgroup.Processes() {
		inTree[p.PID] = true
	}

	for _, p := range Descendants(self) {
		if slices.Contains(t.Sessions, p.Session) || (t.OnlyChild && p.PPID == self && p.StartTime >= t.StartTime) {
			inTree[p.PID] = true
		}
	}

	for _, p := range readAdopted(t.Adopted) {
		inTree[p.PID] = true
	}

	all, err := List()
	if err != nil {
		return nil, err
	}

	for _, p := range all {
		if start, killed := t.killed[p.PID]; (killed && start == p.StartTime) || p.HasTag(t.Token, "", t.Users) {
			inTree[p.PID] = true
		}
	}

	for grown := true; grown; {
		grown = false
		for _, p := range all {
			if inTree[p.PPID] && !inTree[p.PID] {
				inTree[p.PID] = true
				grown = true
			}
		}
	}

	delete(inTree, self)
	return slices.DeleteFunc(all, func(p Process) bool { return !inTree[p.PID] || p.IsZombie() }), nil
}

// killOnce scans for the tree's processes once and sends them SIGKILL.
func (t *Tree) killOnce() (found []Process, err error) {
	withSpareFDs(func() {
		t.reapOrphans() // a namespace's init exits only after its members are reaped
		t.Cgroup.Kill() // first, because a process can block the scan
		found, err = t.find()
		t.kill(found)
	})
	return found, err
}

// KillUntilEmpty kills the tree's processes until none is left or ctx is canceled. It has no timeout, because a process
// in uninterruptible sleep still counts as a running copy of the daemon. Two consecutive scans must be empty, because
// one scan can miss a process that is forked while it runs.
func (t *Tree) KillUntilEmpty(ctx context.Context, log *slog.Logger) error {
	pause := 2 * time.Millisecond
	nextLog := time.Now().Add(StuckAfter)
	for empty := 0; empty < 2; {
		found, err := t.killOnce()
		if err == nil && len(found) == 0 {
			empty++
			continue
		}

		empty = 0
		if time.Now().After(nextLog) {
			nextLog = time.Now().Add(StuckAfter)
			if err != nil {
				log.Error("failed to scan for leftover processes", "err", err)
			} else {
				log.Error("process is still alive after SIGKILL", "pid", found[0].PID, "state", string(rune(found[0].State)))
				t.reportStuck(found)
			}
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
		pause = min(2*pause, 50*time.Millisecond)
	}

	t.reapOrphans()
	return nil
}

// reportStuck calls OnStuck. It omits the namespace's init while that waits for other processes.
func (t *Tree) reportStuck(found []Process) {
	isInit := func(p Process) bool { return p.Session == t.PID && p.PID != t.PID }
	if others := slices.DeleteFunc(slices.Clone(found), isInit); len(others) > 0 {
		found = others
	}
	if t.OnStuck != nil {
		t.OnStuck(found)
	}
}

// reapOrphans reaps the tree's zombies that were reparented to this process. It waits only for known orphans and for
// processes in a nested PID namespace, where the node never starts children itself. Other children are reaped by the
// code that started them.
func (t *Tree) reapOrphans() {
	self := os.Getpid()
	depth := PIDNamespaceDepth(self)
	for _, pid := range Children(self) {
		p, err := Stat(pid)
		if err != nil || !p.IsZombie() || p.PPID != self {
			continue
		}
		if start, ok := t.killed[pid]; (ok && start == p.StartTime) || slices.Contains(t.Sessions, p.Session) ||
			PIDNamespaceDepth(pid) > depth {
			unix.Wait4(pid, nil, unix.WNOHANG, nil) // may have been reaped already
		}
	}
}

// AwaitGuardian waits for the guardian of a dead node to finish its shutdown. If the guardian is paused or exceeds
// timeout, it is killed with all its descendants, and KillUntilEmpty must wait for it. A guardian that has removed its state
// file counts as finished, and may continue to send its release ticket.
func (t *Tree) AwaitGuardian(ctx context.Context, stateFilePath string, timeout time.Duration, log *slog.Logger) error {
	guardian := Process{PID: t.PID, StartTime: t.StartTime}
	fd, err := guardian.OpenPidfd()
	if err != nil {
		return nil // the guardian has already exited
	}
	defer unix.Close(fd)

	for end := time.Now().Add(timeout); ; {
		_, statErr := os.Stat(stateFilePath)
		if !IsAlive(t.PID, t.StartTime) || errors.Is(statErr, os.ErrNotExist) {
			return nil
		}

		p, err := Stat(t.PID)
		if (err == nil && (p.State == 'T' || p.State == 't')) || time.Now().After(end) {
			log.Warn("killing guardian left by the previous run", "pid", t.PID)
			t.KillAll()
			t.kill([]Process{guardian})
			return nil
		}

		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		unix.Poll(fds, 20) // the loop checks again
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

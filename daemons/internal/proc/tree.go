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

// Tree is what one guardian has started, seen from outside of it.
type Tree struct {
	PID       int // the guardian
	StartTime uint64
	Cgroup    Cgroup
	Token     string
	Sessions  []int          // of its programs, as it last told, and of itself when it is gone
	killed    map[int]uint64 // processes that were found to be its, by start time
}

// withSpareFDs runs f on a thread with descriptors of its own, of which it gives back some. Clients may have taken all that this process
// can have, and whoever cannot look at processes must not find that there are none. f uses nothing that is open, and logs nothing.
func withSpareFDs(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() { // of this one /proc shows the descriptors as the whole process's
			defer runtime.UnlockOSThread()
			withSpareFDs(f)
			return
		}
		if unshareFDTable() == nil { // the thread ends with this function: it is never unlocked
			freeFDs(10)
		}
		f()
	}()
	<-done
}

// unshareFDTable gives this thread a copy of the process's descriptors. Containers without CAP_SYS_ADMIN may not call unshare,
// but they may close a range of descriptors, here an empty one, in a copy.
func unshareFDTable() error {
	err := unix.Unshare(unix.CLONE_FILES)
	if err != nil {
		err = unix.CloseRange(math.MaxUint32, math.MaxUint32, unix.CLOSE_RANGE_UNSHARE)
	}
	return err
}

// freeFDs sees to n free descriptors on this thread. It closes sockets and nothing else: the runtime has descriptors that any
// of its threads may use.
func freeFDs(n int) {
	var s unix.Stat_t
	for fd := 3; n > 0; fd++ {
		err := unix.Fstat(fd, &s)
		if err == unix.EBADF || err == nil && s.Mode&unix.S_IFMT == unix.S_IFSOCK && unix.Close(fd) == nil {
			n--
		}
	}
}

// KillAll kills all that the guardian has started, then the guardian. It is stopped first: then it starts nothing more, and
// as the subreaper of what we kill it keeps orphans from getting away.
func (t *Tree) KillAll() { withSpareFDs(t.killAllOnThisThread) }

func (t *Tree) killAllOnThisThread() {
	guardian := Process{PID: t.PID, StartTime: t.StartTime}
	fd, err := guardian.OpenPidfd()
	if err != nil {
		return // gone; clear finds the rest
	}
	defer unix.Close(fd)
	unix.PidfdSendSignal(fd, unix.SIGSTOP, nil, 0) //nolint:errcheck // gone already
	t.Cgroup.Kill()                                //nolint:errcheck // then by tree
	for range 50 {
		alive := slices.DeleteFunc(Descendants(t.PID), Process.IsZombie)
		t.kill(alive)
		// The init of its daemons, alone in its session, stays until they are reaped, and a stopped guardian does not do that.
		if !slices.ContainsFunc(alive, func(p Process) bool { return p.Session != t.PID }) {
			break
		}
		time.Sleep(2 * time.Millisecond)
	}
	unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) //nolint:errcheck // gone already
}

func (t *Tree) kill(ps []Process) {
	if t.killed == nil {
		t.killed = map[int]uint64{}
	}
	for _, p := range ps {
		t.killed[p.PID] = p.StartTime
		p.Signal(unix.SIGKILL) //nolint:errcheck // gone already
	}
}

// find is what of it still runs: in its leaf, with its mark, in a session of its programs when it has come down to us, and
// whatever is below any of these.
func (t *Tree) find() ([]Process, error) {
	self := os.Getpid()
	inTree := map[int]bool{}
	for _, p := range t.Cgroup.processes() {
		inTree[p.PID] = true
	}
	for _, p := range Descendants(self) {
		if slices.Contains(t.Sessions, p.Session) {
			inTree[p.PID] = true
		}
	}
	all, err := List()
	if err != nil {
		return nil, err
	}
	for _, p := range all {
		if p.HasTag(t.Token, "") {
			inTree[p.PID] = true
		}
	}
	for grown := true; grown; {
		grown = false
		for _, p := range all {
			if inTree[p.PPID] && !inTree[p.PID] {
				inTree[p.PID], grown = true, true
			}
		}
	}
	delete(inTree, self)
	return slices.DeleteFunc(all, func(p Process) bool { return !inTree[p.PID] || p.IsZombie() }), nil
}

// killOnce looks once, and kills what it finds.
func (t *Tree) killOnce() (found []Process, err error) {
	withSpareFDs(func() {
		t.reapOrphans() // an init ends when all that was inside is reaped
		if found, err = t.find(); len(found) > 0 {
			t.Cgroup.Kill() //nolint:errcheck // then one by one
			t.kill(found)
		}
	})
	return found, err
}

// KillUntilEmpty kills until nothing is left, however long that takes: a process in an uninterruptible sleep still is a second copy.
// Two looks must find nothing, since a process can be born behind the back of one.
func (t *Tree) KillUntilEmpty(ctx context.Context, log *slog.Logger) error {
	pause := 2 * time.Millisecond
	nextLog := time.Now().Add(5 * time.Second)
	for empty := 0; empty < 2; {
		found, err := t.killOnce()
		if err == nil && len(found) == 0 {
			empty++
			continue
		}
		empty = 0
		if time.Now().After(nextLog) {
			nextLog = time.Now().Add(5 * time.Second)
			if err != nil {
				log.Error("cannot look for what is left", "err", err)
			} else {
				log.Error("a process does not die", "pid", found[0].PID, "state", string(rune(found[0].State)))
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

// reapOrphans reaps what has come down to this process. It waits for known orphans and what is in another pid namespace, for
// nothing of our own is: other children have their own waiters.
func (t *Tree) reapOrphans() {
	self := os.Getpid()
	depth := PIDNamespaceDepth(self)
	for _, pid := range Children(self) {
		p, err := Stat(pid)
		if err != nil || !p.IsZombie() || p.PPID != self {
			continue
		}
		if start, ok := t.killed[pid]; ok && start == p.StartTime || slices.Contains(t.Sessions, p.Session) || PIDNamespaceDepth(pid) > depth {
			unix.Wait4(pid, nil, unix.WNOHANG, nil) //nolint:errcheck // reaped already
		}
	}
}

// AwaitGuardian waits for a guardian whose node is dead. One that is stopped or takes too long is killed with all it runs; one
// that has removed its state file is done, and may go on sending its ticket.
func (t *Tree) AwaitGuardian(ctx context.Context, stateFilePath string, timeout time.Duration, log *slog.Logger) error {
	guardian := Process{PID: t.PID, StartTime: t.StartTime}
	fd, err := guardian.OpenPidfd()
	if err != nil {
		return nil //nolint:nilerr // gone
	}
	defer unix.Close(fd)
	for end := time.Now().Add(timeout); ; {
		_, statErr := os.Stat(stateFilePath)
		if !IsAlive(t.PID, t.StartTime) || errors.Is(statErr, os.ErrNotExist) {
			return nil
		}
		p, err := Stat(t.PID)
		if err == nil && (p.State == 'T' || p.State == 't') || time.Now().After(end) {
			log.Warn("killing a guardian of an earlier life", "pid", t.PID)
			t.KillAll()
		}
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		unix.Poll(fds, 20) //nolint:errcheck // looks again
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

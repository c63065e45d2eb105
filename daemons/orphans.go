package daemons

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// orphanReapInterval is how long a dead process that nobody waits for may count against the limit of processes.
const orphanReapInterval = 10 * time.Second

// BuryOrphans reaps what has come down to this process and ended, until ctx ends or end is called: what scripts and the commands
// of alarms leave in the background. It comes here because a process with guardians is a subreaper, or is the first of its
// container.
//
// It leaves alone what package os has started and nobody has waited for yet, and all in this process's own group, which a C
// library may have started. It must not run while guardians are between two programs: then nobody has a handle on them.
func BuryOrphans(ctx context.Context) (stop func()) { return reapOrphansEvery(ctx, orphanReapInterval) }

func reapOrphansEvery(ctx context.Context, every time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(every)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				Bury(ctx, zombieOrphans())
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// zombieOrphans are the dead children that nobody in this process can wait for.
func zombieOrphans() (pids []int) {
	self := os.Getpid()
	var dead []proc.Process
	for _, pid := range proc.Children(self) {
		if p, err := proc.Stat(pid); err == nil && p.IsZombie() && p.PPID == self {
			dead = append(dead, p)
		}
	}
	if len(dead) == 0 {
		return nil
	}
	held, err := pidsWithPidfd() // after the look: a child has had its handle since before it ran
	if err != nil {
		return nil // then it is for the next time
	}
	for _, p := range dead {
		group, err := unix.Getpgid(p.PID)
		now, statErr := proc.Stat(p.PID)
		// If somebody has waited for it meanwhile, the pid may be another's.
		if err == nil && statErr == nil && now == p && !held[p.PID] && group != unix.Getpgrp() {
			pids = append(pids, p.PID)
		}
	}
	return pids
}

var errPidfdsNotVisible = errors.New("daemons: the handles on processes cannot be seen")

// pidsWithPidfd is every process that something in this one has a pidfd of. Package os opens one with each child that it starts, in
// the same system call, and closes it when the child was waited for or nobody can do that any more.
func pidsWithPidfd() (map[int]bool, error) {
	self, err := os.FindProcess(os.Getpid()) // has a handle, too: if that is not found, others are not either
	if err != nil {
		return nil, err
	}
	defer self.Release() //nolint:errcheck // cannot fail
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return nil, err
	}
	held := map[int]bool{}
	for _, file := range files {
		name := file.Name()
		if kind, err := os.Readlink("/proc/self/fd/" + name); err != nil || !strings.Contains(kind, "pidfd") {
			continue // closed, or one of many connections
		}
		b, err := os.ReadFile("/proc/self/fdinfo/" + name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		_, rest, _ := strings.Cut(string(b), "\nPid:")
		line, _, _ := strings.Cut(rest, "\n")
		if pid, err := strconv.Atoi(strings.TrimSpace(line)); err == nil {
			held[pid] = true
		}
	}
	if !held[self.Pid] {
		return nil, errPidfdsNotVisible
	}
	return held, nil
}

func init() { primePidfdCheck() }

// primePidfdCheck has package os find out what it wants to know before it starts its first process. It does that with a child that
// shares our memory and, unlike others, our handlers of signals: one for all of the terminal, as Ctrl-C is, or for all of a service
// crashes both (syscall.doCheckClonePidfd in Go 1.26). Here it gets none.
func primePidfdCheck() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, before unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	if unix.PthreadSigmask(unix.SIG_SETMASK, &all, &before) != nil {
		return
	}
	defer unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil) //nolint:errcheck // it has just worked
	if p, err := os.FindProcess(os.Getpid()); err == nil {
		p.Release() //nolint:errcheck // nothing was asked of it
	}
}

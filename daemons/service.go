package daemons

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
)

// ticketWait is how long EmptyService waits for guardians that only have a release ticket left to send. Without a
// quorum they would delay the restart of the node, which may be the voter that the quorum needs.
const ticketWait = 2 * time.Second

// EmptyService ends the other processes of the systemd service to which the caller belongs, after the service's node
// has exited. It waits for running guardians, which stop their own programs, run the unlord hooks and release the
// lease. It kills every other process at once. If ctx is canceled, the guardians keep running.
func EmptyService(ctx context.Context, log *slog.Logger) error {
	service, err := proc.ServiceCgroup()
	if err != nil {
		return err
	}
	return endProcesses(ctx, service.Processes, os.Getppid(), log) // systemd started the caller
}

// endProcesses returns when list has no live process but the caller. Orphans are the children of the process reaper.
func endProcesses(ctx context.Context, list func() []proc.Process, reaper int, log *slog.Logger) error {
	killed := map[int]bool{}
	for lastBusy := time.Now(); ; {
		left := slices.DeleteFunc(list(), func(p proc.Process) bool { return p.PID == os.Getpid() || p.IsZombie() })
		if len(left) == 0 {
			return nil
		}

		now := time.Now()
		if slices.ContainsFunc(left, func(p proc.Process) bool { return p.State != 'T' && proc.Name(p.PID) == guardian.ProcessName }) {
			lastBusy = now
		}

		waiting := now.Sub(lastBusy) < ticketWait
		for _, p := range left {
			switch name := proc.Name(p.PID); {
			case waiting && p.PPID != reaper: // it belongs to a guardian, or becomes an orphan when its parent is killed
			case waiting && p.State != 'T' && (name == guardian.ProcessName || name == guardian.TicketProcessName):
			case p.Signal(unix.SIGKILL) == nil && !killed[p.PID]:
				killed[p.PID] = true
				log.Warn("killed a process that outlived the node", "pid", p.PID, "name", name)
			}
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

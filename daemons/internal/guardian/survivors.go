package guardian

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// survivorCheckInterval is how often the guardian checks whether the processes that it has killed are gone.
const survivorCheckInterval = time.Second

// survivors tracks the processes that were sent SIGKILL until they have exited, and reports those that are stuck.
type survivors struct {
	killed   map[int]killedProcess // by PID
	checkAt  time.Duration         // on CLOCK_BOOTTIME
	reported bool                  // the last report named a process
}

type killedProcess struct {
	proc.Process
	at time.Duration // of the first SIGKILL, on CLOCK_BOOTTIME
}

// noteKilled records that processes were sent SIGKILL. It omits the namespace's init, which only waits for the others.
func (g *guardianProcess) noteKilled(processes ...proc.Process) {
	s := &g.survivors
	if s.killed == nil {
		s.killed = map[int]killedProcess{}
	}
	for _, p := range processes {
		if known, ok := s.killed[p.PID]; p.PID != g.namespace.initPID && (!ok || known.StartTime != p.StartTime) {
			s.killed[p.PID] = killedProcess{p, g.clock.Now().Boot}
		}
	}
}

// step reports the stuck processes to the node. It repeats the report, because an upgrade of the node forgets it.
func (s *survivors) step(g *guardianProcess, now clock.Reading) {
	if s.nextWakeup(now) > 0 {
		return
	}
	s.checkAt = now.Boot + survivorCheckInterval
	maps.DeleteFunc(s.killed, func(_ int, p killedProcess) bool { return !proc.IsAlive(p.PID, p.StartTime) })

	var stuck []proc.Process
	for _, p := range s.killed {
		if now.Boot-p.at >= proc.StuckAfter {
			stuck = append(stuck, p.Process)
		}
	}
	slices.SortFunc(stuck, func(a, b proc.Process) int { return cmp.Compare(a.PID, b.PID) })

	hasNews := len(stuck) > 0 || s.reported
	isBacklogged := len(g.out.buf) >= 2*maxQueuedBytes // reports must not accumulate while the node is paused
	if hasNews && !isBacklogged && !g.eof {
		s.reported = len(stuck) > 0
		g.out.push(&protocol.Message{Kind: protocol.KindStuck, Stuck: proc.Names(stuck)})
	}
}

// nextWakeup returns the time until step has work to do.
func (s *survivors) nextWakeup(now clock.Reading) time.Duration {
	if len(s.killed) == 0 && !s.reported {
		return time.Hour
	}
	return s.checkAt - now.Boot
}

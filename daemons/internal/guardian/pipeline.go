package guardian

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file stops a pipeline from its first command to its last.
//
// In "worker | tee log", the worker would die of SIGPIPE during its cleanup if tee were signaled with it. The signal of a process
// that reads another's pipe is therefore postponed. Most such readers exit by themselves at the end of their input. One that
// does not, as in "tail -f /dev/null | server", receives its signal shortly after the writer has exited.

// readerDelay is how long a reader may process the rest of its input before it receives its signal. It is also how long before
// SIGKILL a reader receives it in any case.
const readerDelay = time.Second

// postponedSignal is the stop signal of a reader.
type postponedSignal struct {
	signal unix.Signal
	writer int           // the PID of one writer of the pipe, or 0 if none is left
	dueAt  time.Duration // on CLOCK_BOOTTIME; valid once there is no writer
}

// postponeReaders withholds sig from those of the processes that read a pipe with a writer. It must be called before a writer is
// signaled. It does nothing if the grace period is too short for a pipeline to stop in order.
func (s *gracefulStop) postponeReaders(g *guardianProcess, pids []int, sig unix.Signal) {
	pids = slices.DeleteFunc(slices.Clone(pids), func(pid int) bool { return s.signaled[pid] })
	if len(pids) == 0 || s.killTime(g)-g.clock.Now().Boot <= lastChance {
		return
	}

	for pid, writer := range proc.PipeWriters(g.reapers(), pids) {
		if s.readers == nil {
			s.readers = map[int]postponedSignal{}
		}
		s.readers[pid] = postponedSignal{signal: sig, writer: writer}
		s.markSignaled(pid) // so that no other step signals it
	}
}

func (s *gracefulStop) isPostponed(pid int) bool {
	_, ok := s.readers[pid]
	return ok
}

// stepReaders sends the postponed signals that are due.
func (s *gracefulStop) stepReaders(g *guardianProcess, now clock.Reading) {
	if len(s.readers) == 0 || now.Boot < s.nextReaderPoll {
		return
	}
	s.nextReaderPoll = now.Boot + maxStopPollInterval

	isLate := now.Boot >= s.killTime(g)-readerDelay
	for pid, postponed := range s.readers {
		if postponed.writer != 0 && proc.HasExited(postponed.writer) {
			postponed.writer = proc.PipeWriters(g.reapers(), []int{pid})[pid] // such as the command of a subshell
			postponed.dueAt = now.Boot + readerDelay
			s.readers[pid] = postponed
		}

		isDue := postponed.writer == 0 && now.Boot >= postponed.dueAt
		if !isDue && !isLate {
			continue
		}

		delete(s.readers, pid)
		delete(s.signaled, pid)
		if slices.Contains(proc.Ancestors(pid), g.self) { // otherwise it has exited, and its PID may have been reused
			s.send(pid, postponed.signal)
		}
	}
}

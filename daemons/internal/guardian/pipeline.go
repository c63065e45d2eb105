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
// that reads another's pipe is therefore postponed until shortly after the writer has exited.
//
// In "dump | upload", the reader would take the death of the writer for the end of a complete dump, and publish a part of it. The
// guardian therefore keeps the pipe open until the reader has had its signal. It closes the pipe earlier if it reaps the writer
// with exit code 0, so that the reader can flush its output. The kernel discards the status of an orphan in a PID namespace.

// readerDelay is how long a reader may process the rest of its input before it receives its signal. It is also how long before
// SIGKILL a reader receives it in any case.
const readerDelay = time.Second

// postponedSignal is the stop signal of a reader.
type postponedSignal struct {
	signal    unix.Signal
	input     *proc.Input   // nil once it is closed
	writer    int           // the PID of the last known writer of the pipe
	succeeded bool          // that writer has exited with code 0
	dueAt     time.Duration // on CLOCK_BOOTTIME; 0 while the pipe has a writer
}

// followWriter updates the writer of the reader pid. The guardian may see that the last writer is gone before it reaps it.
func (p *postponedSignal) followWriter(g *guardianProcess, pid int, now clock.Reading) {
	if p.dueAt == 0 {
		switch writer := proc.PipeWriter(g.reapers(), pid, p.writer); {
		case writer == 0:
			p.dueAt = now.Boot + readerDelay
		case writer != p.writer: // such as the command of a subshell
			p.writer = writer
			p.succeeded = false
		}
	}

	if p.dueAt != 0 && p.succeeded {
		p.closeInput()
	}
}

func (p *postponedSignal) closeInput() {
	if p.input != nil {
		p.input.Close()
		p.input = nil
	}
}

// postponeReaders withholds sig from those of the processes that read a pipe with a writer. It must be called before a writer is
// signaled. It does nothing if the grace period is too short for a pipeline to stop in order.
func (s *gracefulStop) postponeReaders(g *guardianProcess, pids []int, sig unix.Signal) {
	pids = slices.DeleteFunc(slices.Clone(pids), func(pid int) bool { return s.signaled[pid] })
	if len(pids) == 0 || s.killTime(g)-g.clock.Now().Boot <= lastChance {
		return
	}

	for pid, input := range proc.OpenInputs(g.reapers(), pids) {
		if s.readers == nil {
			s.readers = map[int]*postponedSignal{}
		}
		s.readers[pid] = &postponedSignal{signal: sig, input: &input, writer: input.Writer}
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
		postponed.followWriter(g, pid, now)
		isDue := postponed.dueAt != 0 && now.Boot >= postponed.dueAt
		if !isDue && !isLate {
			continue
		}

		delete(s.readers, pid)
		delete(s.signaled, pid)
		if slices.Contains(proc.Ancestors(pid), g.self) { // otherwise it has exited, and its PID may have been reused
			s.send(pid, postponed.signal)
		}
		postponed.closeInput()
	}
}

// onChildExit records whether a writer that the guardian has reaped has succeeded.
func (s *gracefulStop) onChildExit(pid int, ws unix.WaitStatus) {
	for _, postponed := range s.readers {
		if postponed.writer == pid {
			postponed.succeeded = ws.Exited() && ws.ExitStatus() == 0
			s.nextReaderPoll = 0
		}
	}
}

// forgetReaders closes the pipes of a program whose processes have all exited.
func (s *gracefulStop) forgetReaders() {
	for _, postponed := range s.readers {
		postponed.closeInput()
	}
	s.readers = nil
}

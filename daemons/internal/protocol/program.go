package protocol

import (
	"syscall"

	"github.com/cohortd/cohort/daemons/deadline"
)

// Program describes a foreground program. The guardian runs it once, without a shell, on the guardian's own standard
// input, output and error, and shuts down when it exits.
type Program struct {
	Path  string // the executable; empty if there is no foreground program
	Args  []string
	Group int // the process group to join, or NewSession or NewForegroundGroup

	StopSignal syscall.Signal // 0 means SIGTERM
}

// Values of Program.Group other than the ID of a process group.
const (
	NewSession         = 0  // the program has no controlling terminal
	NewForegroundGroup = -1 // the program becomes the foreground process group of the terminal on standard input
)

// ProgramResult reports how a foreground program ended.
type ProgramResult struct {
	Started   bool               // Status is valid
	Status    syscall.WaitStatus // of the program's main process
	Error     string             // why the program could not be executed
	Shutdown  deadline.Reason    // the shutdown that was in progress when it ended, or 0 if it ended on its own
	Remaining string             // the processes that were still running when the wait for them ended, or ""
	Killed    bool               // a planned stop ended in SIGKILL, for the main process or another one
}

func (p *Program) transcode(c *Codec) {
	c.Text(&p.Path)
	c.Texts(&p.Args)
	c.Int(&p.Group)
	c.signal(&p.StopSignal)
}

func (r *ProgramResult) transcode(c *Codec) {
	status := uint64(r.Status)
	reason := uint64(r.Shutdown)
	c.bool(&r.Started)
	c.Uint64(&status)
	c.Text(&r.Error)
	c.Uint64(&reason)
	c.Text(&r.Remaining)
	c.bool(&r.Killed)
	r.Status = syscall.WaitStatus(status)
	r.Shutdown = deadline.Reason(reason)
}

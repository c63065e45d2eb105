package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm/report"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/hooks"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/internal/upgrade"
)

// openJobs prepares everything that runs commands once.
func (n *Node) openJobs() {
	common := daemons.Charge{
		Node: n.cfg.Node, Boot: n.id.Boot(), StateDir: n.guardianDir(), Timing: daemons.Timing{StopGrace: n.cfg.StopGrace},
	}
	n.jobs = daemons.NewRunner(common, n.deps.Binary, n.comingGuardian, n.log)
	for _, g := range n.jobsAdopted {
		n.jobs.Adopt(g)
	}
	common.Timing.StopGrace = time.Second // they have had all of their time
	n.hooks = daemons.NewRunner(common, n.deps.Binary, n.lordGuardian, n.log)
	if len(n.cfg.Touch.Files) == 0 {
		return
	}
	var known map[string]touch.Stamp
	if n.resumed != nil {
		known = n.resumed.Touched
	}
	n.touch = touch.New(n.cfg.Touch, n.jobs.Run, known, n.log.With("part", "touch"))
}

// legionHook runs a hook that every member of a legion has. None goes on when another program takes over, as other commands
// do: the legion waits for it, and hands nothing on before.
func (n *Node) legionHook(ctx context.Context, command string, env []string) error {
	o := n.hooks.Run(ctx, daemons.Job{Name: "legion hook", Command: command, Env: env})
	if o.Err == nil && o.Code != 0 {
		return errors.New(o.String())
	}
	return o.Err
}

// lordGuardian is the guardian of the epoch in which this node is a legion's lord now; nil if it is not.
func (n *Node) lordGuardian(name string) *daemons.Guardian {
	l := n.legion(name)
	if l == nil {
		return nil
	}
	_, epoch, ok := l.Lordship()
	if !ok {
		return nil
	}
	for _, g := range n.guards.all() {
		if g.Legion() == name && g.Epoch() == epoch {
			return g
		}
	}
	return nil
}

// comingGuardian is lordGuardian that waits where the lordship has just begun: what is asked of this lord then must not be
// left to the next.
func (n *Node) comingGuardian(name string) *daemons.Guardian {
	for {
		g, l := n.lordGuardian(name), n.legion(name)
		if g != nil || l == nil || n.deps.Guard != nil {
			return g
		}
		reign, _, ok := l.Lordship()
		if !ok {
			return nil
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-reign.Done():
			return nil
		}
	}
}

// hasJobs says whether the ini has commands for the lord of a legion that run once.
func (n *Node) hasJobs(legion string) bool {
	for _, f := range n.cfg.Touch.Files {
		if f.Legion == legion {
			return true
		}
	}
	return slices.ContainsFunc(n.cfg.Crons, func(j cron.Job) bool { return j.Legion == legion })
}

// collectJobs hands on what runs once and still does, and what is known of the files that commands wait for.
func (n *Node) collectJobs(h *upgrade.Handoff) error {
	var errs []error
	for _, g := range n.jobs.Handoffs() {
		fd, err := upgrade.TransferFile(g.Control)
		h.Jobs = append(h.Jobs, upgrade.Guardian{State: g.State, Control: fd, Jobs: g.Jobs})
		errs = append(errs, err)
	}
	n.collectTouched(h)
	return errors.Join(errs...)
}

// adoptJobs takes over the guardians of jobs of no legion.
func (n *Node) adoptJobs(h *upgrade.Handoff) error {
	for i := range h.Jobs {
		g, err := daemons.Adopt(h.Jobs[i].Take(), n.deps.Binary, n.log)
		if err != nil {
			return fmt.Errorf("adopt what runs once: %w", err)
		}
		n.jobsAdopted = append(n.jobsAdopted, g)
	}
	return nil
}

// startAndExit does what comes before all daemons, and at the end what comes after them. Neither is for a program that
// follows or is followed by another one of this node.
func (n *Node) startAndExit(ctx context.Context, ready func()) error {
	do := n.doer()
	if n.resumed == nil {
		if err := do.Do(ctx, n.cfg.Phases.PreApp); err != nil {
			return err
		}
	}
	ready()
	<-ctx.Done()
	if n.next.Load() != nil || n.cfg.Phases.SkipExit {
		return nil
	}
	do.Limit = n.cfg.Phases.ExitLimit
	for _, s := range n.cfg.Phases.Exit {
		if err := do.Do(context.WithoutCancel(ctx), []hooks.Step{s}); err != nil {
			n.log.Warn("a step at the exit failed", "err", err)
		}
	}
	return nil
}

// doing is a part that does steps and is ready when they are done.
func (n *Node) doing(steps []hooks.Step) func(ctx context.Context, ready func()) error {
	return func(ctx context.Context, ready func()) error {
		if err := n.doer().Do(ctx, steps); err != nil {
			return err
		}
		ready()
		<-ctx.Done()
		return nil
	}
}

// doer does steps once there is a node.
func (n *Node) doer() hooks.Doer {
	return hooks.Doer{Run: n.jobs.Run, Log: n.log, Patience: n.cfg.Phases.Patience, Alarm: func(name, text string) error {
		return n.alarms.Raise(name, report.Event{Kind: "hook", Text: text})
	}}
}

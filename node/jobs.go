package node

import (
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/jobs/hooks"
	"github.com/cohortd/cohort/internal/jobs/touch"
	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
	"github.com/cohortd/cohort/node/upgrade"
)

// jobService runs one-shot commands under guardians: cron jobs, touch commands, lifecycle hooks and legion hooks.
type jobService struct {
	n           *Node
	runner      *daemons.JobRunner // jobs that keep running across an upgrade
	legionHooks *daemons.JobRunner // hooks of legion members, which an upgrade waits for
	watcher     *touch.Watcher     // runs commands when files are touched; nil if none is configured
}

// resume builds the job runners and the file watcher, and attaches the jobs that the previous binary left running.
func (js *jobService) resume(*upgrade.Handoff) error {
	n := js.n
	common := daemons.Spec{
		Node: n.cfg.Node, Incarnation: n.id.Incarnation(), StateDir: n.guardianDir(), Timing: daemons.Timing{StopGrace: n.cfg.StopGrace},
		WorkDir: n.deps.Process.WorkDir(),
	}
	js.runner = daemons.NewJobRunner(common, n.deps.Binary, js.awaitLordGuardian, n.log).WithLinger()
	for _, g := range n.upgrader.adoptedJobs {
		js.runner.Adopt(g)
	}

	common.Timing.StopGrace = time.Second // a hook is stopped only after its timeout has expired
	js.legionHooks = daemons.NewJobRunner(common, n.deps.Binary, js.lordGuardian, n.log)
	if len(n.cfg.Touch.Files) == 0 {
		return nil
	}

	known, _ := host.State(n.host, "touch_commands", func() map[string]touch.Stamp { return js.watcher.Stamps() })
	js.watcher = touch.New(n.cfg.Touch, js.runner.Run, known, n.log.With("component", "touch"))
	return nil
}

func (js *jobService) keep() { js.runner.PrepareHandoff() }

func (js *jobService) export(h *upgrade.Handoff) error {
	return exportGuardians(&h.Jobs, js.runner.Handoffs())
}

// runLegionHook runs a hook that fires on every member of a legion, and waits for it. Unlike other jobs, such a hook
// never continues across an upgrade: the legion waits for it before it exports its state.
func (js *jobService) runLegionHook(ctx context.Context, command string, env []string) error {
	o := js.legionHooks.Run(ctx, daemons.Job{Name: "legion hook", Command: command, Env: env})
	if o.Err == nil && o.Code != 0 {
		return errors.New(o.String())
	}
	return o.Err
}

// lordGuardian returns the guardian of the current epoch if this node is lord of the named legion, and nil otherwise.
func (js *jobService) lordGuardian(name string) *daemons.Guardian {
	l := js.n.legion(name)
	if l == nil {
		return nil
	}

	_, epoch, ok := l.Lordship()
	if !ok {
		return nil
	}

	for _, g := range js.n.guardians.all() {
		if g.Legion() == name && g.Epoch() == epoch {
			return g
		}
	}
	return nil
}

// awaitLordGuardian is like lordGuardian, but if the lordship has just begun it waits for the guardian to start.
// Otherwise a job for this lord would be deferred to the next one.
func (js *jobService) awaitLordGuardian(name string) *daemons.Guardian {
	for {
		g := js.lordGuardian(name)
		l := js.n.legion(name)
		if g != nil || l == nil || js.n.deps.WorkloadStarter != nil {
			return g
		}

		lordCtx, _, ok := l.Lordship()
		if !ok {
			return nil
		}

		select {
		case <-time.After(10 * time.Millisecond):
		case <-lordCtx.Done():
			return nil
		}
	}
}

// runStartAndExitHooks runs the pre-app hooks before any daemon starts, and the exit hooks after all have stopped.
// Neither runs for an in-place upgrade or reload.
func (js *jobService) runStartAndExitHooks(ctx context.Context, ready func()) error {
	n := js.n
	do := js.hookRunner()
	if n.upgrader.resumed == nil {
		if err := do.Run(ctx, n.cfg.Hooks.PreApp); err != nil {
			return err
		}
	}

	ready()
	<-ctx.Done()
	if n.upgrader.pending() || n.cfg.Hooks.SkipExit {
		return nil
	}

	do.Timeout = n.cfg.Hooks.ExitTimeout
	for _, s := range n.cfg.Hooks.Exit {
		if err := do.Run(context.WithoutCancel(ctx), []hooks.Step{s}); err != nil {
			n.log.Warn("exit hook failed", "err", err)
		}
	}
	return nil
}

// hookComponent returns a component that runs steps and becomes ready when they have succeeded.
func (js *jobService) hookComponent(steps []hooks.Step) func(ctx context.Context, ready func()) error {
	return func(ctx context.Context, ready func()) error {
		if err := js.hookRunner().Run(ctx, steps); err != nil {
			return err
		}
		ready()
		<-ctx.Done()
		return nil
	}
}

// hookRunner returns a runner for lifecycle hooks that uses the node's job runner and alarms.
func (js *jobService) hookRunner() hooks.Runner {
	n := js.n
	return hooks.Runner{RunJob: js.runner.Run, Log: n.log, WaitTimeout: n.cfg.Hooks.WaitTimeout, Alarm: func(name, text string) error {
		return n.alarms.Raise(name, report.Event{Kind: "hook", Text: text})
	}}
}

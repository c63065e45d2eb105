package node

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/hooks"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/internal/upgrade"
)

// wish is what a touched file asks of the node itself, in the place of a command. env is what a command would find.
type wish func(ctx context.Context, env []string) error

// touchService makes the node itself act when a file is touched: reload, stop, reopen logs, restart an application, run a
// hook, or propagate the touch to all nodes.
type touchService struct {
	n      *Node
	wishes *touch.Watcher // nil if no such file is configured
}

// resume has touched files ask something of the node, as signals do.
func (ts *touchService) resume(h *upgrade.Handoff) error {
	n := ts.n
	var cfg touch.Config
	wishes := map[string]wish{}
	add := func(name string, w wish, files ...string) {
		wishes[name] = w
		for _, path := range files {
			cfg.Files = append(cfg.Files, touch.File{Path: path, Command: name})
		}
	}
	add("cohort reload", ts.wishReload, n.cfg.Process.TouchReload...)
	add("open logs anew", wishLogs(n.deps.Reopen), n.cfg.Logs.Touch...)
	add("put logs aside", wishLogs(n.deps.Rotate), n.cfg.Logs.Rotate...)
	add("stop the node", ts.wishStop, n.cfg.Process.TouchStop...)
	for path := range ts.sharedFiles() {
		add("tell all nodes of "+path, ts.wishTold(path), path)
	}
	for _, t := range n.cfg.Phases.Touch {
		add(t.Step.Where+" "+t.Step.Do+":"+t.Step.Args, ts.wishHook(t.Step), t.File)
	}
	for _, app := range n.cfg.Apps {
		if app.Touch != "" {
			add("new processes of "+app.Name, ts.wishRenew(app.Name), app.Touch)
		}
	}
	for _, d := range n.cfg.Daemons {
		if name := "new processes of " + d.Group; len(d.Touch) > 0 && wishes[name] == nil {
			add(name, ts.wishRenew(d.Group), d.Touch...)
		}
	}
	if len(cfg.Files) == 0 {
		return nil
	}
	var known map[string]touch.Stamp
	if h != nil {
		known = h.Touched
	}
	grant := func(ctx context.Context, j daemons.Job) daemons.Outcome {
		began := time.Now()
		err := wishes[j.Command](ctx, j.Env)
		return daemons.Outcome{Err: err, Took: time.Since(began)}
	}
	ts.wishes = touch.New(cfg, grant, known, n.log.With("part", "touch"))
	return nil
}

func (ts *touchService) export(h *upgrade.Handoff) error {
	exportStamps(h, ts.wishes)
	return nil
}

// exportStamps adds the last seen state of the files that w watches to h, so that the new binary notices a touch that
// happens during the upgrade. w may be nil.
func exportStamps(h *upgrade.Handoff, w *touch.Watcher) {
	if h.Touched == nil {
		h.Touched = map[string]touch.Stamp{}
	}
	if w != nil {
		maps.Copy(h.Touched, w.Known())
	}
}

func (ts *touchService) wishReload(ctx context.Context, _ []string) error { return ts.n.Reload(ctx) }

func wishLogs(do func() error) wish {
	return func(context.Context, []string) error {
		if do == nil {
			return errors.New("this node has no files of logs")
		}
		return do()
	}
}

func (ts *touchService) wishStop(context.Context, []string) error {
	if ts.n.upgrader.pending() {
		return daemons.ErrNotBegun // the next program stops
	}
	ts.n.leave()
	return nil
}

// wishRenew exchanges the processes of an application one after the other.
func (ts *touchService) wishRenew(app string) wish {
	return func(ctx context.Context, _ []string) error {
		err := ts.n.own.Exchange(ctx, app)
		if ctx.Err() != nil {
			return daemons.ErrNotBegun // the next program of this node does it
		}
		return err
	}
}

// wishHook does a step. One that ends the node has its way.
func (ts *touchService) wishHook(s hooks.Step) wish {
	n := ts.n
	return func(ctx context.Context, env []string) error {
		do := n.jobs.doer()
		do.Env = env
		err := do.Do(ctx, []hooks.Step{s})
		if end := Exit(0); errors.As(err, &end) {
			if n.upgrader.pending() {
				return daemons.ErrNotBegun // the next program ends
			}
			n.exit.Store(&end)
			n.leave()
		}
		return err
	}
}

// sharedFiles are those of cluster-touch.
func (ts *touchService) sharedFiles() map[string]bool {
	all := map[string]bool{}
	for _, f := range ts.n.cfg.Touch.Shared {
		all[f.Path] = true
	}
	return all
}

// wishTold tells all nodes that a file was touched here. If the node ends before it knows whether they heard, its next program
// tells them again.
func (ts *touchService) wishTold(path string) wish {
	return func(ctx context.Context, _ []string) error {
		err := cachesvc.NewTouchCounts(ts.n.cache).Add(ctx, path)
		if err != nil && ctx.Err() != nil {
			return errors.Join(daemons.ErrNotBegun, err)
		}
		return err
	}
}

// answerTouches runs the commands of cluster-touch.
func (ts *touchService) answerTouches(ctx context.Context, ready func()) error {
	n := ts.n
	notes := ""
	if !n.deps.Memory {
		notes = filepath.Join(n.cfg.Data, "touched.json")
	}
	return touch.NewShared(n.cfg.Touch, n.jobs.runner.Run, cachesvc.NewTouchCounts(n.cache), notes, n.log.With("part", "touch")).Run(ctx, ready)
}

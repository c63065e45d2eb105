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

// openWishes has touched files ask something of the node, as signals do.
func (n *Node) openWishes() {
	var cfg touch.Config
	wishes := map[string]wish{}
	add := func(name string, w wish, files ...string) {
		wishes[name] = w
		for _, path := range files {
			cfg.Files = append(cfg.Files, touch.File{Path: path, Command: name})
		}
	}
	add("cohort reload", n.wishReload, n.cfg.Process.TouchReload...)
	add("open logs anew", wishLogs(n.deps.Reopen), n.cfg.Logs.Touch...)
	add("put logs aside", wishLogs(n.deps.Rotate), n.cfg.Logs.Rotate...)
	add("stop the node", n.wishStop, n.cfg.Process.TouchStop...)
	for path := range n.sharedFiles() {
		add("tell all nodes of "+path, n.wishTold(path), path)
	}
	for _, t := range n.cfg.Phases.Touch {
		add(t.Step.Where+" "+t.Step.Do+":"+t.Step.Args, n.wishHook(t.Step), t.File)
	}
	for _, app := range n.cfg.Apps {
		if app.Touch != "" {
			add("new processes of "+app.Name, n.wishRenew(app.Name), app.Touch)
		}
	}
	for _, d := range n.cfg.Daemons {
		if name := "new processes of " + d.Group; len(d.Touch) > 0 && wishes[name] == nil {
			add(name, n.wishRenew(d.Group), d.Touch...)
		}
	}
	if len(cfg.Files) == 0 {
		return
	}
	var known map[string]touch.Stamp
	if n.resumed != nil {
		known = n.resumed.Touched
	}
	grant := func(ctx context.Context, j daemons.Job) daemons.Outcome {
		began := time.Now()
		err := wishes[j.Command](ctx, j.Env)
		return daemons.Outcome{Err: err, Took: time.Since(began)}
	}
	n.wishes = touch.New(cfg, grant, known, n.log.With("part", "touch"))
}

func (n *Node) wishReload(ctx context.Context, _ []string) error { return n.Reload(ctx) }

func wishLogs(do func() error) wish {
	return func(context.Context, []string) error {
		if do == nil {
			return errors.New("this node has no files of logs")
		}
		return do()
	}
}

func (n *Node) wishStop(context.Context, []string) error {
	if n.next.Load() != nil {
		return daemons.ErrNotBegun // the next program stops
	}
	n.leave()
	return nil
}

// wishRenew exchanges the processes of an application one after the other.
func (n *Node) wishRenew(app string) wish {
	return func(ctx context.Context, _ []string) error {
		err := n.own.Exchange(ctx, app)
		if ctx.Err() != nil {
			return daemons.ErrNotBegun // the next program of this node does it
		}
		return err
	}
}

// wishHook does a step. One that ends the node has its way.
func (n *Node) wishHook(s hooks.Step) wish {
	return func(ctx context.Context, env []string) error {
		do := n.doer()
		do.Env = env
		err := do.Do(ctx, []hooks.Step{s})
		if end := Exit(0); errors.As(err, &end) {
			if n.next.Load() != nil {
				return daemons.ErrNotBegun // the next program ends
			}
			n.exit.Store(&end)
			n.leave()
		}
		return err
	}
}

// collectTouched hands on what is known of the files that something waits for.
func (n *Node) collectTouched(h *upgrade.Handoff) {
	h.Touched = map[string]touch.Stamp{}
	for _, w := range []*touch.Watcher{n.touch, n.wishes} {
		if w != nil {
			maps.Copy(h.Touched, w.Known())
		}
	}
}

// sharedFiles are those of cluster-touch.
func (n *Node) sharedFiles() map[string]bool {
	all := map[string]bool{}
	for _, f := range n.cfg.Touch.Shared {
		all[f.Path] = true
	}
	return all
}

// wishTold tells all nodes that a file was touched here. If the node ends before it knows whether they heard, its next program
// tells them again.
func (n *Node) wishTold(path string) wish {
	return func(ctx context.Context, _ []string) error {
		err := cachesvc.NewTouchCounts(n.cache).Add(ctx, path)
		if err != nil && ctx.Err() != nil {
			return errors.Join(daemons.ErrNotBegun, err)
		}
		return err
	}
}

// answerTouches runs the commands of cluster-touch.
func (n *Node) answerTouches(ctx context.Context, ready func()) error {
	notes := ""
	if !n.deps.Memory {
		notes = filepath.Join(n.cfg.Data, "touched.json")
	}
	return touch.NewShared(n.cfg.Touch, n.jobs.Run, cachesvc.NewTouchCounts(n.cache), notes, n.log.With("part", "touch")).Run(ctx, ready)
}

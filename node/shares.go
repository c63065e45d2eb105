package node

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/sys/lifecycle"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/router"
)

// openShares builds the WebDAV server, if any share is configured, and registers it for the WebDAV modifier.
func (n *Node) openShares(protected *pathutil.Protected) (err error) {
	n.davLockManager = n.newDAVLockManager()
	if len(n.cfg.WebDAV.Mounts) == 0 {
		return nil
	}

	d := webdav.Deps{
		Locks:       n.davLockManager,
		Clustered:   n.davLocks != nil,
		ContentType: n.handlers.ContentType,
		Log:         n.log.With("component", "webdav"),
	}

	d.IsProtected = func(path string) bool {
		_, overlaps := protected.Overlap(path)
		return overlaps || protected.ContainsPath(path)
	}

	n.shares, err = webdav.New(n.cfg.WebDAV, d)
	if err == nil {
		n.handlers.RegisterModifier(gateway.ModifierWebDAV, n.serveShare)
	}
	return err
}

// withShares marks the directories of writable shares as untrusted, because static files can come from them too.
func (n *Node) withShares(cfg gateway.Config) gateway.Config {
	cfg.Static.Untrusted = n.cfg.WebDAV.WritableDirs()
	return cfg
}

// serveShare serves a WebDAV request at the path that results from the routing rules, which may have rewritten it.
func (n *Node) serveShare(r *router.Request) {
	script, _ := r.Var("SCRIPT_NAME")
	path, _ := r.Var("PATH_INFO")
	user, _ := r.Var("REMOTE_USER")
	n.shares.Serve(r, r.HTTP, script+path, user)
}

// maintainShares removes temporary files of interrupted uploads and deletions, in the background. Start-up does
// not wait for it.
func (n *Node) maintainShares(ctx context.Context, ready func()) error {
	ready()
	lifecycle.RunOrAbandon(ctx, func() {
		var sweep sync.WaitGroup
		sweep.Go(func() {
			n.shares.Sweep(ctx)
			select {
			case <-time.After(25 * time.Hour): // files that were too recent for the first sweep are old enough now
				n.shares.Sweep(ctx)
			case <-ctx.Done():
			}
		})
		n.shares.RunMaintenance(ctx)
		sweep.Wait()
	})
	return nil
}

package node

import (
	"context"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/router"
)

// openShares has the gateway give the requests of WebDAV's modifier to the shares, if there are any.
func (n *Node) openShares() (err error) {
	n.lockManager = n.newLockManager()
	if len(n.cfg.WebDAV.Mounts) == 0 {
		return nil
	}
	d := webdav.Deps{Locks: n.lockManager, Alike: n.locks != nil, Kind: n.handlers.Kind, Log: n.log.With("part", "webdav")}
	n.shares, err = webdav.New(n.cfg.WebDAV, d)
	if err == nil {
		n.handlers.Handle(gateway.ModifierWebDAV, n.serveShare)
	}
	return err
}

// serveShare answers for the path that the rules have left, which is the client's where none rewrote it.
func (n *Node) serveShare(r *router.Request) {
	script, _ := r.Var("SCRIPT_NAME")
	path, _ := r.Var("PATH_INFO")
	user, _ := r.Var("REMOTE_USER")
	n.shares.Serve(r, r.HTTP, script+path, user)
}

// maintainShares removes what an earlier program was writing when it ended, and counts what is used of quotas. Nobody waits for it.
func (n *Node) maintainShares(ctx context.Context, ready func()) error {
	ready()
	runOrAbandon(ctx, func() {
		var sweep sync.WaitGroup
		sweep.Go(func() {
			n.shares.Sweep(ctx)
			select {
			case <-time.After(25 * time.Hour): // what was left a moment ago is old enough by then
				n.shares.Sweep(ctx)
			case <-ctx.Done():
			}
		})
		n.shares.Count(ctx)
		sweep.Wait()
	})
	return nil
}

// Package node introduces the parts to each other: it is the only package that knows them all. Each file
// here fits one part's needs with another's abilities and decides as little as it can.
package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/backup"
	"github.com/cohortd/cohort/internal/bootstrap"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/hooks"
	"github.com/cohortd/cohort/internal/procsetup"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// Deps is what the world gives to a node. The zero value is the real world.
type Deps struct {
	Log             *slog.Logger
	Version         string
	Network         cluster.Network   // nil: the machine's, with the admin socket in the data directory
	Clock           clock.Clock       // nil: the kernel's clocks
	Keys            *cluster.Keys     // nil: derived from the secret, which takes a moment
	WorkloadStarter legion.Guard      // nil: guardian processes
	RunJob          cronRunFunc       // nil: processes too
	Binary          string            // what a guardian runs; empty: this program
	ID              *cluster.Identity // nil: the one in the data directory
	Memory          bool              // keep nothing on disk: for clusters inside a test
	Args            []string          // the ini and what followed it: what a new program would run with
	Handoff         *upgrade.Handoff  // of an earlier program of this process; see Inherit
	Process         procsetup.State   // of Settle, if that was called
	Embedding       Embedding         // of the Go program that has this node inside, if there is one

	Requests io.Writer    // where the lines of requests go; nil: to the log
	Reopen   func() error // opens the files of logs anew; nil: there are none
	Rotate   func() error // the same, once they are put aside
}

// cronRunFunc runs a command of cron to its end.
type cronRunFunc = func(context.Context, cron.Order) cron.Outcome

// Exit is the error of a node that a hook has ended: the code that its process is to end with.
type Exit = hooks.Exit

// Node is one member of a cluster, or a standalone server. It does nothing until Run is called.
type Node struct {
	cfg     *config.Config
	deps    Deps
	log     *slog.Logger
	started clock.Reading // start of this incarnation

	// Cluster membership and replicated state.
	id            *cluster.Identity
	keys          *cluster.Keys
	cluster       *cluster.Cluster // nil for a standalone node
	bootstrap     *bootstrap.Bootstrapper
	control       *cachefsm.Group // raft group for leases
	cache         *cachefsm.Group // raft group for caches and WebDAV locks
	leases        *lord.Table
	lockState     *davlock.Table
	caches        *cachesvc.Service
	sharedMetrics *cachesvc.SharedMetrics // nil if no metric is shared
	loginFailures *cachesvc.LoginFailures // nil if failed logins are counted per node

	// Leader election and processes.
	legions        []*legion.Legion
	tickets        *legion.Tickets
	guardians      *guardianSet
	supervisor     *daemons.Supervisor // runs the daemons that belong to no legion; nil if there are none
	uncleanLegions []string            // legions whose lord hooks from the previous run could not be undone by the sweep
	jobs           *jobService
	crons          *cronService
	touches        *touchService
	mules          *muleService

	// Request handling.
	gateway  *gateway.Gateway
	router   *router.Router
	handlers *gateway.Origins
	auth     *auth.Stack    // state shared by all authentication rules
	shares   *webdav.Server // nil if no WebDAV share is configured
	locks    *lock.Cluster  // WebDAV lock service; nil for a standalone node

	lockManager lock.Manager // locks, or the local WebDAV locks of a standalone node

	// Operations.
	adminServer *adminServer
	alarms      *alarmService
	stats       *statsService
	upgrader    *upgrader

	// Lifecycle.
	shutdown             context.CancelFunc // stops all components
	draining             atomic.Bool
	opened               atomic.Bool // all components are built, so the host application may call the node
	up                   atomic.Bool // all components are ready
	stopping             atomic.Bool
	exit                 atomic.Pointer[Exit] // exit code requested by a hook
	requiredDaemonExited atomic.Bool          // a required daemon has exited
}

// New checks what can be checked without touching anything, and prepares a node.
func New(cfg *config.Config, deps Deps) (*Node, error) {
	if deps.Log == nil {
		deps.Log = slog.New(slog.DiscardHandler)
	}
	if deps.Clock == nil {
		deps.Clock = clock.System{}
	}
	n := &Node{cfg: cfg, deps: deps, started: deps.Clock.Now()}
	n.upgrader = &upgrader{n: n}
	n.alarms = newAlarmService(cfg, deps, n.upgrader.pending)
	n.log = n.alarms.log
	n.adminServer = &adminServer{dir: cfg.Data, node: adminAPI{n}}
	n.stats, n.jobs, n.crons, n.touches = &statsService{n: n}, &jobService{n: n}, &cronService{n: n}, &touchService{n: n}
	n.auth = auth.New(auth.Config{Throttle: cfg.Throttle, Log: n.log.With("part", "auth")})
	n.caches = cachesvc.New(cfg.Caches, deps.Clock, n.log)
	if err := n.validateEmbedding(); err != nil {
		return nil, err
	}
	var err error
	if n.handlers, err = gateway.NewOrigins(n.withHandlers(cfg.Gateway), n.log.With("part", "gateway")); err != nil {
		return nil, err
	}
	if cfg.Cluster.Bind != "" {
		n.locks = lock.NewCluster(cfg.WebDAV.LocksHere())
	}
	if err = n.openShares(); err != nil {
		return nil, err
	}
	if n.mules, err = newMuleService(cfg.Mules, deps.Embedding.Mules, n.upgrader.pending, n.log); err != nil {
		return nil, err
	}
	if n.router, err = n.compileRules(); err != nil {
		return nil, err
	}
	for _, text := range n.router.Notices() {
		n.log.Info("notice", "text", text)
	}
	n.gateway = gateway.New(cfg.Gateway, n.router, n.log.With("part", "gateway"))
	n.gateway.Adopt(deps.Process.Sockets())
	n.stats.observeRequests()
	return n, nil
}

// Check says what New would, and nothing else happens. The notices are "file:line: text" of what the rules
// name that has no effect.
func Check(cfg *config.Config) (notices []string, err error) {
	n, err := New(cfg, Deps{})
	if err != nil {
		return nil, err
	}
	return n.router.Notices(), nil
}

// HTTP lists the addresses the gateway listens on.
func (n *Node) HTTP() []string {
	out := []string{}
	for _, l := range n.cfg.Gateway.Listen {
		out = append(out, l.Addr)
	}
	return out
}

// Handler answers requests as the gateway does, by the rules. Nobody may use it before Run has called up.
func (n *Node) Handler() http.Handler { return n.router }

// Run runs the node until ctx ends, and hands over what it leads before it returns. up is called once
// everything has started; it does not wait for a quorum. When the API asks for an upgrade, Run ends with a
// *Handoff as its error, and everything that has to go on does, until Exec.
func (n *Node) Run(ctx context.Context, up func()) error {
	if err := n.open(); err != nil {
		return err
	}
	return n.runOpened(ctx, up)
}

// runOpened is Run once everything is open.
func (n *Node) runOpened(ctx context.Context, up func()) error {
	defer n.close()
	n.opened.Store(true)
	ctx, n.shutdown = context.WithCancel(ctx)
	defer n.shutdown()
	defer context.AfterFunc(ctx, func() { n.stopping.Store(true) })()
	if n.deps.WorkloadStarter == nil { // else nothing makes this process a subreaper
		defer daemons.BuryOrphans(ctx)()
	}
	err := runComponents(ctx, n.log, n.components(), func() {
		n.up.Store(true)
		up()
		if n.upgrader.resumed != nil {
			n.upgrader.reportResumed()
			if n.upgrader.resumed.Ending {
				n.shutdown()
			}
		}
	})
	if end := n.exit.Load(); err == nil && end != nil {
		err = *end
	}
	if !n.upgrader.pending() {
		return err
	}
	if err != nil {
		n.upgrader.handoff.Close()
		return err
	}
	h, err := n.upgrader.collect(n.upgrader.next.Load())
	if err != nil {
		return err
	}
	return h
}

// open takes the data directory and builds every part, without starting any.
func (n *Node) open() (err error) {
	n.guardians = newGuardianSet(n)
	n.upgrader.transferer = n.guardians
	if n.deps.WorkloadStarter != nil {
		n.upgrader.transferer, _ = n.deps.WorkloadStarter.(workloadTransferer)
	}
	if h := n.deps.Handoff; h != nil {
		if err := n.upgrader.resume(h); err != nil {
			n.log.Error("what an earlier program of this node has left cannot be taken over, and is ended: this is a new boot", "err", err)
		}
	}
	if n.id == nil {
		if n.id, err = n.openIdentity(); err != nil {
			return err
		}
	}
	defer func() {
		if err != nil {
			n.close()
		}
	}()
	for _, c := range n.statefulComponents() {
		if err = c.resume(n.upgrader.resumed); err != nil {
			return err
		}
	}
	n.openLockService()
	n.shareLoginFailures()
	if n.cfg.Cluster.Secret != "" { // without one the keys are everybody's
		n.auth.KeepCookies(n.keys.Derive("login cookies"))
	}
	return nil
}

func (n *Node) openIdentity() (*cluster.Identity, error) {
	if err := backup.CheckComplete(n.cfg.Data); err != nil {
		return nil, err
	}
	if n.deps.ID != nil {
		return n.deps.ID, nil
	}
	return cluster.OpenIdentity(n.cfg.Data)
}

// close gives back what open took. A part that ran has closed what is its own.
func (n *Node) close() {
	n.mules.close()
	if n.cluster != nil {
		if err := n.cluster.Close(); err != nil {
			n.log.Warn("port not closed", "err", err)
		}
	}
	for _, g := range []*cachefsm.Group{n.control, n.cache} {
		if g != nil {
			if err := g.Close(); err != nil {
				n.log.Warn("log not closed", "err", err)
			}
		}
	}
	if n.id != nil {
		if err := n.id.Close(); err != nil {
			n.log.Warn("data directory not released", "err", err)
		}
	}
}

// components is everything that lives, in the order it starts; it stops in reverse, so a lord's daemons are gone
// before its lease is given back, and the lease before the node says farewell. The legions start as soon as they
// can: when a program was replaced, a lease waits.
func (n *Node) components() (components []component) {
	add := func(wanted bool, name string, run func(ctx context.Context, ready func()) error) {
		if wanted {
			components = append(components, component{name, run})
		}
	}
	first := n.upgrader.resumed == nil // no earlier program was this node
	alarms, phases := len(n.cfg.Alarm.Alarms) > 0, n.cfg.Phases

	add(n.deps.Network == nil, "admin socket", n.adminServer.run)
	add(n.cfg.Stats.Addr != "", "stats", n.upgrader.withRetry(n.stats.serveStats))
	add(n.cfg.Stats.Pages != "", "metrics", n.upgrader.withRetry(n.stats.serveMetrics))
	add(n.cfg.Stats.Pushes(), "pushers", n.stats.pushStats)
	add(alarms, "alarms", n.alarms.run)
	add(n.cluster != nil, "cluster", n.cluster.Run)
	add(true, "control group", n.control.Run)
	add(true, "cache group", n.cache.Run)
	add(true, "new clusters", n.bootstrap.Run)
	// Behind the groups: its vote counts while hooks of an earlier boot still run. Else no guardian process was ever noted here, or
	// all are known.
	add(first && n.deps.WorkloadStarter == nil && !n.deps.Memory, "sweep", n.sweep)
	add(n.locks != nil, "locks", n.locks.Run)
	add(alarms || len(n.cfg.Alarm.Hooks) > 0, "lookout", newMonitor(n).Run)
	add(n.cluster != nil && !n.cfg.Cluster.Client, "inis", n.bootstrap.WatchExpect)
	add(len(n.alarms.files) > 0, "files of alarms", n.alarms.watchFDs)
	add(len(phases.PreApp)+len(phases.Exit) > 0, "start and exit", n.jobs.runStartAndExitHooks)
	for _, l := range n.legions {
		add(true, "legion "+l.Name(), l.Run)
	}
	add(len(n.upgrader.removedLegions()) > 0, "dismissed legions", n.upgrader.stopRemovedLegions)
	add(true, "balance", n.balanceLeadership)
	add(len(n.cfg.Apps) > 0, "applications", n.handlers.Attend)
	add(n.cfg.Gateway.Subscriptions.Addr != "", "subscriptions", n.upgrader.withRetry(n.handlers.Listen))
	add(n.supervisor != nil, "daemons", n.supervisor.Run)
	add(true, "commands", n.jobs.runner.Serve)
	add(len(n.cfg.Crons) > 0, "cron", n.crons.scheduler.Run)
	add(n.jobs.watcher != nil, "touch", n.jobs.watcher.Run)
	add(n.touches.watcher != nil, "wishes", n.touches.watcher.Run)
	add(len(n.cfg.Touch.Shared) > 0, "touches of the cluster", n.touches.runClusterTouches)
	add(true, "caches", n.caches.Run)
	add(n.loginFailures != nil, "failed logins", n.loginFailures.Run)
	add(n.sharedMetrics != nil, "metrics of the cluster", n.sharedMetrics.Run)
	add(len(n.cfg.CacheSync) > 0, "caches of others", n.importCaches)
	add(len(n.cfg.Pages.Presets) > 0, "cache items", n.preloadCaches)
	add(n.shares != nil, "webdav", n.maintainShares)
	add(first && len(phases.PostApp) > 0, "post-app", n.jobs.hookComponent(phases.PostApp))
	add(len(n.mules.queues) > 0, "mules", n.mules.run)
	components = append(components, callbackRunner{n}.components()...)
	add(!first || len(n.cfg.Gateway.Listen) > 0, "gateway", n.runGateway)        // an earlier program may have listened
	add(len(n.cfg.Gateway.Subscribe) > 0, "subscribed", n.announceSubscriptions) // it says farewell before the gateway stops
	add(first && len(phases.Serving) > 0, "accepting", n.jobs.hookComponent(phases.Serving))
	return components
}

// runGateway ends when the last client has its answer, and what served them is closed.
func (n *Node) runGateway(ctx context.Context, ready func()) error {
	defer n.handlers.Close()
	defer runOrAbandon(ctx, func() { n.auth.Close() }) // a login may wait for the file of a password
	return n.gateway.Run(ctx, ready)
}

// announceSubscriptions tells other routers of this node. A program that takes the place of this one does so, too.
func (n *Node) announceSubscriptions(ctx context.Context, ready func()) error {
	return n.handlers.Announce(ctx, ready, func() bool { return n.upgrader.pending() })
}

// sweep ends what an earlier boot of this node left running, before any legion, daemon or command of this boot may start.
func (n *Node) sweep(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { daemons.Bury(ctx, n.upgrader.orphanPIDs) })
	swept, err := daemons.Sweep(ctx, n.guardianDir(), n.id.Boot(), n.deps.Binary, n.log)
	if err != nil {
		return fmt.Errorf("end what an earlier run left: %w", err)
	}
	for _, s := range swept {
		log := n.log.With("legion", s.Legion, "epoch", s.Epoch)
		if !s.Undone {
			n.uncleanLegions = append(n.uncleanLegions, s.Legion)
			log.Error("an unlord hook failed again: the lease of an earlier run has to run out, and what it did may be there still")
			continue
		}
		log.Info("ended what an earlier run left")
	}
	ready()
	<-ctx.Done()
	return nil
}

func (n *Node) guardianDir() string { return filepath.Join(n.cfg.Data, "guardians") }

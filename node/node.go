// Package node introduces the parts to each other: it is the only package that knows them all. Each file
// here fits one part's needs with another's abilities and decides as little as it can.
package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm"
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
	"github.com/cohortd/cohort/internal/stats"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// Deps is what the world gives to a node. The zero value is the real world.
type Deps struct {
	Log     *slog.Logger
	Version string
	Network cluster.Network   // nil: the machine's, with the admin socket in the data directory
	Clock   clock.Clock       // nil: the kernel's clocks
	Keys    *cluster.Keys     // nil: derived from the secret, which takes a moment
	Guard   legion.Guard      // nil: guardian processes
	Job     runJob            // nil: processes too
	Binary  string            // what a guardian runs; empty: this program
	ID      *cluster.Identity // nil: the one in the data directory
	Memory  bool              // keep nothing on disk: for clusters inside a test
	Args    []string          // the ini and what followed it: what a new program would run with
	Handoff *upgrade.Handoff  // of an earlier program of this process; see Inherit
	Process procsetup.State   // of Settle, if that was called
	Around  Around            // of the Go program that has this node inside, if there is one

	Requests io.Writer    // where the lines of requests go; nil: to the log
	Reopen   func() error // opens the files of logs anew; nil: there are none
	Rotate   func() error // the same, once they are put aside
}

// runJob runs a command of cron to its end.
type runJob = func(context.Context, cron.Order) cron.Outcome

// Exit is the error of a node that a hook has ended: the code that its process is to end with.
type Exit = hooks.Exit

// Node is one node. It does nothing until Run.
type Node struct {
	cfg   *config.Config
	deps  Deps
	log   *slog.Logger
	began clock.Reading // the boot

	id        *cluster.Identity
	keys      *cluster.Keys
	cluster   *cluster.Cluster // nil: a cluster of one
	control   *cachefsm.Group
	cache     *cachefsm.Group
	bootstrap *bootstrap.Bootstrapper
	lords     *lord.Table
	items     *cache.Table
	caches    *cachesvc.Service
	legions   []*legion.Legion
	tickets   *legion.Tickets
	guards    *guards
	own       *daemons.Supervisor
	crons     *cron.Runner
	jobs      *daemons.Runner // commands that run once
	hooks     *daemons.Runner // those of the legions' members
	unclean   []string        // legions whose lord hooks an earlier boot has run and Run could not undo
	touch     *touch.Watcher  // nil: no command waits for a file
	wishes    *touch.Watcher  // nil: the node itself waits for none
	router    *router.Router
	origins   *gateway.Origins
	shares    *webdav.Server // nil: there are none
	locks     *lock.Cluster  // of shares; nil: a cluster of one
	held      *davlock.Table
	auth      *auth.Stack // what the rules that ask who clients are have together
	gateway   *gateway.Gateway
	alarms    *alarm.System

	alarmFiles []alarm.File // of alarm-fd
	mules      mules

	requests *stats.Requests
	agreed   stats.Waits             // changes of caches, by those who wait for them
	behind   map[string]*stats.Waits // answers of the servers that the ini names, by address
	routes   []string                // names under which rules have requests counted
	numbers  *cachesvc.SharedMetrics // metrics of the cluster; nil: there are none

	failures *cachesvc.LoginFailures // nil: this node counts failed logins alone

	draining atomic.Bool
	opened   atomic.Bool // the program around may ask
	up       atomic.Bool // all parts are ready
	ending   atomic.Bool
	exit     atomic.Pointer[Exit] // what a hook wants the end of the node to be
	lost     atomic.Bool          // a daemon has ended that the node does not go on without
	admin    net.Listener

	relay     relay // nil: wards cannot go from one program to another
	upgrading sync.Mutex
	leave     context.CancelFunc // ends all parts; next goes on
	next      atomic.Pointer[upgrade.Binary]
	stopped   clock.Reading    // when leave was called
	handoff   *upgrade.Handoff // as far as it is known before all parts have ended

	resumed     *upgrade.Handoff // of the program before this one; nil in the first of a boot
	count       int              // programs of this boot before this one
	adopted     []adoptedWard
	retired     []string            // legions whose adopted epochs end, since the ini has changed what they run
	ownAdopted  []*daemons.Guardian // of no legion
	jobsAdopted []*daemons.Guardian // of commands of no legion that run once
	dismissing  atomic.Int32        // of the adopted: epochs that are being given up
	disowned    []int               // guardians of an earlier program that could not be taken over, which end as children of this process
	upgrade     atomic.Pointer[api.Upgrade]
}

// New checks what can be checked without touching anything, and prepares a node.
func New(cfg *config.Config, deps Deps) (*Node, error) {
	if deps.Log == nil {
		deps.Log = slog.New(slog.DiscardHandler)
	}
	if deps.Clock == nil {
		deps.Clock = clock.System{}
	}
	n := &Node{cfg: cfg, deps: deps, log: deps.Log.With("node", cfg.Node), began: deps.Clock.Now()}
	n.openAlarms()
	n.auth = auth.New(auth.Config{Throttle: cfg.Throttle, Log: n.log.With("part", "auth")})
	n.caches = cachesvc.New(cfg.Caches, deps.Clock, n.log)
	if err := n.checkAround(); err != nil {
		return nil, err
	}
	var err error
	if n.origins, err = gateway.NewOrigins(n.withHandlers(cfg.Gateway), n.log.With("part", "gateway")); err != nil {
		return nil, err
	}
	if cfg.Cluster.Bind != "" {
		n.locks = lock.NewCluster(cfg.WebDAV.LocksHere())
	}
	if err = n.openShares(); err != nil {
		return nil, err
	}
	if err = n.newMules(); err != nil {
		return nil, err
	}
	if n.router, err = n.rules(); err != nil {
		return nil, err
	}
	for _, text := range n.router.Notices() {
		n.log.Info("notice", "text", text)
	}
	n.gateway = gateway.New(cfg.Gateway, n.router, n.log.With("part", "gateway"))
	n.gateway.Adopt(deps.Process.Sockets())
	n.watch()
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
	return n.live(ctx, up)
}

// live is Run once everything is open.
func (n *Node) live(ctx context.Context, up func()) error {
	defer n.close()
	n.opened.Store(true)
	ctx, n.leave = context.WithCancel(ctx)
	defer n.leave()
	defer context.AfterFunc(ctx, func() { n.ending.Store(true) })()
	if n.deps.Guard == nil { // else nothing makes this process a subreaper
		defer daemons.BuryOrphans(ctx)()
	}
	err := runParts(ctx, n.log, n.parts(), func() {
		n.up.Store(true)
		up()
		if n.resumed != nil {
			n.wentOn()
			if n.resumed.Ending {
				n.leave()
			}
		}
	})
	if end := n.exit.Load(); err == nil && end != nil {
		err = *end
	}
	if n.next.Load() == nil {
		return err
	}
	if err != nil {
		n.handoff.Close()
		return err
	}
	h, err := n.collect(n.next.Load())
	if err != nil {
		return err
	}
	return h
}

// open takes the data directory and builds every part, without starting any.
func (n *Node) open() (err error) {
	n.guards = newGuards(n)
	n.relay = n.guards
	if n.deps.Guard != nil {
		n.relay, _ = n.deps.Guard.(relay)
	}
	if h := n.deps.Handoff; h != nil {
		if err := n.resume(h); err != nil {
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
	if err = n.takeAlarmFiles(); err != nil {
		return err
	}
	if n.keys = n.deps.Keys; n.keys == nil {
		var known []cluster.Root
		if n.resumed != nil {
			known = n.resumed.Keys
		}
		c := n.cfg.Cluster
		if n.keys, err = cluster.ResumeKeys(known, c.Secret, c.OldSecret, c.Name); err != nil {
			return err
		}
	}
	if n.cfg.Cluster.Bind != "" {
		if err = n.openCluster(); err != nil {
			return err
		}
	}
	if err = n.openGroups(); err != nil {
		return err
	}
	n.joinLocks()
	n.shareFailures()
	if n.cfg.Cluster.Secret != "" { // without one the keys are everybody's
		n.auth.KeepCookies(n.keys.Derive("login cookies"))
	}
	hasOwn := slices.ContainsFunc(n.cfg.Daemons, func(d daemons.Daemon) bool { return d.Legion == "" })
	if hasOwn || len(n.ownAdopted) > 0 {
		n.own = daemons.NewSupervisor(n.cfg.Daemons, n.cfg.Node, n.id.Boot(), n.guardianDir(), n.deps.Binary, n.log)
		if n.resumed != nil {
			n.own.Adopt(n.ownAdopted)
		}
		n.own.Turns(n.exchange)
		n.own.Lost(func(d daemons.Status) {
			n.log.Error("a daemon has ended that the node does not go on without, stopping", "daemon", d.Name, "exit", d.LastExit)
			n.lost.Store(true) // which the next program has to know, if there is one
			n.leave()
		})
	}
	if n.resumed != nil {
		n.origins.Resume(n.resumed.Subscribed)
	}
	if err = n.openMules(); err != nil {
		return err
	}
	n.openJobs()
	n.openWishes()
	n.openCrons()
	return n.openLegions()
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
	n.closeMules()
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

// parts is everything that lives, in the order it starts; it stops in reverse, so a lord's daemons are gone
// before its lease is given back, and the lease before the node says farewell. The legions start as soon as they
// can: when a program was replaced, a lease waits.
func (n *Node) parts() (parts []part) {
	add := func(wanted bool, name string, run func(ctx context.Context, ready func()) error) {
		if wanted {
			parts = append(parts, part{name, run})
		}
	}
	first := n.resumed == nil // no earlier program was this node
	alarms, phases := len(n.cfg.Alarm.Alarms) > 0, n.cfg.Phases

	add(n.deps.Network == nil, "admin socket", n.serveAdmin)
	add(n.cfg.Stats.Addr != "", "stats", n.insisting(n.serveStats))
	add(n.cfg.Stats.Pages != "", "metrics", n.insisting(n.servePages))
	add(n.cfg.Stats.Pushes(), "pushers", n.pushStats)
	add(alarms, "alarms", n.tellAlarms)
	add(n.cluster != nil, "cluster", n.cluster.Run)
	add(true, "control group", n.control.Run)
	add(true, "cache group", n.cache.Run)
	add(true, "new clusters", n.bootstrap.Run)
	// Behind the groups: its vote counts while hooks of an earlier boot still run. Else no guardian process was ever noted here, or
	// all are known.
	add(first && n.deps.Guard == nil && !n.deps.Memory, "sweep", n.sweep)
	add(n.locks != nil, "locks", n.locks.Run)
	add(alarms || len(n.cfg.Alarm.Hooks) > 0, "lookout", newMonitor(n).Run)
	add(n.cluster != nil && !n.cfg.Cluster.Client, "inis", n.bootstrap.WatchExpect)
	add(len(n.alarmFiles) > 0, "files of alarms", n.heedFiles)
	add(len(phases.PreApp)+len(phases.Exit) > 0, "start and exit", n.startAndExit)
	for _, l := range n.legions {
		add(true, "legion "+l.Name(), l.Run)
	}
	add(len(n.dismissed()) > 0, "dismissed legions", n.dismiss)
	add(true, "balance", n.balance)
	add(len(n.cfg.Apps) > 0, "applications", n.origins.Attend)
	add(n.cfg.Gateway.Subscriptions.Addr != "", "subscriptions", n.insisting(n.origins.Listen))
	add(n.own != nil, "daemons", n.own.Run)
	add(true, "commands", n.jobs.Serve)
	add(len(n.cfg.Crons) > 0, "cron", n.crons.Run)
	add(n.touch != nil, "touch", n.touch.Run)
	add(n.wishes != nil, "wishes", n.wishes.Run)
	add(len(n.cfg.Touch.Shared) > 0, "touches of the cluster", n.answerTouches)
	add(true, "caches", n.caches.Run)
	add(n.failures != nil, "failed logins", n.failures.Run)
	add(n.numbers != nil, "metrics of the cluster", n.numbers.Run)
	add(len(n.cfg.CacheSync) > 0, "caches of others", n.importCaches)
	add(len(n.cfg.Pages.Presets) > 0, "cache items", n.preloadCaches)
	add(n.shares != nil, "webdav", n.tendShares)
	add(first && len(phases.PostApp) > 0, "post-app", n.doing(phases.PostApp))
	add(len(n.mules.queues) > 0, "mules", n.serveMules)
	parts = append(parts, n.aroundParts()...)
	add(!first || len(n.cfg.Gateway.Listen) > 0, "gateway", n.serveClients) // an earlier program may have listened
	add(len(n.cfg.Gateway.Subscribe) > 0, "subscribed", n.subscribe)        // it says farewell before the gateway stops
	add(first && len(phases.Serving) > 0, "accepting", n.doing(phases.Serving))
	return parts
}

// serveClients ends when the last client has its answer, and what served them is closed.
func (n *Node) serveClients(ctx context.Context, ready func()) error {
	defer n.origins.Close()
	defer endsWith(ctx, func() { n.auth.Close() }) // a login may wait for the file of a password
	return n.gateway.Run(ctx, ready)
}

// subscribe tells other routers of this node. A program that takes the place of this one does so, too.
func (n *Node) subscribe(ctx context.Context, ready func()) error {
	return n.origins.Announce(ctx, ready, func() bool { return n.next.Load() != nil })
}

func (n *Node) serveAdmin(ctx context.Context, ready func()) (err error) {
	if n.resumed != nil && n.resumed.Admin != 0 {
		n.admin, err = api.Resume(n.cfg.Data, upgrade.TakeFile(&n.resumed.Admin, api.SocketName))
	} else {
		n.admin, err = api.Listen(n.cfg.Data)
	}
	if err != nil {
		return err
	}
	ready()
	return api.Serve(ctx, n.admin, admin{n})
}

// sweep ends what an earlier boot of this node left running, before any legion, daemon or command of this boot may start.
func (n *Node) sweep(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { daemons.Bury(ctx, n.disowned) })
	swept, err := daemons.Sweep(ctx, n.guardianDir(), n.id.Boot(), n.deps.Binary, n.log)
	if err != nil {
		return fmt.Errorf("end what an earlier run left: %w", err)
	}
	for _, s := range swept {
		log := n.log.With("legion", s.Legion, "epoch", s.Epoch)
		if !s.Undone {
			n.unclean = append(n.unclean, s.Legion)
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

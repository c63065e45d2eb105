package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/backup"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/internal/membersvc"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/legion"
)

// adminServer serves the admin API on the Unix socket in the data directory.
type adminServer struct {
	dir       string
	routes    []host.Route
	inherited *os.File        // socket of the previous binary; nil on a cold start
	listener  net.Listener    // nil until run has been called
	gate      *apiserver.Gate // nil if there are no caches and no limits
}

// openAdminServer gives the admin socket its routes. The handoff must have been resumed, and all features registered.
func (n *Node) openAdminServer() {
	s := n.adminServer
	if s.routes = n.host.Routes(); len(n.cfg.Caches)+len(n.cfg.Limits) > 0 {
		s.gate = apiserver.NewGate(n.upgrader.resumed != nil, n.upgrader.pending)
		s.routes = s.gate.Guard(s.routes)
	}
}

// registerAPI registers the features, and the routes that span several of them.
func (n *Node) registerAPI() {
	h := n.host
	h.AddStatus(n.fillStatus)
	n.limiter.Register(h)
	n.handlers.Register(h)
	n.mules.register(h)
	n.caches.Register(h)
	n.daemonService.Register(h)
	n.members.Register(h)
	n.events.Register(h)
	n.alarms.Register(h)
	auth.Admin{Stack: n.auth, Router: n.router, Log: n.log}.Register(h)
	n.backupSource().Register(h)
	adminAPI{n}.register(h)
	n.gateway.Register(h)
	n.clusterHealth.RegisterMetrics(h)
	for _, l := range n.legions {
		l.RegisterMetrics(h)
	}
	n.stats.register(h)

	monitoring := host.Serve(n.stats.httpHandler())
	drain := func(r *host.Request, on, force bool) error { return n.checkAndDrain(r.Context(), on, force) }
	upgrade := func(r *host.Request, req api.UpgradeRequest) (any, error) { return n.upgrade(r.Context(), req, nil) }
	h.AddRoutes([]host.Route{
		{Pattern: "/metrics", Scope: host.ScopeRead, Timeout: 30 * time.Second, Handle: monitoring},
		{Pattern: "/livez", Scope: host.ScopeRead, Handle: monitoring},
		{Pattern: "/readyz", Scope: host.ScopeRead, Handle: monitoring},
		{Pattern: "POST /v1/drain", Scope: host.ScopeAdmin, Timeout: api.HandoverTimeout, Handle: membersvc.DrainHandler(drain)},
		{Pattern: "POST /v1/upgrade", Scope: host.ScopeLocal, Timeout: api.HandoverTimeout, Handle: host.WithBody(upgrade)}, // executes any file
	})
}

func (n *Node) backupSource() backup.Source {
	src := backup.Source{Node: n.cfg.Node, Version: n.deps.Version, Control: n.control, Cache: n.cache}
	if !n.deps.Memory {
		src.TempDir = n.cfg.Data // private, and known to have space for the state
	}
	return src
}

func (s *adminServer) run(ctx context.Context, ready func()) (err error) {
	if s.inherited != nil {
		s.listener, err = apiserver.ResumeListener(s.dir, s.inherited)
	} else {
		s.listener, err = apiserver.Listen(s.dir)
	}
	if err != nil {
		return err
	}
	ready()
	return apiserver.Serve(ctx, s.listener, s.routes)
}

func (s *adminServer) resume(h *upgrade.Handoff) error {
	if h != nil {
		s.inherited = upgrade.TakeFile(&h.Admin, api.SocketName)
	}
	return nil
}

func (s *adminServer) dupFiles(h *upgrade.Handoff) error {
	if s.listener == nil {
		return nil
	}
	f, err := apiserver.ExportListener(s.listener)
	if err != nil {
		return err
	}
	if h.Admin, err = upgrade.TransferFile(f); err != nil {
		return fmt.Errorf("duplicate admin socket: %w", err)
	}
	return nil
}

func (s *adminServer) export(*upgrade.Handoff) error { return nil }

// adminAPI serves the routes of the legions and the cron jobs.
type adminAPI struct{ n *Node }

// StatusViaSocket fetches the node's status through its admin socket, as an external client would. It serves as a
// liveness check.
func (n *Node) StatusViaSocket(ctx context.Context) (api.Status, error) {
	return api.NewClient(n.cfg.Data).Status(ctx)
}

// StepDown moves a legion to the node with the name or ID to, or to the best other member if to is "".
func (a adminAPI) StepDown(ctx context.Context, name, to string) error {
	n := a.n
	operator, err := a.legionOperator(name)
	if err != nil {
		return err
	}
	id := ""
	for _, m := range n.aliveMembers() {
		if to != "" && (m.Name == to || m.ID == to) {
			id = m.ID
		}
	}
	l, view := n.legion(name), &legion.View{}
	if l != nil {
		view = l.View()
	}
	external, externalIsLord := view.ExternalLord()
	switch outdated := n.nodeOlderThan(standingProtocol); {
	case externalIsLord:
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("the lord of %s is %s, which is not a node of this cluster; step down there, or stop it", name, external.Name)}
	case to == "" && view.NeedsExternalSuccessor() && l.IsLord():
		err = l.StepDownTemporarily(ctx)
	case to != "" && id == "":
		return &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("node %s is not a live member of the cluster", to)}
	case outdated == "":
		err = operator.StepDown(ctx, id)
	case to == "" && l != nil && l.IsLord():
		n.log.Warn("step-down lasts only 30 s until all nodes are upgraded", "legion", name, "outdated_node", outdated)
		err = l.StepDownTemporarily(ctx)
	default:
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("node %s runs an older version; upgrade it, or run step-down on the lord without --to", outdated)}
	}
	switch other, moved := errors.AsType[*legion.OtherLordError](err); {
	case moved:
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("the lord of %s stepped down, but %s did not take over; %s is lord now", name, cmp.Or(to, "another member"), n.nodeName(other.Lord))}
	case errors.Is(err, legion.ErrNoLord), errors.Is(err, legion.ErrNotLord):
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("legion %s has no lord, or its lord is already changing", name)}
	case errors.Is(err, legion.ErrNoSuccessor) && to != "":
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("%s cannot become lord of %s: %s; run `cohort legion` to list the members", to, name, refusalReason(n.legion(name), id))}
	case errors.Is(err, legion.ErrNoSuccessor):
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("no other member can become lord of %s; run `cohort legion` to list the members", name)}
	}
	return operatorError(err)
}

// refusalReason returns why a step-down to the node id was refused. l is nil if this node is not in the legion.
func refusalReason(l *legion.Legion, id string) string {
	if l != nil {
		switch m, ok := l.View().Member(id); {
		case !ok:
			return "it is not a member"
		case m.Arbiter():
			return "it is an arbiter"
		case m.Draining:
			return "it is drained"
		case m.Health.CheckFailing:
			return "its legion-check is failing"
		case m.HeldDown:
			return "it is held down"
		case m.Suspended:
			return "its lord hook failed recently"
		}
	}
	return "it is not an eligible and healthy member"
}

// ClearLegion deletes a legion's hold-downs and the result of its last step-down.
func (a adminAPI) ClearLegion(ctx context.Context, name string) error {
	operator, err := a.legionOperator(name)
	if err != nil {
		return err
	}
	if outdated := a.n.nodeOlderThan(standingProtocol); outdated != "" {
		return &api.Error{Kind: api.Conflict, Message: fmt.Sprintf("node %s runs an older version; upgrade it first", outdated)}
	}
	if l := a.n.legion(name); l != nil {
		l.EndStepDown()
	}
	return operatorError(operator.Clear(ctx))
}

// legionOperator returns the operator of a legion that is configured on this node or has had a lord.
func (a adminAPI) legionOperator(name string) (legion.Operator, error) {
	n := a.n
	if n.legion(name) == nil && n.leases.State(name).Epoch == 0 {
		return legion.Operator{}, &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("legion %q is not configured on this node and has never had a lord", name)}
	}
	return legion.Operator{Legion: name, Control: legionControl{n.control, n, name}, State: n.leases.State, Member: n.legion(name)}, nil
}

func operatorError(err error) error {
	if errors.Is(err, cachefsm.ErrNoLeader) {
		return &api.Error{Kind: api.NoQuorum, Message: err.Error()}
	}
	return err
}

func (a adminAPI) register(h *host.Host) {
	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/legions/{name}/lord", Scope: host.ScopeRead, Public: true, Handle: host.Serve(http.HandlerFunc(a.serveLord))},
		{Pattern: "POST /v1/legions/{name}/step-down", Scope: host.ScopeAdmin, Timeout: api.HandoverTimeout, Handle: func(r *host.Request) (any, error) {
			return api.StepDownResponse{Legion: r.Name()}, a.StepDown(r.Context(), r.Name(), r.Query("to"))
		}},
		{Pattern: "POST /v1/legions/{name}/clear", Scope: host.ScopeAdmin, Handle: func(r *host.Request) (any, error) {
			return api.ClearLegionResponse{Legion: r.Name()}, a.ClearLegion(r.Context(), r.Name())
		}},
		{Pattern: "GET /v1/crons/{name}/runs", Scope: host.ScopeAdmin, Handle: func(r *host.Request) (any, error) { return a.CronHistory(r.Context(), r.Name()) }},
		{Pattern: "POST /v1/crons/{name}/run", Scope: host.ScopeAdmin, Handle: func(r *host.Request) (any, error) { return a.StartCronJob(r.Context(), r.Name()) }},
	})
}

// serveLord serves the health check of a load balancer. It needs no token, so an unknown legion gets the same response
// as one with another lord.
func (a adminAPI) serveLord(w http.ResponseWriter, r *http.Request) {
	l, status := a.n.legion(r.PathValue("name")), http.StatusServiceUnavailable
	if l != nil && l.IsHealthyLord() {
		status = http.StatusOK
	}
	w.Header().Set("Cache-Control", "no-store")
	host.WriteJSON(w, status, api.LordResponse{HealthyLord: status == http.StatusOK})
}

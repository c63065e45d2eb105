package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/apigate"
	"github.com/cohortd/cohort/internal/backup"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/legion"
)

// adminServer serves the admin API on the Unix socket in the data directory.
type adminServer struct {
	dir       string
	node      api.Node
	inherited *os.File      // socket of the previous binary; nil on a cold start
	listener  net.Listener  // nil until run has been called
	gate      *apigate.Gate // nil if there are no caches and no limits
}

// openAdminGate puts the gate in front of the admin socket. The handoff must have been resumed.
func (n *Node) openAdminGate() {
	if s := n.adminServer; len(n.cfg.Caches)+len(n.cfg.Limits) > 0 {
		s.gate = apigate.New(s.node, n.upgrader.resumed != nil, n.upgrader.pending)
		s.node = s.gate
	}
}

func (s *adminServer) run(ctx context.Context, ready func()) (err error) {
	if s.inherited != nil {
		s.listener, err = api.ResumeListener(s.dir, s.inherited)
	} else {
		s.listener, err = api.Listen(s.dir)
	}
	if err != nil {
		return err
	}
	ready()
	return api.Serve(ctx, s.listener, s.node)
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
	f, err := api.ExportListener(s.listener)
	if err != nil {
		return err
	}
	if h.Admin, err = upgrade.TransferFile(f); err != nil {
		return fmt.Errorf("duplicate admin socket: %w", err)
	}
	return nil
}

func (s *adminServer) export(*upgrade.Handoff) error { return nil }

// adminAPI implements the admin API (api.Node) on top of a Node.
type adminAPI struct{ n *Node }

// Admin returns the node's implementation of the admin API. It must not be used before Run has called up.
func (n *Node) Admin() api.Node { return adminAPI{n} }

// StatusViaSocket fetches the node's status through its admin socket, as an external client would. It serves as a
// liveness check.
func (n *Node) StatusViaSocket(ctx context.Context) (api.Status, error) {
	return api.NewClient(n.cfg.Data).Status(ctx)
}

func (a adminAPI) Cache(ctx context.Context, r api.CacheRequest) (api.CacheResponse, error) {
	return a.n.caches.Do(ctx, r)
}

// Drain turns draining on or off. Turning it on hands over the lordship of every legion and then the leadership of both
// raft groups. Drain returns when the handover is complete or ctx is done.
func (a adminAPI) Drain(ctx context.Context, on bool) error {
	n := a.n
	saveErr := n.applyDrain(on)
	if !on {
		return saveErr
	}
	for _, l := range n.legions {
		if err := waitUntilNotLord(ctx, l); err != nil {
			return &api.Error{Kind: api.Failed, Message: fmt.Sprintf("legion %s was not handed over in time; the drain continues: %v", l.Name(), err)}
		}
	}
	a.transferLeadership(ctx)
	return saveErr
}

func waitUntilNotLord(ctx context.Context, l *legion.Legion) error {
	for {
		changed := l.Changed()
		if l.View().Lord != l.View().Self && !l.IsLord() { // the view lags slightly behind IsLord
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// transferLeadership hands the leadership of both raft groups to any other live voter that is not draining. If that
// fails, the next election moves the leadership.
func (a adminAPI) transferLeadership(ctx context.Context) {
	n := a.n
	for _, g := range []*cachefsm.Group{n.control, n.cache} {
		if _, leads := g.Leading(); !leads {
			continue
		}
		voters, _ := g.Members()
		alive := n.aliveMembers()
		for _, id := range voters {
			if m, ok := alive[id]; ok && id != n.id.ID && !m.Meta.Draining && g.TransferTo(ctx, id) == nil {
				break
			}
		}
	}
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

// Backup returns the replicated state as a tar archive; see backup.Create.
func (a adminAPI) Backup(ctx context.Context, stale bool) (size int64, r io.ReadCloser, err error) {
	n := a.n
	dir := ""
	if !n.deps.Memory {
		dir = n.cfg.Data // private, and known to have space for the state
	}
	return backup.Create(ctx, backup.Source{Node: n.cfg.Node, Version: n.deps.Version, Control: n.control, Cache: n.cache, TempDir: dir}, stale)
}

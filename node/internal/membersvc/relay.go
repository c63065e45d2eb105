package membersvc

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
)

// The methods with which a node acts on itself. A request never names a file or a binary.
var (
	statusMethod = host.Method[host.None, api.Status]{Name: "members.status"}
	reloadMethod = host.Method[ReloadRequest, api.UpgradeAccepted]{Name: "members.reload"}
	drainMethod  = host.Method[drainRequest, api.DrainResponse]{Name: "members.drain"}
)

// ReloadRequest selects what a node does when it replaces its process.
type ReloadRequest struct {
	Upgrade   bool `json:"upgrade"`         // use the file now at the path of the node's binary, instead of the running binary
	CheckOnly bool `json:"check_only"`      // only validate the binary and the configuration
	Force     bool `json:"force,omitempty"` // see api.UpgradeRequest

	LameDuck time.Duration `json:"lame_duck_ns,omitempty"` // see api.UpgradeRequest
}

type drainRequest struct {
	On    bool          `json:"on"`
	Force bool          `json:"force"`
	Wait  time.Duration `json:"wait_ns"` // see api.DrainOptions
}

func (s *Service) registerPeerMethods(h *host.Host) {
	s.host = h
	statusMethod.Register(h, func(context.Context, string, host.None) (api.Status, error) { return h.Status(), nil })
	reloadMethod.Register(h, func(ctx context.Context, _ string, req ReloadRequest) (api.UpgradeAccepted, error) {
		accepted, err := s.Node.Reload(ctx, req)
		if _, typed := errors.AsType[*api.Error](err); err != nil && !typed {
			err = errorf(api.Conflict, "%v", err)
		}
		return accepted, err
	})
	drainMethod.Register(h, func(ctx context.Context, _ string, req drainRequest) (api.DrainResponse, error) {
		return s.Node.Drain(ctx, req.On, api.DrainOptions{Force: req.On && req.Force, Wait: req.Wait})
	})
}

// Status returns the status of a node.
func (s *Service) Status(ctx context.Context, node string) (api.Status, error) {
	return relay(ctx, s.host, statusMethod, node, host.None{})
}

// Reload starts or checks a reload or an upgrade on a node.
func (s *Service) Reload(ctx context.Context, node string, req ReloadRequest) (api.UpgradeAccepted, error) {
	return relay(ctx, s.host, reloadMethod, node, req)
}

// Drain turns draining of a node on or off. Unless o.Force is set, that node refuses a drain that is not safe.
func (s *Service) Drain(ctx context.Context, node string, on bool, o api.DrainOptions) (api.DrainResponse, error) {
	return relay(ctx, s.host, drainMethod, node, drainRequest{On: on, Force: o.Force, Wait: o.Wait})
}

// relay calls a method on the node with the given name or ID. If several nodes have the name, it prefers a live one.
func relay[Req, Resp any](ctx context.Context, h *host.Host, method host.Method[Req, Resp], node string, req Req) (resp Resp, err error) {
	var to host.Member
	for _, m := range h.Members() {
		if (m.ID == node || m.Name == node) && !to.Alive {
			to = m
		}
	}

	switch {
	case !to.Alive && hasStopped(h, node):
		return resp, errorf(api.Conflict, "client %s has been stopped, and has left the cluster", h.Name(node))
	case to.ID == "":
		return resp, errorf(api.NotFound, "node %s is not a member of the cluster", node)
	case !to.Alive:
		return resp, errorf(api.NoQuorum, "node %s is down or disconnected", to.Name)
	}

	resp, err = method.Call(ctx, h, to.ID, req)
	switch _, answered := errors.AsType[*api.Error](err); {
	case err == nil, answered:
		return resp, err
	case errors.Is(err, host.ErrUnknownMethod):
		return resp, errorf(api.Conflict, "node %s runs an older version of cohort; run the command there", to.Name)
	}
	return resp, errorf(api.NoQuorum, "node %s did not respond: %v", to.Name, err)
}

// hasStopped reports whether id is the ID of a client that announced its departure before it exited.
func hasStopped(h *host.Host, id string) bool {
	return slices.ContainsFunc(h.Gossiped(), func(m cluster.Member) bool {
		return m.ID == id && !m.Alive && m.Meta.Client && m.Meta.Leaving
	})
}

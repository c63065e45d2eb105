package membersvc

import (
	"context"
	"errors"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// The methods with which a node acts on itself. A request never names a file or a binary.
var (
	statusMethod = host.Method[host.None, api.Status]{Name: "members.status"}
	reloadMethod = host.Method[host.None, api.UpgradeAccepted]{Name: "members.reload"}
	checkMethod  = host.Method[host.None, api.UpgradeAccepted]{Name: "members.check"} // validates without reloading
	drainMethod  = host.Method[drainRequest, host.None]{Name: "members.drain"}
)

type drainRequest struct {
	On    bool `json:"on"`
	Force bool `json:"force"`
}

func (s *Service) registerPeerMethods(h *host.Host) {
	s.host = h
	statusMethod.Register(h, func(context.Context, string, host.None) (api.Status, error) { return h.Status(), nil })
	for _, m := range []host.Method[host.None, api.UpgradeAccepted]{reloadMethod, checkMethod} {
		m.Register(h, func(ctx context.Context, _ string, _ host.None) (api.UpgradeAccepted, error) {
			accepted, err := s.Node.Reload(ctx, m == checkMethod)
			if _, typed := errors.AsType[*api.Error](err); err != nil && !typed {
				err = errorf(api.Conflict, "%v", err)
			}
			return accepted, err
		})
	}
	drainMethod.Register(h, func(ctx context.Context, _ string, req drainRequest) (host.None, error) {
		return host.None{}, s.Node.Drain(ctx, req.On, req.On && req.Force)
	})
}

// Status returns the status of a node.
func (s *Service) Status(ctx context.Context, node string) (api.Status, error) {
	return relay(ctx, s.host, statusMethod, node, host.None{})
}

// Reload starts a configuration reload on a node. If checkOnly is true, the node only validates its configuration.
func (s *Service) Reload(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error) {
	if checkOnly {
		return relay(ctx, s.host, checkMethod, node, host.None{})
	}
	return relay(ctx, s.host, reloadMethod, node, host.None{})
}

// Drain turns draining of a node on or off. Unless force is true, that node refuses a drain that is not safe.
func (s *Service) Drain(ctx context.Context, node string, on, force bool) error {
	_, err := relay(ctx, s.host, drainMethod, node, drainRequest{on, force})
	return err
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

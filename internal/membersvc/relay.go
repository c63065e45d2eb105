package membersvc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
)

// wireVersion is the version of request and reply. Unknown fields are ignored.
const wireVersion = 1

// The operations of a request.
const (
	opStatus = "status"
	opCheck  = "check"
	opReload = "reload"

	opDrain      = "drain"
	opForceDrain = "force-drain"
	opUndrain    = "undrain"
)

// request asks a node to act on itself. It never names a file or a binary.
type request struct {
	Version int    `json:"version"`
	Op      string `json:"op"`
}

type reply struct {
	Error    *api.Error          `json:"error,omitempty"`
	Status   api.Status          `json:"status,omitzero"`
	Accepted api.UpgradeAccepted `json:"accepted,omitzero"`
}

// Status returns the status of a node.
func (s *Service) Status(ctx context.Context, node string) (api.Status, error) {
	r, err := s.call(ctx, node, opStatus)
	return r.Status, err
}

// Reload starts a configuration reload on a node. If checkOnly is true, the node only validates its configuration.
func (s *Service) Reload(ctx context.Context, node string, checkOnly bool) (api.UpgradeAccepted, error) {
	op := opReload
	if checkOnly {
		op = opCheck
	}
	r, err := s.call(ctx, node, op)
	return r.Accepted, err
}

// Drain turns draining of a node on or off. Unless force is true, that node refuses a drain that is not safe.
func (s *Service) Drain(ctx context.Context, node string, on, force bool) error {
	op := opDrain
	switch {
	case !on:
		op = opUndrain
	case force:
		op = opForceDrain
	}
	_, err := s.call(ctx, node, op)
	return err
}

// call performs op on the node with the given name or ID.
func (s *Service) call(ctx context.Context, node, op string) (r reply, err error) {
	var to cluster.Member
	for _, m := range s.Current() {
		if (m.ID == node || m.Name == node) && !to.Alive {
			to = m
		}
	}
	switch {
	case to.ID == "":
		return r, errorf(api.NotFound, "node %s is not a member of the cluster", node)
	case to.ID == s.Node.ID():
		r = s.serve(ctx, op)
	case !to.Alive:
		return r, errorf(api.NoQuorum, "node %s is down or disconnected", to.Name)
	default:
		if r, err = s.callPeer(ctx, to, op); err != nil {
			return r, err
		}
	}
	if r.Error != nil {
		return r, r.Error
	}
	return r, nil
}

func (s *Service) callPeer(ctx context.Context, to cluster.Member, op string) (r reply, err error) {
	b, err := json.Marshal(request{wireVersion, op})
	if err != nil {
		return r, err
	}
	b, err = s.Node.Call(ctx, to.ID, b)
	if dial, ok := errors.AsType[*net.OpError](err); ok {
		err = dial // the full error names the node by its ID
	}
	switch {
	case err == nil:
		if err := json.Unmarshal(b, &r); err != nil || r.Error == nil || *r.Error != *unknownOp(op) {
			return r, err
		}
	case !strings.Contains(err.Error(), cluster.ErrNoHandler.Error()): // only the text crosses the network
		return r, errorf(api.NoQuorum, "node %s did not respond: %v", to.Name, err)
	}
	return r, errorf(api.Conflict, "node %s runs an older version of cohort; run the command there", to.Name)
}

// HandlePeer serves a request from another node.
func (s *Service) HandlePeer(ctx context.Context, _ string, payload []byte) ([]byte, error) {
	var req request
	if err := json.Unmarshal(payload, &req); err != nil {
		return nil, fmt.Errorf("decode request: %w", err)
	}
	if req.Version != wireVersion {
		return nil, fmt.Errorf("unsupported request version %d", req.Version)
	}
	return json.Marshal(s.serve(ctx, req.Op))
}

func (s *Service) serve(ctx context.Context, op string) (r reply) {
	switch op {
	case opStatus:
		r.Status = s.Node.Status()
	case opCheck, opReload:
		var err error
		if r.Accepted, err = s.Node.Reload(ctx, op == opCheck); err != nil && !errors.As(err, &r.Error) {
			r.Error = errorf(api.Conflict, "%v", err)
		}
	case opDrain, opForceDrain, opUndrain:
		if err := s.Node.Drain(ctx, op != opUndrain, op == opForceDrain); err != nil && !errors.As(err, &r.Error) {
			r.Error = errorf(api.Failed, "%v", err)
		}
	default:
		r.Error = unknownOp(op)
	}
	return r
}

// unknownOp is the error of a node that does not have an operation. Its text is part of the wire format.
func unknownOp(op string) *api.Error { return errorf(api.BadRequest, "unknown operation %q", op) }

package daemonsvc

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
)

const (
	// wireVersion is the version of request and reply. Adding a field does not change it.
	wireVersion = 1
	// callTimeout is how long a node may take to reply before it is reported as unreachable.
	callTimeout = 2 * time.Second
)

// The operations of a request. None of them blocks.
const (
	opList    = "list"
	opLogs    = "logs"
	opRestart = "restart"
)

// request is a message from the node that serves an API request to a node that runs daemons.
type request struct {
	Version int    `json:"version"`
	Op      string `json:"op"`
	Name    string `json:"name,omitempty"`  // of a daemon; empty lists all
	After   int64  `json:"after,omitempty"` // this and Lines are the arguments of Output.read
	Lines   int    `json:"lines,omitempty"`
}

// reply is the response to a request.
type reply struct {
	Configured bool         `json:"configured,omitempty"` // the node's configuration has the named daemon
	Daemons    []api.Daemon `json:"daemons,omitempty"`    // for opRestart, the state before the restart
	Tail       Tail         `json:"tail,omitzero"`
	Truncated  bool         `json:"truncated,omitempty"`
	Refusal    string       `json:"refusal,omitempty"` // why the daemon was not restarted
}

// HandlePeer serves the request of another node.
func (s *Service) HandlePeer(_ context.Context, _ string, payload []byte) ([]byte, error) {
	var req request
	if err := json.Unmarshal(payload, &req); err != nil {
		return nil, fmt.Errorf("decode daemon request: %w", err)
	}
	if req.Version != wireVersion {
		return nil, fmt.Errorf("daemon request has version %d, but this node supports version %d", req.Version, wireVersion)
	}
	var r reply
	r.Configured = slices.Contains(s.Configured, req.Name)
	switch req.Op {
	case opLogs:
		r.Tail, r.Truncated = s.Output.read(req.Name, req.After, req.Lines)
	case opList, opRestart:
		r.Daemons = slices.DeleteFunc(s.Node.Daemons(), func(d api.Daemon) bool { return req.Name != "" && d.Name != req.Name })
		if req.Op == opRestart {
			if err := s.Node.Restart(req.Name); err != nil {
				r.Refusal = err.Error()
			}
		}
	default:
		return nil, fmt.Errorf("unknown daemon operation %q", req.Op)
	}
	return json.Marshal(r)
}

// call sends a request to a member, which may be this node.
func (s *Service) call(ctx context.Context, m Member, req request) (r reply, err error) {
	if !m.Alive {
		return r, errDown
	}
	req.Version = wireVersion
	b, err := json.Marshal(req)
	if err != nil {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if m.Self {
		b, err = s.HandlePeer(ctx, m.ID, b)
	} else {
		b, err = s.Node.Call(ctx, m.ID, b)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return r, errNoResponse
	case err != nil:
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("decode reply: %w", err)
	}
	for i := range r.Daemons {
		r.Daemons[i].Node = m.Name
	}
	return r, nil
}

// memberReply is a reply and its sender.
type memberReply struct {
	from Member
	reply
}

// callAll sends a request to each member concurrently. Every member appears in one of the results, in the given order.
func (s *Service) callAll(ctx context.Context, members []Member, req func(Member) request) (replies []memberReply, unreachable []api.UnreachableNode) {
	all, errs := make([]reply, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { all[i], errs[i] = s.call(ctx, m, req(m)) })
	}
	wg.Wait()
	unreachable = []api.UnreachableNode{}
	for i, m := range members {
		if errs[i] != nil {
			unreachable = append(unreachable, api.UnreachableNode{Node: m.Name, Error: errs[i].Error()})
		} else {
			replies = append(replies, memberReply{m, all[i]})
		}
	}
	return replies, unreachable
}

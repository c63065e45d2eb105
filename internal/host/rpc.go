package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/cluster"
)

// Errors of a call that did not reach a handler, or whose reply did not arrive.
var (
	ErrDown          = errors.New("the node is down or disconnected")
	ErrNoResponse    = errors.New("the node did not respond in time")
	ErrUnknownMethod = errors.New("the node runs an older version of cohort; run the command there")
)

// Method is a peer RPC. Its name and the JSON encodings of Req and Resp are part of the wire protocol. Unknown fields
// are ignored, so a field can be added. Any other change needs a new name.
type Method[Req, Resp any] struct {
	Name    string        // "feature.operation"
	Timeout time.Duration // of one call; if it is 0, only the context limits the call
}

// None is the request or response of a method that has none.
type None struct{}

// envelopeVersion is the version of request and of the response to it.
const envelopeVersion = 1

type request[T any] struct {
	Version int    `json:"version"`
	Method  string `json:"method"`
	Body    T      `json:"body"`
}

// response has at most one field set.
type response[T any] struct {
	Body          T          `json:"body,omitzero"`
	Error         *api.Error `json:"error,omitempty"`
	UnknownMethod bool       `json:"unknown_method,omitempty"`
}

type handler func(ctx context.Context, from string, body []byte) (any, error)

// Register makes serve the handler of m on h. from is the ID of the calling node, which may be this one. The caller
// receives an error as an [*api.Error], whose kind is [api.Failed] unless the error has its own.
func (m Method[Req, Resp]) Register(h *Host, serve func(ctx context.Context, from string, req Req) (Resp, error)) {
	if h.peers.methods[m.Name] != nil {
		panic("host: duplicate peer method " + m.Name)
	}
	if h.peers.methods == nil {
		h.peers.methods = map[string]handler{}
	}

	h.peers.methods[m.Name] = func(ctx context.Context, from string, body []byte) (any, error) {
		var req Req
		if err := json.Unmarshal(body, &req); err != nil {
			return nil, &api.Error{Kind: api.BadRequest, Message: fmt.Sprintf("decode %s request: %v", m.Name, err)}
		}
		return serve(ctx, from, req)
	}
}

// serve handles one encoded request.
func (h *Host) serve(ctx context.Context, from string, payload []byte) ([]byte, error) {
	var req request[json.RawMessage]
	var resp response[any]
	if err := json.Unmarshal(payload, &req); err != nil {
		resp.Error = &api.Error{Kind: api.BadRequest, Message: fmt.Sprintf("decode peer request: %v", err)}
	} else if serve := h.peers.methods[req.Method]; serve == nil || req.Version != envelopeVersion {
		resp.UnknownMethod = true
	} else if body, err := serve(ctx, from, req.Body); err == nil {
		resp.Body = body
	} else if !errors.As(QuorumError(err), &resp.Error) {
		resp.Error = &api.Error{Kind: api.Failed, Message: err.Error()}
	}
	return json.Marshal(resp)
}

// Call calls m on the node with the ID to, which may be this node. An [*api.Error] is the reply of that node, and
// after [ErrUnknownMethod] no handler has run. After any other error, the handler may or may not have run.
func (m Method[Req, Resp]) Call(ctx context.Context, h *Host, to string, req Req) (result Resp, err error) {
	payload, err := json.Marshal(request[Req]{envelopeVersion, m.Name, req})
	if err != nil {
		return result, fmt.Errorf("encode %s request: %w", m.Name, err)
	}

	if m.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.Timeout)
		defer cancel()
	}

	switch {
	case to == h.ID():
		payload, err = h.serve(ctx, to, payload)
	case h.peers.network == nil:
		err = cluster.ErrNoMember
	default:
		payload, err = h.peers.network.Call(ctx, to, cluster.KindRPC, payload)
	}

	switch dial, isDial := errors.AsType[*net.OpError](err); {
	case err != nil && ctx.Err() != nil:
		return result, ErrNoResponse
	case isDial:
		return result, dial // the full error names the node by its ID
	case err != nil:
		return result, err
	}

	var resp response[Resp]
	switch err := json.Unmarshal(payload, &resp); {
	case err != nil:
		return result, fmt.Errorf("decode %s response: %w", m.Name, err)
	case resp.UnknownMethod:
		return result, ErrUnknownMethod
	case resp.Error != nil:
		return result, resp.Error
	}
	return resp.Body, nil
}

// Reply is the result of a call to one member.
type Reply[Resp any] struct {
	From  Member
	Value Resp // zero if Err is set
	Err   error
}

// CallAll calls m on the members concurrently, and returns one reply for each in the same order. A member that is not
// alive is not called, and its error is [ErrDown].
func (m Method[Req, Resp]) CallAll(ctx context.Context, h *Host, members []Member, req Req) []Reply[Resp] {
	replies := make([]Reply[Resp], len(members))
	var wg sync.WaitGroup
	for i, to := range members {
		r := &replies[i]
		r.From = to
		r.Err = ErrDown
		if to.Alive {
			wg.Go(func() { r.Value, r.Err = m.Call(ctx, h, to.ID, req) })
		}
	}
	wg.Wait()
	return replies
}

// Broadcast sends req to the handler of m on every other live node, and on those with the IDs in also even if they are marked
// as dead. It does not block, and a request may be lost.
func (m Method[Req, Resp]) Broadcast(h *Host, req Req, also ...string) error {
	payload, err := json.Marshal(request[Req]{envelopeVersion, m.Name, req})
	if err != nil {
		return fmt.Errorf("encode %s request: %w", m.Name, err)
	}
	for _, to := range h.Gossiped() {
		if (to.Alive || slices.Contains(also, to.ID)) && to.ID != h.ID() {
			h.peers.network.Send(to.ID, cluster.KindRPC, payload)
		}
	}
	return nil
}

package api

import (
	"context"
	"net/http"
	"net/url"
	"time"
)

// LeaveResponse is the response of POST /v1/leave.
type LeaveResponse struct {
	Node    string   `json:"node"`
	Voters  []string `json:"voters"`            // names of the remaining voters
	Client  bool     `json:"client,omitempty"`  // the node has cluster-role = client
	Warning string   `json:"warning,omitempty"` // set if the departure could not be recorded in the data directory
}

// Leave makes the node hand over its roles, leave the cluster permanently and stop. It fails
// if the node is the last voter, or if the remaining nodes would have no quorum.
func (c *Client) Leave(ctx context.Context) (LeaveResponse, error) {
	var r LeaveResponse
	err := c.postAndWait(ctx, "/v1/leave", nil, &r)
	return r, err
}

// MemberStatus returns the status of any node of the cluster, given by name or ID. It does not need a quorum. If that
// node does not respond, the kind of the error is [NoQuorum]. It is [Conflict] for the ID of a client that has been stopped.
//
// Unstable: see the package documentation.
func (c *Client) MemberStatus(ctx context.Context, node string) (Status, error) {
	var s Status
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/members/"+url.PathEscape(node)+"/status", nil, &s)
	return s, err
}

// UpstreamCheck is the result of [Client.CheckUpstream].
//
// Unstable: see the package documentation.
type UpstreamCheck struct {
	Failure string `json:"failure,omitempty"` // why the connection failed; empty if it succeeded, or if the node has no such upstream
}

// CheckUpstream makes the node with the given ID open and close a connection to one of its configured upstreams.
//
// Unstable: see the package documentation.
func (c *Client) CheckUpstream(ctx context.Context, id, address string) (UpstreamCheck, error) {
	var result UpstreamCheck
	query := url.Values{"node": {id}, "address": {address}}
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/rollout/upstream?"+query.Encode(), nil, &result)
	return result, err
}

// Unconfirmed is what the rollouts since the last successful one have begun to change. The next rollout checks it again,
// even if every node already has the change.
//
// Unstable: see the package documentation.
type Unconfirmed struct {
	Changes  Changes          `json:"changes,omitzero"`
	Failures []RolloutFailure `json:"failures,omitempty"`
}

// RolloutFailure says what has failed on a node after a rollout changed that node.
//
// Unstable: see the package documentation.
type RolloutFailure struct {
	NodeID string `json:"node_id"`
	Legion string `json:"legion,omitempty"` // empty if the failure concerns none
	Daemon string `json:"daemon,omitempty"` // likewise
}

// Unconfirmed returns the combined records of all live nodes.
//
// Unstable: see the package documentation.
func (c *Client) Unconfirmed(ctx context.Context) (Unconfirmed, error) {
	var u Unconfirmed
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/rollout/unconfirmed", nil, &u)
	return u, err
}

// SetUnconfirmed replaces the record on all live nodes.
//
// Unstable: see the package documentation.
func (c *Client) SetUnconfirmed(ctx context.Context, u Unconfirmed) error {
	return c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/rollout/unconfirmed/set", u, new(Unconfirmed))
}

// ReloadOptions modifies [Client.ReloadMember] and [Client.UpgradeMember].
//
// Unstable: see the package documentation.
type ReloadOptions struct {
	CheckOnly bool
	Force     bool          // as in [UpgradeRequest]
	LameDuck  time.Duration // as in [UpgradeRequest]
}

// ReloadMember starts a configuration reload on any node of the cluster, given by name or ID, like [Client.Upgrade]. If
// o.CheckOnly is true, the node only validates its configuration. Poll [Client.MemberStatus] for completion. After an
// error of kind [NoQuorum] or [Unreachable], the reload may still have started.
//
// Unstable: see the package documentation.
func (c *Client) ReloadMember(ctx context.Context, node string, o ReloadOptions) (UpgradeAccepted, error) {
	return c.replaceMember(ctx, node, "/reload", o)
}

// UpgradeMember is like [Client.ReloadMember], but the node switches to the file that is now at the path of its binary.
//
// Unstable: see the package documentation.
func (c *Client) UpgradeMember(ctx context.Context, node string, o ReloadOptions) (UpgradeAccepted, error) {
	return c.replaceMember(ctx, node, "/upgrade", o)
}

func (c *Client) replaceMember(ctx context.Context, node, action string, o ReloadOptions) (UpgradeAccepted, error) {
	path := "/v1/members/" + url.PathEscape(node) + action
	query := url.Values{}
	if o.CheckOnly {
		query.Set("check", "1")
	}
	if o.Force {
		query.Set("force", "1")
	}
	if o.LameDuck != 0 {
		query.Set("lame_duck", o.LameDuck.String())
	}
	if len(query) > 0 {
		path += "?" + query.Encode()
	}

	var u UpgradeAccepted
	err := c.postAndWait(ctx, path, nil, &u)
	return u, err
}

// RolloutInterval is how often a client that reloads one node after another calls [Client.AnnounceRollout].
//
// Unstable: see the package documentation.
const RolloutInterval = 10 * time.Second

// RolloutRequest is the argument of [Client.AnnounceRollout].
//
// Unstable: see the package documentation.
type RolloutRequest struct {
	ID   string `json:"id,omitempty"`   // random, and the same in all announcements of one rollout
	Done bool   `json:"done,omitempty"` // the rollout has ended, so another one may start
}

// Rollout is the result of [Client.AnnounceRollout].
//
// Unstable: see the package documentation.
type Rollout struct {
	Notices []Notice `json:"notices,omitempty"` // the options that differ between the nodes now
	Busy    bool     `json:"busy,omitempty"`    // another rollout is in progress
	Remedy  string   `json:"remedy,omitempty"`  // if Busy, how to end that rollout
}

// AnnounceRollout keeps all nodes from raising the problem config-differs, and from accepting the announcement of another
// rollout, for the next three [RolloutInterval]s.
//
// Unstable: see the package documentation.
func (c *Client) AnnounceRollout(ctx context.Context, req RolloutRequest) (Rollout, error) {
	path := "/v1/rollout?id=" + url.QueryEscape(req.ID)
	if req.Done {
		path += "&done=1"
	}
	var r Rollout
	err := c.do(ctx, DefaultTimeout, http.MethodPost, path, nil, &r)
	return r, err
}

package limiter

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
)

// Peers connects the limiter to the limiters of the other nodes.
type Peers interface {
	// Peers returns the other members of the cluster.
	Peers() []Peer
	// Call sends a request to the HandlePeer method of another node.
	Call(ctx context.Context, id string, request []byte) ([]byte, error)
}

// Peer is another member of the cluster.
type Peer struct {
	ID, Name string
	Alive    bool
}

const (
	peerVersion = 1
	peerTimeout = 2 * time.Second
	maxPeerKeys = 1000 // in one reply
	// countsTimeout is short because clients poll the counts every second.
	countsTimeout = 500 * time.Millisecond
)

// peerRequest requests the definitions of another node or, if Top or Counts is set, its busiest keys or its request
// counts. Earlier versions ignore Counts and reply with their definitions.
type peerRequest struct {
	Version int    `json:"version"`
	Top     bool   `json:"top,omitempty"`
	Counts  bool   `json:"counts,omitempty"`
	Limit   string `json:"limit,omitempty"` // empty for all limits
}

type peerReply struct {
	Version     int               `json:"version"`
	Definitions map[string]string `json:"definitions,omitempty"` // canonical form by name
	Keys        []api.LimitTopKey `json:"keys,omitempty"`
	Counts      []api.LimitCount  `json:"counts,omitzero"` // empty, but not nil, on a node without limits
}

// HandlePeer serves a request from the limiter of another node.
func (l *Limiter) HandlePeer(_ context.Context, _ string, payload []byte) ([]byte, error) {
	var req peerRequest
	if err := json.Unmarshal(payload, &req); err != nil {
		return nil, fmt.Errorf("decode limiter request: %w", err)
	}
	if req.Version != peerVersion {
		return nil, fmt.Errorf("unsupported limiter request version %d", req.Version)
	}
	reply := peerReply{Version: peerVersion, Definitions: map[string]string{}}
	if req.Counts {
		reply.Counts = l.localCounts()
		return json.Marshal(reply)
	}
	if req.Top {
		reply.Keys = mergeTop(l.localTop(req.Limit), maxPeerKeys)
		return json.Marshal(reply)
	}
	for _, lim := range l.limits {
		reply.Definitions[lim.Name] = lim.String()
	}
	return json.Marshal(reply)
}

func parsePeerReply(payload []byte) (*peerReply, error) {
	var reply peerReply
	if err := json.Unmarshal(payload, &reply); err != nil {
		return nil, fmt.Errorf("decode limiter reply: %w", err)
	}
	if reply.Version != peerVersion {
		return nil, fmt.Errorf("unsupported limiter reply version %d", reply.Version)
	}
	return &reply, nil
}

// queryPeers sends req to all live peers at once. replies[i] is nil if peers[i] is down or did not reply.
func (l *Limiter) queryPeers(ctx context.Context, req peerRequest) (peers []Peer, replies []*peerReply) {
	if l.cluster.Peers == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	req.Version = peerVersion
	payload, _ := json.Marshal(req) // cannot fail for this type
	peers = l.cluster.Peers.Peers()
	replies = make([]*peerReply, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		if !p.Alive {
			continue
		}
		wg.Go(func() {
			b, err := l.cluster.Peers.Call(ctx, p.ID, payload)
			if err == nil {
				replies[i], err = parsePeerReply(b)
			}
			if err != nil {
				l.log.Debug("failed to query the limiter of another node", "node", p.Name, "err", err)
			}
		})
	}
	wg.Wait()
	return peers, replies
}

// localCounts returns the counts of this node in configuration order. The result is never nil.
func (l *Limiter) localCounts() []api.LimitCount {
	counts := make([]api.LimitCount, len(l.limits))
	for i, lim := range l.limits {
		counts[i] = api.LimitCount{Name: lim.Name, Allowed: lim.allowed.Load(), Refused: lim.refused.Load()}
	}
	return counts
}

// Counts returns the request counts of every node that responds promptly.
func (l *Limiter) Counts(ctx context.Context) api.LimitCounts {
	ctx, cancel := context.WithTimeout(ctx, countsTimeout)
	defer cancel()
	self := api.NodeLimitCounts{Node: l.cluster.Self.Name, ID: l.cluster.Self.ID, Limits: l.localCounts()}
	out := api.LimitCounts{Nodes: []api.NodeLimitCounts{self}, Unreachable: []string{}}
	peers, replies := l.queryPeers(ctx, peerRequest{Counts: true})
	for i, p := range peers {
		if replies[i] == nil || replies[i].Counts == nil {
			out.Unreachable = append(out.Unreachable, p.Name)
			continue
		}
		out.Nodes = append(out.Nodes, api.NodeLimitCounts{Node: p.Name, ID: p.ID, Limits: replies[i].Counts})
	}
	slices.Sort(out.Unreachable)
	slices.SortFunc(out.Nodes, func(a, b api.NodeLimitCounts) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.ID, b.ID))
	})
	return out
}

// Top merges the summaries of all reachable nodes and returns the n busiest keys of the named limit, or of all limits
// if name is empty.
func (l *Limiter) Top(ctx context.Context, name string, n int) (api.LimitTop, error) {
	if name != "" {
		if _, err := l.find(name); err != nil {
			return api.LimitTop{}, err
		}
	}
	top := api.LimitTop{Keys: l.localTop(name)}
	peers, replies := l.queryPeers(ctx, peerRequest{Top: true, Limit: name})
	for i, reply := range replies {
		if reply == nil {
			top.Unreachable = append(top.Unreachable, peers[i].Name)
			continue
		}
		top.Keys = append(top.Keys, reply.Keys...)
	}
	slices.Sort(top.Unreachable)
	top.Keys = mergeTop(top.Keys, n)
	return top, nil
}

func (l *Limiter) localTop(name string) (keys []api.LimitTopKey) {
	for _, lim := range l.limits {
		if name == "" || name == lim.Name {
			keys = lim.top.appendKeys(keys, lim.Name)
		}
	}
	return keys
}

// compareDefinitions records which nodes define a limit differently, and logs changes. A node that does not define the
// limit at all serves no requests for it, so it does not differ.
func (l *Limiter) compareDefinitions(ctx context.Context) {
	if len(l.limits) == 0 {
		return
	}
	peers, replies := l.queryPeers(ctx, peerRequest{})
	if ctx.Err() != nil {
		return
	}
	for _, lim := range l.limits {
		ours, before := lim.String(), lim.differingNodes()
		var differs []string
		for i, p := range peers {
			known := slices.Contains(before, p.Name)
			if replies[i] == nil {
				if known && p.Alive {
					differs = append(differs, p.Name)
				}
				continue
			}
			if theirs, ok := replies[i].Definitions[lim.Name]; ok && theirs != ours {
				differs = append(differs, p.Name)
				if !known {
					l.log.Warn("limit is defined differently on another node; each node applies its own definition",
						"limit", lim.Name, "peer", p.Name, "definition", ours, "peer_definition", theirs)
				}
			}
		}
		if len(before) > 0 && len(differs) == 0 {
			l.log.Info("limit is defined identically on all reachable nodes again", "limit", lim.Name)
		}
		slices.Sort(differs)
		lim.differs.Store(&differs)
	}
}

func (lim *limit) differingNodes() []string {
	if names := lim.differs.Load(); names != nil {
		return slices.Clone(*names)
	}
	return nil
}

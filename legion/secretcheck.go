package legion

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	secretCheckInterval = 2 * time.Second
	secretCheckRounds   = 2 // consecutive responses that establish a mismatch
	keyListVersion      = 1
)

// SecretChecker finds the nodes that have one of this node's legions with a different secret. Announcements cannot
// show that: one that is sealed with another secret looks like an announcement of another legion. The checker therefore
// requests the key IDs of each live node over the authenticated cluster connection. It is safe for concurrent use.
type SecretChecker struct {
	Self  string            // this node's ID
	Keys  map[string]KeyIDs // this node's keys, by legion name
	Peers PeerSource
	// Request calls HandleRequest on another node. It returns an error if that node's version has no such handler.
	Request func(ctx context.Context, node string) ([]byte, error)

	mu    sync.Mutex
	peers map[string]*checkedPeer // by node ID
}

// checkedPeer holds the results for one incarnation of a node.
type checkedPeer struct {
	Peer
	rounds map[string]int // consecutive responses with a mismatch, for each legion that both nodes have
}

// keyList is the response of HandleRequest.
type keyList struct {
	Version int               `json:"version"`
	Legions map[string]KeyIDs `json:"legions"`
}

// HandleRequest returns this node's key IDs for another node's checker.
func (c *SecretChecker) HandleRequest(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(keyList{Version: keyListVersion, Legions: c.Keys})
}

// Run checks all live nodes periodically until ctx is done.
func (c *SecretChecker) Run(ctx context.Context, ready func()) error {
	ready()
	tick := time.NewTicker(secretCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		var wg sync.WaitGroup
		for _, p := range c.syncPeers() {
			wg.Go(func() { c.check(ctx, p) })
		}
		wg.Wait()
	}
}

// syncPeers returns the other live nodes. It drops the results for nodes that have stopped or restarted.
func (c *SecretChecker) syncPeers() []*checkedPeer {
	peers := c.Peers.Peers()
	c.mu.Lock()
	defer c.mu.Unlock()
	live := map[string]*checkedPeer{}
	for _, p := range peers {
		if !p.Alive || p.ID == c.Self {
			continue
		}
		live[p.ID] = &checkedPeer{Peer: p, rounds: map[string]int{}}
		if known := c.peers[p.ID]; known != nil && known.Incarnation == p.Incarnation {
			live[p.ID].rounds = known.rounds
		}
	}
	c.peers = live
	return slices.Collect(maps.Values(live))
}

// check compares the keys of one node with this node's. Without a response, the previous result stays.
func (c *SecretChecker) check(ctx context.Context, p *checkedPeer) {
	ctx, cancel := context.WithTimeout(ctx, secretCheckInterval)
	defer cancel()
	response, err := c.Request(ctx, p.ID)
	var theirs keyList
	if err != nil || json.Unmarshal(response, &theirs) != nil || theirs.Version != keyListVersion {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, ours := range c.Keys {
		switch keys, member := theirs.Legions[name]; {
		case !member:
			delete(p.rounds, name)
		case ours.Compatible(keys):
			p.rounds[name] = 0
		default:
			p.rounds[name]++
		}
	}
}

// Result returns the sorted names of the live nodes that have a different secret for a legion, and the number of those
// that have a compatible one.
func (c *SecretChecker) Result(legion string) (different []string, same int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.peers {
		switch rounds, member := p.rounds[legion]; {
		case rounds >= secretCheckRounds:
			different = append(different, p.Name)
		case member && rounds == 0:
			same++
		}
	}
	slices.Sort(different)
	return different, same
}

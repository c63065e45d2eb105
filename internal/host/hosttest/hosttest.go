// Package hosttest connects hosts in memory, for the tests of features.
package hosttest

import (
	"context"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
)

// Node is a host in a test cluster. Its fields must not change during a call.
type Node struct {
	*host.Host
	Name string // initially the ID
	Meta cluster.Meta
	Down bool // gossip reports the node as dead, and calls to it fail
	Hung bool // calls to the node never return

	// Intercept, if set, wraps each request that the node sends. The request is lost unless it calls deliver.
	Intercept func(to string, deliver func())
	// Request and Response are the last exchange that the node served for another node, if Record is set.
	Record            bool
	Request, Response string

	all   []*Node
	serve cluster.Handler
}

// New returns connected nodes with the given IDs. All of them are voters of both raft groups.
func New(ids ...string) []*Node {
	all := make([]*Node, len(ids))
	for i, id := range ids {
		n := &Node{Host: host.New(), Name: id, all: all}
		n.SetSelf(cluster.Member{ID: id})
		n.SetNetwork(network{n})
		n.SetGroups(Voters(ids), Voters(ids))
		all[i] = n
	}
	return all
}

// Voters is a raft group that consists of the voters with these IDs.
type Voters []string

func (v Voters) Members() (voters, nonvoters []string) { return v, nil }
func (v Voters) MemberName(string) string              { return "" }
func (v Voters) IsClient(string) bool                  { return false }

type network struct{ from *Node }

func (n network) Changed() <-chan struct{}                      { return nil }
func (n network) Handle(_ cluster.FrameKind, h cluster.Handler) { n.from.serve = h }

func (n network) Members() (all []cluster.Member) {
	for _, node := range n.from.all {
		all = append(all, cluster.Member{ID: node.ID(), Name: node.Name, Meta: node.Meta, Incarnation: 1, Alive: !node.Down || node == n.from})
	}
	return all
}

func (n network) Call(ctx context.Context, to string, _ cluster.FrameKind, payload []byte) (reply []byte, err error) {
	err = cluster.ErrConnectionLost
	deliver := func() {
		for _, node := range n.from.all {
			switch {
			case node.ID() != to || node.Down:
			case node.Hung:
				<-ctx.Done()
				err = ctx.Err()
			default:
				if reply, err = node.serve(ctx, n.from.ID(), payload); node.Record {
					node.Request = string(payload)
					node.Response = string(reply)
				}
			}
		}
	}

	if n.from.Intercept == nil {
		deliver()
	} else {
		n.from.Intercept(to, deliver)
	}
	return reply, err
}

func (n network) Send(to string, kind cluster.FrameKind, payload []byte) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // a hung node must not block the sender
	_, _ = n.Call(ctx, to, kind, payload)
}

// Package daemonsvc lists and restarts the daemons of the whole cluster, and returns their output.
//
// The node that receives an API request asks every member directly, so no quorum is needed. Nothing is replicated, and
// no node keeps state for a client. A client follows output by polling with a cursor, which holds its position on each
// node. Because every poll goes to all members, following needs no knowledge of which node is lord.
package daemonsvc

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/rollout"
)

// Node is what a Service needs from its node.
type Node interface {
	// Daemons returns the daemons of this node, in a new slice.
	Daemons() []api.Daemon
	// Restart begins to restart a daemon of this node, without waiting for it.
	Restart(name string) error
	// CanBeLord reports whether the other node with the given ID is known to be a candidate in a legion.
	CanBeLord(id string) bool
	// MemberStatus returns the status of the node with the given ID.
	MemberStatus(ctx context.Context, id string) (api.Status, error)
}

// Service gives access to the daemons of all nodes, without a quorum. It is safe for concurrent use.
type Service struct {
	Node       Node
	Rollouts   *rollout.Exclusion
	Configured []string // names of the daemons in this node's configuration, whether or not they run here now
	Required   []string // those of Configured whose exit stops the node, as with need-app
	Output     Output

	host   *host.Host
	killed sync.Map // the keys are the names of the daemons that had to be killed since their last requested restart
}

// members returns the live nodes and the members of the control group, sorted by name. A name that is not empty selects
// those that have it.
func (s *Service) members(name string) ([]host.Member, error) {
	all := slices.DeleteFunc(s.host.Members(), func(m host.Member) bool {
		return (!m.Alive && m.Control == host.Absent) || (name != "" && m.Name != name)
	})
	if len(all) == 0 {
		return nil, &api.Error{Kind: api.NotFound, Message: fmt.Sprintf("node %s is not a member of the cluster", name)}
	}
	slices.SortFunc(all, host.CompareMembers)
	return all, nil
}

// List returns the daemons of every node that responds, and names the other nodes.
func (s *Service) List(ctx context.Context) api.DaemonList {
	members, _ := s.members("") // this node is always a member
	replies, unreachable, skipped := splitReplies(listMethod.CallAll(ctx, s.host, members, ""), s.isOptional)
	list := api.DaemonList{Daemons: []api.Daemon{}, Unreachable: unreachable, Skipped: skipped}
	for _, r := range replies {
		list.Daemons = append(list.Daemons, r.Value.Daemons...)
	}
	slices.SortStableFunc(list.Daemons, func(a, b api.Daemon) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// Logs returns the output of a daemon on all selected nodes, merged by time.
func (s *Service) Logs(ctx context.Context, req api.DaemonLogsRequest) (api.DaemonLogs, error) {
	members, err := s.members(req.Node)
	if err != nil {
		return api.DaemonLogs{}, err
	}

	position, err := parseCursor(req.Cursor)
	if err != nil {
		return api.DaemonLogs{}, err
	}

	if req.Cursor != "" {
		req.Lines = math.MaxInt32
	}

	maySkip := func(m host.Member) bool { return req.Node == "" && s.isOptional(m) }
	replies, unreachable, skipped := splitReplies(logsMethod.CallAll(ctx, s.host, members, logsRequest{req.Name, position, req.Lines}), maySkip)

	// A cursor shows that the daemon has existed, perhaps only on the nodes that are skipped now.
	mayExist := len(unreachable) > 0 || (len(skipped) > 0 && req.Cursor != "")
	if !mayExist && !isConfigured(replies) {
		return api.DaemonLogs{}, notConfigured(req.Name, req.Node, skipped)
	}

	logs := api.DaemonLogs{Lines: []api.LogLine{}, Unreachable: unreachable, Skipped: skipped}
	for _, r := range replies {
		position[r.From.ID] = r.Value.Tail.end()
		if r.Value.Truncated {
			logs.Truncated = append(logs.Truncated, r.From.Name)
		}
		for _, l := range r.Value.Tail.Lines {
			logs.Lines = append(logs.Lines, api.LogLine{Time: time.Unix(0, l.Time).UTC(), Node: r.From.Name, Stream: l.Stream, Text: l.Text})
		}
	}

	slices.SortStableFunc(logs.Lines, func(a, b api.LogLine) int { return a.Time.Compare(b.Time) })
	logs.Lines = logs.Lines[max(len(logs.Lines)-req.Lines, 0):]
	logs.Cursor = position.String()
	return logs, nil
}

func isConfigured(replies []host.Reply[reply]) bool {
	return slices.ContainsFunc(replies, func(r host.Reply[reply]) bool { return r.Value.Configured })
}

func joinNames(nodes []api.UnreachableNode) string {
	var names []string
	for _, u := range nodes {
		names = append(names, u.Node)
	}
	return strings.Join(names, ", ")
}

func notConfigured(name, node string, skipped []api.UnreachableNode) error {
	where := cmp.Or(node, "any node")
	if len(skipped) > 0 {
		where = "any reachable node (skipped clients that are down: " + joinNames(skipped) + ")"
	}
	return &api.Error{
		Kind:    api.NotFound,
		Message: fmt.Sprintf("daemon %q is not configured on %s; run `cohort daemons` to list the daemons", name, where),
	}
}

// cursor maps a node ID to the time of the last line that a client has received from that node.
type cursor map[string]int64

// cursorVersion starts the text of a cursor, which continues with ",ID:TIME" for each node.
const cursorVersion = "1"

func (c cursor) String() string {
	parts := []string{cursorVersion}
	for _, id := range slices.Sorted(maps.Keys(c)) {
		parts = append(parts, id+":"+strconv.FormatInt(c[id], 10))
	}
	return strings.Join(parts, ",")
}

func parseCursor(text string) (cursor, error) {
	invalid := &api.Error{Kind: api.BadRequest, Message: "invalid cursor: pass the cursor of the previous response unchanged"}
	parts := strings.Split(cmp.Or(text, cursorVersion), ",")
	if parts[0] != cursorVersion {
		return nil, invalid
	}

	c := cursor{}
	for _, part := range parts[1:] {
		id, number, _ := strings.Cut(part, ":")
		at, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			return nil, invalid
		}
		c[id] = at
	}
	return c, nil
}

// Package daemonsvc lists and restarts the daemons of the whole cluster, and returns their output.
//
// The node that receives an API request asks every member directly, so no quorum is needed. Nothing is replicated, and
// no node keeps state for a client. A client follows output by polling with a cursor, which holds its position on each
// node. Because every poll goes to all members, following needs no knowledge of which node is lord.
package daemonsvc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// restartPollInterval is how often a restart checks for the new process.
const restartPollInterval = 100 * time.Millisecond

// Node is what a Service needs from its node.
type Node interface {
	// Daemons returns the daemons of this node, in a new slice.
	Daemons() []api.Daemon
	// Restart begins to restart a daemon of this node, without waiting for it.
	Restart(name string) error
	// CanBeLord reports whether the other node with the given ID is known to be a candidate in a legion.
	CanBeLord(id string) bool
}

// Service gives access to the daemons of all nodes, without a quorum. It is safe for concurrent use.
type Service struct {
	Node       Node
	Configured []string // names of the daemons in this node's configuration, whether or not they run here now
	Output     Output

	host *host.Host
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

// Restart restarts a daemon on each selected node that runs it. It stops at the first failure, so that a daemon that no
// longer starts is lost on one node only.
func (s *Service) Restart(ctx context.Context, name, node string) (api.DaemonList, error) {
	members, err := s.members(node)
	if err != nil {
		return api.DaemonList{}, err
	}

	// A node that is only slow would keep its old process, so a missing reply is not enough.
	maySkip := func(m host.Member) bool { return node == "" && s.isOptional(m) && (!m.Alive || m.Leaving) }
	replies, unreachable, skipped := splitReplies(listMethod.CallAll(ctx, s.host, members, name), maySkip)
	list := api.DaemonList{Unreachable: unreachable, Skipped: skipped}
	var done []string
	for _, r := range replies {
		if len(r.Value.Daemons) == 0 {
			continue
		}

		d, err := s.restartOn(ctx, r.From, name)
		if err != nil {
			text := fmt.Sprintf("restart %s on %s: %v", name, r.From.Name, err)
			if len(done) > 0 {
				text += "; it was restarted only on " + strings.Join(done, ", ")
			}
			return api.DaemonList{}, &api.Error{Kind: api.Failed, Message: text}
		}

		list.Daemons = append(list.Daemons, d)
		done = append(done, r.From.Name)
	}

	switch {
	case len(done) > 0:
		return list, nil
	case len(unreachable) > 0:
		return list, &api.Error{
			Kind:    api.NoQuorum,
			Message: fmt.Sprintf("daemon %s is not running on any reachable node; unreachable: %s", name, joinNames(unreachable)),
		}
	case !isConfigured(replies):
		return list, notConfigured(name, node, skipped)
	case node != "":
		return list, &api.Error{
			Kind:    api.Conflict,
			Message: fmt.Sprintf("daemon %s is not running on %s; a legion's daemons run on its lord", name, node),
		}
	}

	return list, &api.Error{
		Kind:    api.NoQuorum,
		Message: fmt.Sprintf("daemon %s is not running on any node; run `cohort legion` to see whether its legion has a lord", name),
	}
}

// restartOn restarts a daemon on one node, and waits until a new process runs or has failed.
func (s *Service) restartOn(ctx context.Context, m host.Member, name string) (api.Daemon, error) {
	r, err := restartMethod.Call(ctx, s.host, m.ID, name)
	if _, refused := errors.AsType[*api.Error](err); refused {
		return api.Daemon{}, err
	} else if err != nil {
		return api.Daemon{}, fmt.Errorf("%w; the restart may still happen", err)
	}

	before := r.Daemons
	for len(before) > 0 {
		select {
		case <-ctx.Done():
			return api.Daemon{}, errors.New("timed out waiting for the new process; the restart continues")
		case <-time.After(restartPollInterval):
		}

		if r, err = listMethod.Call(ctx, s.host, m.ID, name); err != nil {
			return api.Daemon{}, fmt.Errorf("wait for the new process: %w", err)
		}
		if len(r.Daemons) == 0 {
			break
		}

		switch d := r.Daemons[0]; {
		case d.State == "running" && d.PID != before[0].PID:
			return d, nil
		case (d.State == "backoff" || d.State == "failed") && !d.Since.Equal(before[0].Since):
			outcome := "failed"
			if d.LastExit == "exit status 0" {
				outcome = "exited"
			}
			return d, fmt.Errorf("the new process %s (%s); see `cohort logs %s`", outcome, cmp.Or(d.LastExit, "its guardian died"), name)
		}
	}
	return api.Daemon{}, errors.New("the node is no longer lord; run `cohort daemons` to find the daemon")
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

package daemonsvc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/rollout"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// A rollback often begins while the broken release is still failing over from node to node. A restart therefore looks for
// the next lord during its first failoverWait, every failoverPollInterval.
const (
	failoverWait         = 5 * time.Second
	failoverPollInterval = 200 * time.Millisecond
)

// restartPlan is what the selected nodes have reported about a daemon.
type restartPlan struct {
	name, node string // as in Restart

	processes            []*rollout.Process // in the order of the restart
	unreachable, skipped []api.UnreachableNode
	configured           bool     // on a node that has responded
	required             bool     // its exit stops a node
	down                 []string // the names of the nodes that such an exit may have stopped
}

// Restart restarts a daemon, or all processes of an application or mule, on each node that runs it, or only on node if that
// is not empty. See rollout.Restart for settle, and rollout.Exclusion.AnnounceRestart for pid. It returns the new processes.
func (s *Service) Restart(ctx context.Context, name, node string, settle time.Duration, pid int) (api.DaemonList, error) {
	for start := time.Now(); ; {
		plan, err := s.planRestart(ctx, name, node)
		if err != nil {
			return api.DaemonList{}, err
		}

		betweenLords := plan.configured && len(plan.processes) == 0
		wasFailing := len(plan.processes) > 0 && plan.processes[0].Daemon.Health != string(health.Healthy)
		list, err := s.runRestart(ctx, plan, settle, pid)

		failingOver := betweenLords || (wasFailing && errors.Is(err, rollout.ErrLordMoved))
		if !failingOver || node != "" || time.Since(start) > failoverWait || !clock.Sleep(ctx, failoverPollInterval) {
			return list, err
		}
	}
}

func (s *Service) planRestart(ctx context.Context, name, node string) (restartPlan, error) {
	members, err := s.members(node)
	if err != nil {
		return restartPlan{}, err
	}

	// A node that is only slow would keep its old process, so a missing reply is not enough.
	isOptional := func(m host.Member) bool { return node == "" && s.isOptional(m) }
	maySkip := func(m host.Member) bool { return isOptional(m) && (!m.Alive || m.Leaving) }
	all := listMethod.CallAll(ctx, s.host, members, name)
	for i, r := range all {
		if r.Value.Stopping { // it starts no process, so it is treated like a node that has stopped
			r.From.Leaving = r.From.Leaving || r.From.IsClient()
			all[i] = host.Reply[reply]{From: r.From, Err: errors.New("the node is stopping")}
		}
	}
	replies, unreachable, skipped := splitReplies(all, maySkip)

	plan := restartPlan{name: name, node: node, unreachable: unreachable, skipped: skipped, configured: isConfigured(replies)}
	var last []*rollout.Process
	for _, r := range replies {
		plan.required = plan.required || r.Value.Required
		for _, d := range r.Value.Daemons {
			p := &rollout.Process{NodeID: r.From.ID, NodeName: r.From.Name, Optional: isOptional(r.From), Daemon: d}
			if r.From.Self && r.Value.Required { // this node must survive a broken release to report it
				last = append(last, p)
			} else {
				plan.processes = append(plan.processes, p)
			}
		}
	}

	plan.processes = append(plan.processes, last...)
	rollout.SortFailingFirst(plan.processes)
	if plan.required {
		plan.down = downNodes(all)
	}
	return plan, nil
}

// downNodes returns the names of the nodes that may have a required daemon, but do not run it. The configuration of a node
// that is down is unknown, so it is taken to be like that of the nodes with the same role, if any has responded.
func downNodes(all []host.Reply[reply]) (names []string) {
	required := map[bool]bool{} // by Member.IsClient
	for _, r := range all {
		if r.Err == nil {
			required[r.From.IsClient()] = required[r.From.IsClient()] || r.Value.Required
		}
	}

	for _, r := range all {
		roleRequires, known := required[r.From.IsClient()]
		down := r.Err != nil && !r.From.Leaving && (roleRequires || !known)
		starting := r.Value.Required && len(r.Value.Daemons) == 0 // its service manager may be restarting it in a loop
		if down || starting {
			names = append(names, r.From.Name)
		}
	}
	return names
}

func (s *Service) runRestart(ctx context.Context, plan restartPlan, settle time.Duration, pid int) (api.DaemonList, error) {
	if len(plan.processes) == 0 {
		return api.DaemonList{}, plan.notRunning()
	}
	if len(plan.down) > 0 && settle > 0 && plan.node == "" {
		return api.DaemonList{}, api.Errorf(api.Conflict,
			"nothing was restarted, because a failure of %s stops its node, and a node is already down: %s\n"+
				"restore the previous release and start that node; --node overrides this check, and can cost the quorum",
			plan.name, strings.Join(plan.down, ", "))
	}

	withdraw, err := s.Rollouts.AnnounceRestart(ctx, s.host, cmp.Or(plan.processes[0].Daemon.Group, plan.name), pid)
	defer withdraw()
	if err != nil && settle > 0 {
		return api.DaemonList{}, err
	}

	err = rollout.Restart(ctx, restartClient{s.Node, s.host}, s.host.ID(), plan.processes, settle)
	notices := s.killNotices(ctx, plan)
	if err != nil {
		return api.DaemonList{}, plan.failure(err, notices)
	}

	list := api.DaemonList{Daemons: []api.Daemon{}, Unreachable: plan.unreachable, Skipped: plan.skipped, Notices: notices}
	for _, p := range plan.processes {
		p.Daemon.Node = p.NodeName
		lost := api.UnreachableNode{Node: p.NodeName, Error: host.ErrDown.Error()}
		if !p.Lost {
			list.Daemons = append(list.Daemons, p.Daemon)
		} else if !slices.Contains(list.Skipped, lost) {
			list.Skipped = append(list.Skipped, lost)
		}
	}
	return list, nil
}

// killNotices returns a notice for each process that the restart had to kill.
func (s *Service) killNotices(ctx context.Context, plan restartPlan) (notices []api.Notice) {
	for _, p := range plan.processes {
		if !p.Requested || p.Lost {
			continue
		}

		d := p.Daemon
		r, _ := listMethod.Call(ctx, s.host, p.NodeID, d.Name) // the node's log and the event history have the kill too
		if !slices.Contains(r.Killed, d.Name) {
			continue
		}

		text := fmt.Sprintf("%s on %s did not stop in time and was killed, so its work in progress may be lost; "+
			"raise daemons-stop-grace", d.Name, p.NodeName)
		if d.Legion != "" {
			text += ", or the stop-grace of legion-timing"
		}
		notices = append(notices, api.Notice{Kind: health.DaemonKilled, Message: text})
	}
	return notices
}

// notRunning explains why the plan has no process.
func (p restartPlan) notRunning() error {
	switch {
	case len(p.unreachable) > 0:
		return api.Errorf(api.NoQuorum, "daemon %s is not running on any reachable node; unreachable: %s", p.name, joinNames(p.unreachable))
	case !p.configured:
		return notConfigured(p.name, p.node, p.skipped)
	case p.node != "":
		return api.Errorf(api.Conflict, "daemon %s is not running on %s; a legion's daemons run on its lord", p.name, p.node)
	}
	return api.Errorf(api.NoQuorum, "daemon %s is not running on any node; run `cohort legion` to see whether its legion has a lord", p.name)
}

// restartError is a failed restart. It has the kind api.Failed, whatever the kind of its cause.
type restartError struct {
	report *api.Error
	cause  error
}

func (e restartError) Error() string { return e.report.Message }

func (e restartError) Unwrap() []error { return []error{e.report, e.cause} }

// failure adds to cause what was not restarted, and the way back.
func (p restartPlan) failure(cause error, notices []api.Notice) error {
	lines := []string{cause.Error()}
	for _, n := range notices {
		lines = append(lines, n.Message)
	}

	legion := p.processes[0].Daemon.Legion
	if names := p.notRestarted(); len(names) > 0 && legion == "" {
		lines = append(lines, "not restarted: "+strings.Join(names, ", "))
	}

	command := "`cohort daemons restart " + p.name + "`"
	steps := " and run " + command
	switch {
	case p.required:
		lines = append(lines, "an exit of "+p.name+" stops its node, whose log has the output")
		steps = ", start any node that has exited, and run " + command
	case legion != "":
		steps += ", then `cohort legion clear " + legion + "`"
	}

	lines = append(lines, "to go back, restore the previous release on every node"+steps)
	return restartError{&api.Error{Kind: api.Failed, Message: strings.Join(lines, "\n")}, cause}
}

// notRestarted names the nodes that still run all their old processes, and the old processes of the other nodes.
func (p restartPlan) notRestarted() (names []string) {
	for _, process := range p.processes {
		name := process.NodeName
		if slices.ContainsFunc(p.processes, func(o *rollout.Process) bool { return o.NodeID == process.NodeID && o.Requested }) {
			name += " (" + process.Daemon.Name + ")"
		}
		if !process.Requested && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}

	for _, u := range p.unreachable {
		names = append(names, u.Node+" (unreachable)")
	}
	return names
}

// restartClient implements rollout.RestartClient.
type restartClient struct {
	Node
	host *host.Host
}

func (c restartClient) RequestRestart(ctx context.Context, node, daemon string) (api.Daemon, error) {
	r, err := restartMethod.Call(ctx, c.host, node, daemon)
	switch _, refused := errors.AsType[*api.Error](err); {
	case refused:
		return api.Daemon{}, err
	case err != nil:
		return api.Daemon{}, fmt.Errorf("%w; the restart may still happen", err)
	case len(r.Daemons) == 0:
		return api.Daemon{}, fmt.Errorf("the daemon is not running there; its configuration has changed, or %w", rollout.ErrLordMoved)
	}
	return r.Daemons[0], nil
}

package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// ErrLordMoved is wrapped by the error of a restart if the node's epoch as lord ended meanwhile.
var ErrLordMoved = errors.New("the node is no longer lord")

// Process is one daemon on one node, and the result of its restart.
type Process struct {
	NodeID   string
	NodeName string
	Optional bool       // the node is a client, without which the restart may continue
	Daemon   api.Daemon // its last known state

	Requested bool // the restart was requested, and may have happened
	Lost      bool // the optional node stopped or went down, and the release does not seem to be the cause
}

// RestartClient reaches all nodes of a cluster by their IDs.
type RestartClient interface {
	statusClient
	// RequestRestart begins to restart a daemon, and returns its state before the restart.
	RequestRestart(ctx context.Context, node, daemon string) (api.Daemon, error)
}

// SortFailingFirst moves the processes that do not work to the front. A restart cannot harm them, and the repetition of a
// failed restart must stop at the same node. A daemon in a crash loop is briefly healthy, so its failed runs count too.
func SortFailingFirst(all []*Process) {
	rank := func(p *Process) int {
		switch {
		case !isServing(p.Daemon):
			return 0
		case p.Daemon.FailedRuns > 0:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(all, func(a, b *Process) int { return rank(a) - rank(b) })
}

// Restart restarts the processes in order, and updates their fields. After each, it waits until all new processes have
// been healthy for the settle time, and it stops at the first failure. If settle is 0, it waits only for each new
// process, and continues after a failure. local is the ID of this node.
func Restart(ctx context.Context, client RestartClient, local string, all []*Process, settle time.Duration) error {
	r := restart{client: client, gate: settleGate{settle: settle}}
	r.clients = &clientTracker{source: client, gate: &r.gate, local: local}
	for _, p := range all {
		if r.nodeOf(p) == nil {
			r.nodes = append(r.nodes, NodeResult{Node: p.NodeName, ID: p.NodeID, client: p.Optional})
		}
	}

	var failures []error
	for _, p := range all {
		if r.nodeOf(p).Down {
			continue
		}

		err := r.takeTurn(ctx, p)
		if err == nil {
			continue
		}
		if ctx.Err() != nil {
			err = errors.New("the request was interrupted, or the node that received it is stopping; see its log")
		}

		failures = append(failures, fmt.Errorf("restart %s on %s: %w", p.Daemon.Name, p.NodeName, err))
		if settle > 0 || ctx.Err() != nil {
			break
		}
	}

	for _, p := range all {
		p.Lost = r.nodeOf(p).Down
	}
	return errors.Join(failures...)
}

// restart is the state of one call of Restart.
type restart struct {
	client  RestartClient
	gate    settleGate
	clients *clientTracker
	nodes   []NodeResult
}

// nodeOf returns the node of p, or nil.
func (r *restart) nodeOf(p *Process) *NodeResult {
	if i := slices.IndexFunc(r.nodes, func(n NodeResult) bool { return n.ID == p.NodeID }); i >= 0 {
		return &r.nodes[i]
	}
	return nil
}

// takeTurn restarts p, and waits until the next process may follow. Like a rollout, it continues without a lost client.
func (r *restart) takeTurn(ctx context.Context, p *Process) error {
	err := r.replace(ctx, p)
	if err == nil {
		err = r.gate.wait(ctx, r.clients)
	}

	for err != nil {
		if f, ok := errors.AsType[*fault](err); ok && f.absent == "" {
			return err
		}
		if lossErr := r.clients.dropLost(ctx, r.nodes, p.NodeID); lossErr != nil {
			return lossErr
		}
		if !isCausedByLostClient(err, r.nodes, p.NodeID) {
			return err
		}
		err = r.gate.wait(ctx, r.clients)
	}
	return nil
}

// replace requests the restart of p, waits until a new process runs or has exited, and adds it to the gate.
func (r *restart) replace(ctx context.Context, p *Process) error {
	before, err := waitForResponse(ctx, r.clients, p.NodeID)
	if err := cmp.Or(ctx.Err(), err); err != nil {
		return err
	}

	n := r.nodeOf(p)
	if !n.hasChange() {
		n.changedAt = time.Now()
		n.incarnation = before.Incarnation
		n.pid = before.PID
	}

	old, err := r.client.RequestRestart(ctx, p.NodeID, p.Daemon.Name)
	if err != nil {
		return err
	}
	p.Requested = true
	p.Daemon = old

	changed := changedNode{id: p.NodeID, before: before, restarted: &p.Daemon}
	if err := r.waitForNewRun(ctx, changed); err != nil {
		return err
	}

	n.applied = true
	r.gate.nodes = append(r.gate.nodes, changed)
	if r.gate.settle == 0 && p.Daemon.State != "running" {
		return &fault{text: fmt.Sprintf("the new process exited (%s)", cmp.Or(p.Daemon.LastExit, "its guardian died"))}
	}
	return nil
}

// waitForNewRun waits until the process of n.restarted has been replaced. The old one gets as long as a stop may take.
func (r *restart) waitForNewRun(ctx context.Context, n changedNode) error {
	d := n.restarted
	old := *d
	timeout := api.HandoverTimeout + n.before.LongestStop
	for start := time.Now(); time.Since(start) < timeout; {
		if !clock.Sleep(ctx, reloadPollInterval) {
			return ctx.Err()
		}

		s, err := waitForResponse(ctx, r.clients, n.id)
		if err != nil {
			return n.notResponding(err)
		}
		if f := cmp.Or(n.inspectNode(s), refreshDaemon(d, s)); f != nil && f.final {
			return f
		}

		exited := (d.State == "backoff" || d.State == "failed") && !d.Since.Equal(old.Since)
		if exited || (d.State == "running" && d.PID != old.PID) {
			return nil
		}
	}
	return &fault{text: fmt.Sprintf("no new process has started after %v; the daemon's state is %s", timeout, d.State)}
}

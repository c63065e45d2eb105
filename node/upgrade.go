package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/upgrade"
	"github.com/cohortd/cohort/legion"
)

// settlePatience is how long an upgrade waits for lordship that is just beginning or ending.
const settlePatience = 15 * time.Second

// relay is a Guard whose wards can go from one program of the node to the next.
type relay interface {
	legion.Guard
	Leave(legion string, epoch uint64) (*daemons.Handoff, error)
	Adopt(h daemons.Handoff) (ward legion.Ward, legion string, epoch uint64, err error)
}

var errUpgrading = &api.Error{Kind: api.Conflict, Text: "an upgrade is under way already"}

// Reload has the node read its ini again. An upgrade that is under way may have read it too early, so its end is waited for, and
// so are daemons that the reload before has ended, which may take longer than an upgrade waits.
// Once another program is to go on, the answer is daemons.ErrNotBegun: that one has to read it again.
func (n *Node) Reload(ctx context.Context) error {
	for n.next.Load() == nil {
		if n.stops() == "" {
			if _, err := (admin{n}).Upgrade(ctx, api.UpgradeRequest{Reload: true}); !errors.Is(err, errUpgrading) {
				return err
			}
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return daemons.ErrNotBegun
		}
	}
	return daemons.ErrNotBegun
}

// Upgrade has another program go on as this node. Once it has answered without an error, Run is about to end.
func (a admin) Upgrade(ctx context.Context, r api.UpgradeRequest) (api.Upgrading, error) {
	n := a.n
	if !n.upgrading.TryLock() {
		return api.Upgrading{}, errUpgrading
	}
	next, to, err := n.prepare(ctx, r)
	if err != nil {
		n.upgrading.Unlock()
		return api.Upgrading{}, &api.Error{Kind: api.Conflict, Text: fmt.Sprintf("nothing was changed: %v", err)}
	}
	if r.Reload {
		n.log.Info("the ini is read again")
	} else {
		n.log.Info("another program takes over", "version", to, "binary", next.Name())
	}
	n.stopped = n.deps.Clock.Now()
	n.next.Store(next)
	n.leave() // upgrading stays locked: there is nothing more to begin
	return api.Upgrading{Node: n.cfg.Node, From: n.deps.Version, To: to, Binary: next.Name()}, nil
}

// prepare does all that can fail, as far as that is possible.
func (n *Node) prepare(ctx context.Context, r api.UpgradeRequest) (next *upgrade.Binary, version string, err error) {
	if len(n.deps.Args) == 0 {
		return nil, "", errors.New("only a node that `cohort run` runs can be upgraded")
	}
	if r.Reload && r.Binary != "" {
		return nil, "", errors.New("a reload takes no other program")
	}
	if next, err = upgrade.OpenBinary(r); err != nil {
		return nil, "", err
	}
	if version, err = next.Version(ctx); err == nil {
		err = next.Check(ctx, n.cfg, n.deps.Process, n.deps.Args)
	}
	if err == nil {
		err = n.settle(ctx)
	}
	if err == nil {
		err = n.keep()
	}
	if err != nil {
		next.Close()
		return nil, "", err
	}
	return next, version, nil
}

// settle waits until nothing is under way that only this program can finish.
func (n *Node) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settlePatience)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		why := n.busy()
		if why == "" {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errors.New(why)
		}
	}
}

func (n *Node) busy() string {
	switch {
	case !n.up.Load():
		return "the node is just starting"
	case n.ending.Load():
		return "the node is stopping"
	case n.control.ClusterID() == "" && n.id.Cluster() == "":
		return "the node is in no cluster yet"
	}
	if why := n.stops(); why != "" {
		return why
	}
	for _, l := range n.legions {
		if why := l.View().Busy(); why != "" {
			return fmt.Sprintf("legion %s: %s", l.Name(), why)
		}
	}
	if n.lordships(n.id.ID) > 0 && n.control.Leader() == "" {
		return "the control group has no leader: a lease could not be renewed in time"
	}
	return ""
}

// stops says which daemons are being stopped, in the time that the ini gives them.
func (n *Node) stops() string {
	switch {
	case n.dismissing.Load() > 0:
		return "the daemons of a legion that left the ini are being stopped"
	case n.own != nil && n.own.Stopping():
		return "daemons that left the ini, or changed in it, are being stopped"
	}
	return ""
}

// keep makes every part leave what it has when it ends. What can fail comes first and changes nothing.
func (n *Node) keep() error {
	h := &upgrade.Handoff{}
	if err := n.lendFiles(h); err != nil {
		h.Close()
		return err
	}
	n.handoff = h
	if n.cluster != nil {
		n.cluster.Keep()
	}
	for _, l := range n.legions {
		l.Keep()
	}
	if n.own != nil {
		n.own.Keep()
	}
	n.crons.Keep() // before jobs, or it would begin what is not run
	n.jobs.Keep()
	n.gateway.Keep()
	return nil
}

// lendFiles takes copies of what is closed when its part ends.
func (n *Node) lendFiles(h *upgrade.Handoff) (err error) {
	if h.Lock, err = upgrade.DupFile(n.id.Lock()); err != nil {
		return fmt.Errorf("keep the data directory: %w", err)
	}
	if n.cluster != nil {
		tcp, udp, err := n.cluster.Sockets()
		if err == nil {
			var errs [2]error
			h.TCP, errs[0] = upgrade.TransferFile(tcp)
			h.UDP, errs[1] = upgrade.TransferFile(udp)
			err = errors.Join(errs[:]...)
		}
		if err != nil {
			return fmt.Errorf("keep the cluster's port: %w", err)
		}
	}
	if n.admin != nil {
		f, err := api.Keep(n.admin)
		if err != nil {
			return err
		}
		if h.Admin, err = upgrade.TransferFile(f); err != nil {
			return fmt.Errorf("keep the admin socket: %w", err)
		}
	}
	return n.lendMules(h)
}

// collect gathers what the parts have left, once all have ended.
func (n *Node) collect(next *upgrade.Binary) (h *upgrade.Handoff, err error) {
	h, n.handoff = n.handoff, nil
	defer func() {
		if err != nil {
			h.Close()
		}
	}()
	h.Version, h.Count, h.Node = n.deps.Version, n.count+1, n.cfg.Node
	h.SetNext(next, n.cfg.Texts)
	h.ID, h.Boot, h.Began, h.Stopped = n.id.ID, n.id.Boot(), n.began, n.stopped
	h.Keys, h.Ending = n.keys.Roots(), n.lost.Load()
	h.Draining, h.Control, h.Cache = n.draining.Load(), n.control.Sequence(), n.cache.Sequence()
	if n.cluster != nil {
		h.Self = n.cluster.Self().Addr
		for _, m := range n.cluster.Members() {
			if m.ID != n.id.ID && m.Alive {
				h.Peers = append(h.Peers, m.Addr)
			}
		}
	}
	for _, f := range n.alarmFiles {
		h.Alarms = append(h.Alarms, f.FD)
	}
	h.HTTP = map[string]int{}
	for addr, f := range n.gateway.Sockets() {
		fd, err := upgrade.TransferFile(f)
		if err != nil {
			return h, fmt.Errorf("keep %s: %w", addr, err)
		}
		h.HTTP[addr] = fd
	}
	n.collectMessages(h)
	h.Subscribed = n.origins.Subscribed()
	if err := n.collectGuardians(h); err != nil {
		return h, err
	}
	h.Left = n.deps.Clock.Now()
	return h, nil
}

// collectGuardians leaves no guardian behind: each is handed on, or is gone.
func (n *Node) collectGuardians(h *upgrade.Handoff) error {
	var all []*daemons.Handoff
	if n.own != nil {
		all = append(all, n.own.Handoffs()...)
	}
	h.Legions = map[string]*legion.Handoff{}
	if n.resumed != nil { // a legion may be back in a later ini, and what this boot has said of it still counts
		for name, was := range n.resumed.Legions {
			h.Legions[name] = &legion.Handoff{Sequence: was.Sequence, Over: max(was.Over, was.Epoch)}
		}
	}
	for _, l := range n.legions {
		left := l.Handoff()
		if left == nil {
			return fmt.Errorf("legion %s left nothing", l.Name())
		}
		h.Legions[l.Name()] = left
		if left.Epoch == 0 {
			continue
		}
		g, err := n.relay.Leave(l.Name(), left.Epoch)
		if err != nil {
			n.log.Warn("lordship is not handed on", "legion", l.Name(), "epoch", left.Epoch, "err", err)
			left.Over, left.Epoch = left.Epoch, 0
			continue
		}
		all = append(all, g)
	}
	var errs []error
	for _, g := range all {
		fd, err := upgrade.TransferFile(g.Control)
		h.Guardians = append(h.Guardians, upgrade.Guardian{State: g.State, Control: fd, Jobs: g.Jobs})
		errs = append(errs, err)
	}
	return errors.Join(append(errs, n.collectJobs(h))...)
}

// resume takes over what an earlier program of this boot has left, all of it or nothing: then this is a new boot, and what
// hangs on the files that are closed now ends by itself.
func (n *Node) resume(h *upgrade.Handoff) error {
	err := h.Err()
	if err == nil && n.relay == nil {
		err = errors.New("this program knows nothing of guardians")
	}
	if err == nil {
		err = n.adopt(h)
	}
	if err == nil {
		err = n.resumeIdentity(h)
	}
	if err != nil {
		n.disown()
		h.Close()
		return err
	}
	n.resumed, n.count, n.began = h, h.Count, h.Began
	n.draining.Store(h.Draining)
	n.dismissing.Store(int32(len(n.dismissed())))
	n.upgrade.Store(&api.Upgrade{Count: h.Count, From: h.Version})
	n.gateway.Adopt(h.TakeSockets())
	return nil
}

func (n *Node) resumeIdentity(h *upgrade.Handoff) error {
	lock := upgrade.TakeFile(&h.Lock, "lock")
	id, err := cluster.ResumeIdentity(n.cfg.Data, lock, h.ID, h.Boot)
	if err != nil {
		lock.Close() //nolint:errcheck // there may be none
		return err
	}
	n.id = id
	return nil
}

// disown lets go of all guardians that were adopted, which takes this node for dead then.
func (n *Node) disown() {
	var all []*daemons.Handoff
	for _, w := range n.adopted {
		if g, err := n.relay.Leave(w.legion, w.epoch); err == nil {
			all = append(all, g)
		}
	}
	for _, own := range slices.Concat(n.ownAdopted, n.jobsAdopted) {
		if g, err := own.Leave(); err == nil {
			all = append(all, g)
		}
	}
	for _, g := range all {
		if g.Control != nil {
			g.Control.Close()
		}
	}
	n.adopted, n.ownAdopted, n.jobsAdopted, n.disowned = nil, nil, nil, daemons.Inherited()
}

// adoptedWard is what one epoch runs, from an earlier program.
type adoptedWard struct {
	legion.Ward
	legion string
	epoch  uint64
}

// adopt makes handles of all guardians, and looks that each has its epoch and each epoch one.
func (n *Node) adopt(h *upgrade.Handoff) error {
	want := map[string]uint64{}
	for name, l := range h.Legions {
		if l.Epoch != 0 {
			want[name] = l.Epoch
		}
	}
	for i := range h.Guardians {
		if w, name, epoch, err := n.relay.Adopt(h.Guardians[i].Take()); err != nil {
			return err
		} else if name != "" {
			n.adopted = append(n.adopted, adoptedWard{w, name, epoch})
			if want[name] != epoch {
				return fmt.Errorf("a guardian runs epoch %d of legion %s, and the handoff has %d", epoch, name, want[name])
			}
			delete(want, name)
		}
	}
	if len(want) > 0 {
		return fmt.Errorf("no guardian of %v", slices.Sorted(maps.Keys(want)))
	}
	return n.adoptJobs(h)
}

// wardOf is what an earlier program has left for a legion; nil if that is nothing.
func (n *Node) wardOf(name string) legion.Ward {
	for _, w := range n.adopted {
		if w.legion == name {
			return w.Ward
		}
	}
	return nil
}

// dismissed are epochs of legions that the ini does not have any more.
func (n *Node) dismissed() []adoptedWard {
	return slices.DeleteFunc(slices.Clone(n.adopted), func(w adoptedWard) bool {
		return slices.ContainsFunc(n.cfg.Legions, func(l legion.Config) bool { return l.Name == w.legion })
	})
}

// dismiss ends them to plan and gives the leases back. Nobody renews these any more, so it takes no longer than that allows.
func (n *Node) dismiss(ctx context.Context, ready func()) error {
	ready()
	all := n.dismissed()
	for _, w := range all {
		n.log.Info("legion is not in the ini any more, stopping what its lord ran", "legion", w.legion, "epoch", w.epoch)
		w.Stop(0)
	}
	for _, w := range all {
		<-w.Down()
		if w.Outcome().Undone {
			n.release(ctx, w.legion, w.epoch)
		}
		n.dismissing.Add(-1)
	}
	<-ctx.Done()
	return nil
}

func (n *Node) release(ctx context.Context, name string, epoch uint64) {
	cmd := lord.Release(name, epoch, n.id.Boot(), lord.Planned)
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // by then it has run out
	defer cancel()
	for ctx.Err() == nil {
		attempt, stop := context.WithTimeout(ctx, time.Second)
		r, err := n.control.Do(attempt, cmd)
		stop()
		if err == nil && (r.Code == op.OK || r.Code == op.Refused) {
			return
		}
		pause(ctx)
	}
}

// upgradeStatus is how the last upgrade went; nil if there was none. It is over when nothing of it is under way any more,
// and this node takes part in everything again.
func (n *Node) upgradeStatus() *api.Upgrade {
	u := n.upgrade.Load()
	if u == nil || !u.Ready || n.busy() == "" && n.control.Leader() != "" && n.cache.Leader() != "" {
		return u
	}
	now := *u
	now.Ready = false
	return &now
}

// wentOn is the log's and the status's word on how the upgrade went. It comes when all parts are ready.
func (n *Node) wentOn() {
	h := n.resumed
	if h.Failed != "" {
		n.log.Error("the other program could not be started, this one goes on", "err", h.Failed)
	}
	now := n.deps.Clock.Now()
	n.upgrade.Store(&api.Upgrade{Count: h.Count, From: h.Version, Gap: now.Longest(h.Stopped), Ready: true, Changed: n.retired})
	n.log.Info("upgraded", "from", h.Version, "to", n.deps.Version, "gap", now.Longest(h.Stopped), "stopping", h.Left.Longest(h.Stopped),
		"starting", now.Longest(h.Left), "legions", len(n.adopted)-len(n.dismissed()), "daemons", len(h.Guardians))
}

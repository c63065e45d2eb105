package node

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/legion"
)

// guardianSet fits guardian processes to what a legion asks for: a ward for each epoch, with the daemons that the
// ini gives the legion.
type guardianSet struct {
	node *Node

	mu      sync.Mutex
	running map[*daemons.Guardian]struct{}
}

func newGuardianSet(n *Node) *guardianSet {
	return &guardianSet{node: n, running: map[*daemons.Guardian]struct{}{}}
}

// Start starts the guardian of one epoch.
func (g *guardianSet) Start(c legion.Charge) (legion.Ward, error) {
	n := g.node
	charge := g.spec(c)
	guardian, err := daemons.Start(charge, n.deps.Binary, n.log.With("legion", c.Legion, "epoch", c.Epoch))
	if err != nil {
		return nil, err
	}
	g.add(guardian)
	return guardianWorkload{guardian}, nil
}

func (g *guardianSet) spec(c legion.Charge) daemons.Charge {
	n := g.node
	charge := daemons.Charge{
		Legion: c.Legion, Epoch: c.Epoch, Node: n.cfg.Node, Boot: n.id.Boot(), Since: c.Since,
		LordHooks: c.LordHooks, UnlordHooks: c.UnlordHooks, HookTimeout: c.HookTimeout,
		Timing: daemons.Timing{
			Lease: c.Numbers.Lease, Soft: c.Numbers.Soft, Kill: c.Numbers.Kill, Grace: c.Numbers.Grace,
			StopGrace: c.Numbers.StopGrace, Wait: c.Numbers.Wait(),
		},
		Ticket: c.Ticket, Voters: n.voterAddresses(), StateDir: n.guardianDir(),
	}
	for _, d := range n.cfg.Daemons {
		if d.Legion == c.Legion {
			charge.Daemons = append(charge.Daemons, d)
		}
	}
	return charge
}

func (g *guardianSet) add(guardian *daemons.Guardian) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running[guardian] = struct{}{}
}

// Leave hands a guardian on to another program. One that ends instead is waited for.
func (g *guardianSet) Leave(legion string, epoch uint64) (*daemons.Handoff, error) {
	for _, guardian := range g.all() {
		if guardian.Legion() != legion || guardian.Epoch() != epoch {
			continue
		}
		h, err := guardian.Leave()
		if err != nil {
			<-guardian.Down()
			return nil, err
		}
		g.mu.Lock()
		delete(g.running, guardian)
		g.mu.Unlock()
		return h, nil
	}
	return nil, errors.New("no guardian runs it")
}

// Adopt takes over a guardian of an earlier program. That of a daemon of no legion has no ward.
func (g *guardianSet) Adopt(h daemons.Handoff) (legion.Ward, string, uint64, error) {
	n := g.node
	guardian, err := daemons.Adopt(h, n.deps.Binary, n.log)
	if err != nil {
		return nil, "", 0, err
	}
	if guardian.Legion() == "" {
		n.upgrader.adoptedDaemons = append(n.upgrader.adoptedDaemons, guardian)
		return nil, "", 0, nil
	}
	g.add(guardian)
	return guardianWorkload{guardian}, guardian.Legion(), guardian.Epoch(), nil
}

// matchesConfig says whether a ward runs what the ini has for its legion now.
func (g *guardianSet) matchesConfig(w guardianWorkload, cfg legion.Config) bool {
	cfg = cfg.WithDefaults()
	return w.Runs(g.spec(legion.Charge{
		Legion: cfg.Name, Numbers: cfg.Numbers, LordHooks: cfg.Lord, UnlordHooks: cfg.Unlord, HookTimeout: cfg.HookTimeout,
	}))
}

// updateVoters has every guardian know where the voters are now: when this process is dead nobody else can.
func (g *guardianSet) updateVoters() {
	addrs := g.node.voterAddresses()
	for _, guardian := range g.all() {
		guardian.SetVoters(addrs)
	}
}

// all are the guardians that have not ended.
func (g *guardianSet) all() []*daemons.Guardian {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.running, func(guardian *daemons.Guardian, _ struct{}) bool {
		select {
		case <-guardian.Down():
			return true
		default:
			return false
		}
	})
	return slices.Collect(maps.Keys(g.running))
}

// guardianWorkload is a guardian in the words of a legion.
type guardianWorkload struct{ *daemons.Guardian }

func (w guardianWorkload) Outcome() legion.Outcome {
	o := w.Guardian.Outcome()
	return legion.Outcome{HookFailed: o.HookFailed, Undone: o.Undone}
}

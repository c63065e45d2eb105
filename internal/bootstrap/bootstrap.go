// Package bootstrap forms a new cluster once cluster-expect nodes see each other, and records the cluster ID in the data
// directory of every node that joins. It also explains to the operator why a node is still waiting for a cluster.
package bootstrap

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/atomicfile"
	"github.com/cohortd/cohort/internal/cluster"
)

// votersFile notes whom this node founds a cluster with, before it does. Only the founder has one, and
// only until both groups exist: founding twice with the same voters is founding once.
const votersFile = "founding.json"

// Bootstrapper brings one node into a cluster. Set all fields before calling a method, and do not change them afterwards.
type Bootstrapper struct {
	Config   cluster.Config
	Dir      string // data directory
	Memory   bool   // write no files; for tests
	Identity *cluster.Identity
	Cluster  *cluster.Cluster // nil for a standalone node
	Control  *cachefsm.Group
	Cache    *cachefsm.Group
	Log      *slog.Logger

	// Alive returns the reachable members, including this node, by ID.
	Alive func() map[string]cluster.Member
	// Names returns the sorted names of the nodes with the given IDs.
	Names func(ids []string) []string
}

// newClusters makes a new cluster out of nodes that have none, once enough of them see each other, and
// tells the others how far this node is with it, until it is in one. A cluster that exists is never begun
// again: the data directory decides.
func (b *Bootstrapper) Run(ctx context.Context, ready func()) error {
	ready()
	if err := b.resumeInterrupted(); err != nil {
		return err
	}
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	var wait waitLogger
	for {
		wait.update(b)
		var changed <-chan struct{}
		if b.Cluster != nil {
			changed = b.Cluster.Changed()
		}
		joined, err := b.step(ctx)
		if err != nil && ctx.Err() == nil {
			return err
		}
		if joined {
			<-ctx.Done()
			return nil
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// waitLogger has the log say what a node without a cluster waits for, once that has stayed the same for a while.
type waitLogger struct {
	reason string
	since  time.Time
	logged bool
}

// waitLogDelay is how long: nodes that start together find each other sooner.
const waitLogDelay = 5 * time.Second

func (w *waitLogger) update(b *Bootstrapper) {
	if reason := b.WaitReason(); reason != w.reason {
		*w = waitLogger{reason: reason, since: time.Now()}
	}
	if w.reason != "" && !w.logged && time.Since(w.since) >= waitLogDelay {
		b.Log.Warn("no cluster yet", "why", w.reason)
		w.logged = true
	}
}

// step takes one step. It says true once this node is in a cluster and the others know.
func (b *Bootstrapper) step(ctx context.Context) (joined bool, err error) {
	if err := b.syncClusterID(ctx); err != nil {
		return false, err
	}
	fresh := b.IsNew()
	joined = !fresh && b.Identity.ClusterID != ""
	if b.Cluster == nil {
		if fresh {
			return false, b.createCluster([]string{b.Identity.ID})
		}
		return joined, nil
	}
	self, all := b.candidates(fresh)
	if m := b.Cluster.Self().Meta; m.Fresh != fresh || m.ClusterID != b.Identity.ClusterID || m.Sees != self.Sees {
		b.Cluster.SetMeta(func(m *cluster.Meta) { m.Fresh, m.ClusterID, m.Sees = fresh, b.Identity.ClusterID, self.Sees })
	}
	if voters, ok := cachefsm.ShouldBootstrap(self, all, b.Config.Expect); ok && !b.Config.MaySplit() {
		b.Log.Info("founding the cluster", "voters", b.Names(voters))
		return false, b.createCluster(voters)
	}
	return joined, nil
}

// fresh says that this node is in no cluster: it has no log and nobody has counted it in.
func (b *Bootstrapper) IsNew() bool {
	voters, others := b.Control.Members()
	return b.Identity.ClusterID == "" && !b.Control.HasState() && len(voters)+len(others) == 0
}

// syncClusterID keeps the id of the cluster: the leader has one agreed, and whoever applies it notes it for good.
func (b *Bootstrapper) syncClusterID(ctx context.Context) error {
	committed := b.Control.ClusterID()
	if _, leads := b.Control.Leading(); committed == "" && leads {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		var err error
		if committed, err = b.Control.Identify(ctx, NewClusterID()); err != nil {
			return nil //nolint:nilerr // the next leader asks again
		}
	}
	if committed == "" || committed == b.Identity.ClusterID {
		return nil
	}
	b.Log.Info("in the cluster", "cluster", committed)
	return b.Identity.SetClusterID(committed)
}

// waiting says why this node is in no cluster yet; empty if it is in one, or will be in a moment.
func (b *Bootstrapper) WaitReason() string {
	voters, others := b.Control.Members()
	if b.Cluster == nil || b.Control.ClusterID() != "" || b.Control.HasState() || len(voters)+len(others) > 0 {
		return ""
	}
	return waitReason(b.Config, slices.Collect(maps.Values(b.Alive())))
}

// waitReason is the decision of cachefsm.ShouldBootstrap in words, for nodes that are in no cluster. alive holds this one, too.
func waitReason(cfg cluster.Config, alive []cluster.Member) string {
	slices.SortFunc(alive, func(a, b cluster.Member) int { return strings.Compare(a.Name, b.Name) })
	var present []string
	for _, m := range alive {
		switch {
		case m.Meta.ClusterID != "":
			return fmt.Sprintf("%s is in one and has yet to let this node in", m.Name)
		case m.Meta.Client:
			continue
		case cfg.Expect > 0 && m.Meta.Expect != cfg.Expect:
			return fmt.Sprintf("cluster-expect is %d here and %d on %s: it must be the same", cfg.Expect, m.Meta.Expect, m.Name)
		}
		present = append(present, m.Name)
	}
	switch {
	case cfg.MaySplit():
		return fmt.Sprintf("cluster-expect is %d, and cluster-join has %d addresses: write how many nodes there are", cfg.Expect, len(cfg.Join))
	case cfg.Client || cfg.Expect == 0:
		return "this node begins none, and waits for one that others have begun"
	case len(present) < cfg.Expect:
		return fmt.Sprintf("it takes %d nodes (cluster-expect); here: %s", cfg.Expect, strings.Join(present, " "))
	}
	return "the nodes are agreeing on who begins it"
}

// ReloadGrace is how long it may take until all nodes have read an ini that was changed.
const ReloadGrace = time.Minute

// compareInis warns when cluster-expect is not the same everywhere, or more than there are nodes, for long. A legion wants the votes
// of most of them: it would depend on who leads the control group whether there is a lord, or on every single node.
func (b *Bootstrapper) WatchExpect(ctx context.Context, ready func()) error {
	ready()
	local := b.Config.Expect
	mismatches := map[string]int{} // rounds in which it was
	tick := time.NewTicker(ReloadGrace / 2)
	defer tick.Stop()
	check := func(what string, is bool, text string, with ...any) {
		if !is {
			delete(mismatches, what)
		} else if mismatches[what]++; mismatches[what] == 3 {
			b.Log.Warn(text, append(with, "here", local)...)
		}
	}
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		for id, m := range b.Alive() {
			check(id, !m.Meta.Client && m.Meta.Expect != local && m.Meta.Expect*local != 0, "cluster-expect differs from another node's: make them the same", "other", m.Name, "there", m.Meta.Expect)
		}
		voters, others := b.Control.Members()
		nodes := len(voters) + len(others)
		check("", nodes > 0 && local > nodes, "cluster-expect is more than there are nodes: start the others, or lower it on all, for else one lost node may cost the lord", "nodes", nodes)
	}
}

// candidates are the live nodes in the words of the decision who begins a cluster.
func (b *Bootstrapper) candidates(fresh bool) (self cachefsm.Candidate, all []cachefsm.Candidate) {
	alive := b.Alive()
	sees := cachefsm.MemberSet(slices.Collect(maps.Keys(alive)))
	for _, m := range alive {
		c := cachefsm.Candidate{
			ID: m.ID, Expect: m.Meta.Expect, Fresh: m.Meta.Fresh, ClusterID: m.Meta.ClusterID, Client: m.Meta.Client, Sees: m.Meta.Sees,
		}
		if m.ID == b.Identity.ID {
			c.Fresh, c.ClusterID, c.Sees = fresh, b.Identity.ClusterID, sees
			self = c
		}
		all = append(all, c)
	}
	return self, all
}

// createCluster begins both groups with the given voters.
func (b *Bootstrapper) createCluster(voters []string) error {
	slices.Sort(voters)
	if !b.Memory {
		data, err := json.Marshal(voters)
		if err != nil {
			return err
		}
		if err := atomicfile.Write(filepath.Join(b.Dir, votersFile), data); err != nil {
			return fmt.Errorf("note the founding of the cluster: %w", err)
		}
	}
	return b.bootstrapGroups(voters)
}

// resumeInterrupted does what a founder that was interrupted had left to do, unless the others have begun
// without it: then it joins them like anybody else.
func (b *Bootstrapper) resumeInterrupted() error {
	if b.Memory {
		return nil
	}
	path := filepath.Join(b.Dir, votersFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if b.Identity.ClusterID == "" && !b.Control.HasState() && b.othersHaveCluster() {
		return os.Remove(path)
	}
	voters, err := parseVoters(data)
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return b.bootstrapGroups(voters)
}

// parseVoters reads the note of a founding. Half a list would found another cluster than the one that was meant.
func parseVoters(b []byte) (voters []string, err error) {
	if err := json.Unmarshal(b, &voters); err != nil {
		return nil, err
	}
	for i, id := range voters {
		if id == "" || strings.ContainsFunc(id, unicode.IsSpace) || slices.Contains(voters[:i], id) {
			return nil, fmt.Errorf("%q is no node, or stands there twice", id)
		}
	}
	if len(voters) == 0 {
		return nil, errors.New("it names nobody")
	}
	return voters, nil
}

func (b *Bootstrapper) othersHaveCluster() bool {
	for id, m := range b.Alive() {
		if id != b.Identity.ID && m.Meta.ClusterID != "" {
			return true
		}
	}
	return false
}

func (b *Bootstrapper) bootstrapGroups(voters []string) error {
	for _, g := range []*cachefsm.Group{b.Control, b.Cache} {
		if err := g.Bootstrap(voters); err != nil {
			return fmt.Errorf("found the cluster: %w", err)
		}
	}
	if b.Memory {
		return nil
	}
	if err := os.Remove(filepath.Join(b.Dir, votersFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// NewClusterID is a random id in the form of RFC 9562, version 4.
func NewClusterID() string {
	var b [16]byte
	rand.Read(b[:]) //nolint:errcheck // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

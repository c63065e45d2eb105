package harness

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// Cluster is a cluster of real node processes. An environment tag identifies every process that they start,
// directly or indirectly.
type Cluster struct {
	T      *testing.T
	Dir    string  // working directory of the nodes
	File   string  // their configuration file
	EnvTag string  // NAME=value
	Nodes  []*Node // Node.Start derives cluster-join and cluster-expect from this list
}

// NewCluster writes the configuration and prepares n nodes without starting them. If extra is not nil, it returns
// additional options for node i.
func NewCluster(t *testing.T, n int, ini string, extra func(i int) []string) *Cluster {
	t.Helper()
	testenv.DependOnSources(t)
	c := &Cluster{T: t, Dir: t.TempDir()}
	c.EnvTag = "E2E_CLUSTER=" + filepath.Base(filepath.Dir(c.Dir)) + "-" + strconv.Itoa(os.Getpid())
	c.File = filepath.Join(c.Dir, "node.ini")
	WriteFile(t, c.File, ini)
	WriteFile(t, filepath.Join(c.Dir, "secret"), strings.Repeat("0123456789abcdef", 4))
	memory := MemoryDir(t)

	for i := range n {
		p := &Node{Name: fmt.Sprintf("n%d", i+1), Cluster: c}
		p.Data = filepath.Join(memory, p.Name)
		p.Gossip, p.HTTP = testenv.FreeAddr(t), testenv.FreeAddr(t)
		if extra != nil {
			p.Args = extra(i)
		}
		c.Nodes = append(c.Nodes, p)
	}
	t.Cleanup(func() {
		if t.Failed() {
			for _, p := range c.Nodes {
				if p.Log != nil {
					t.Logf("log of %s:\n%s", p.Name, p.Log.Tail(12000))
				}
			}
		}
		c.KillProcesses()
	})
	return c
}

// StartAll starts every node, without waiting for it.
func (c *Cluster) StartAll() {
	c.T.Helper()
	for _, p := range c.Nodes {
		p.Start()
	}
}

// WaitReady waits until every running node knows all members, sees a leader in both raft groups and accepts HTTP
// connections.
func (c *Cluster) WaitReady() {
	c.T.Helper()
	WaitUntil(c.T, "all nodes ready", func() bool {
		for _, p := range c.Nodes {
			if !p.Running() {
				continue
			}
			s, err := p.Status()
			if err != nil || len(s.Members) < len(c.Nodes) || len(s.RaftGroups) != 2 {
				return false
			}

			for _, g := range s.RaftGroups {
				if g.Leader == "" {
					return false
				}
			}

			if p.HTTP == "" {
				continue
			}
			conn, err := net.DialTimeout("tcp", p.HTTP, time.Second)
			if err != nil {
				return false
			}
			conn.Close()
		}
		return true
	})
}

// Lord returns the node that reports being lord of the first legion, or nil. Two simultaneous lords fail the test.
func (c *Cluster) Lord() *Node {
	c.T.Helper()
	var lord *Node
	for _, p := range c.Nodes {
		if !p.Running() {
			continue
		}
		s, err := p.Status()
		if err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
			if lord != nil {
				// The two status calls were not simultaneous, so the first lord may have handed over in between.
				if again, err := lord.Status(); err == nil && len(again.Legions) > 0 && again.Legions[0].IsLord {
					c.T.Errorf("two lords: %s and %s", lord.Name, p.Name)
				}
			}
			lord = p
		}
	}
	return lord
}

// WaitLord waits until a node is lord of the first legion, and returns it.
func (c *Cluster) WaitLord() *Node {
	c.T.Helper()
	var lord *Node
	WaitUntil(c.T, "a node is lord", func() bool { lord = c.Lord(); return lord != nil })
	return lord
}

// Leader returns the running node that some node reports as the leader of a raft group, or nil.
func (c *Cluster) Leader(group string) *Node {
	for _, p := range c.Nodes {
		if !p.Running() {
			continue
		}
		s, err := p.Status()
		if err != nil {
			continue
		}

		for _, g := range s.RaftGroups {
			if g.Name != group {
				continue
			}
			for _, o := range c.Nodes {
				if o.Name == g.Leader && o.Running() {
					return o
				}
			}
		}
	}
	return nil
}

// FileText returns the contents of a file in the cluster's directory, or "".
func (c *Cluster) FileText(name string) string {
	b, _ := os.ReadFile(filepath.Join(c.Dir, name)) // the caller checks the text
	return string(b)
}

// Epoch returns the latest epoch of the first legion, as p reports it.
func (c *Cluster) Epoch(p *Node) uint64 {
	c.T.Helper()
	s, err := p.Status()
	if err != nil || len(s.Legions) == 0 {
		c.T.Fatalf("status of %s: %v", p.Name, err)
	}
	return s.Legions[0].Epoch
}

// WantVisits checks that the cache item "visits" is n on every node.
func (c *Cluster) WantVisits(n int64) {
	c.T.Helper()
	for _, p := range c.Nodes {
		a, err := p.Cache(api.CacheRequest{Verb: "get", Key: "visits"})
		if err != nil || a.Number == nil || *a.Number != n {
			c.T.Errorf("visits on %s = %v (%v), want %d", p.Name, a.Number, err, n)
		}
	}
}

// StartWithOwnFiles starts three nodes that each have their own copy of ini. $(VALOR) is highest on n3.
func StartWithOwnFiles(t *testing.T, ini string, files map[string]string) *Cluster {
	c := NewCluster(t, 3, "", nil)
	for name, text := range files {
		WriteFile(t, filepath.Join(c.Dir, name), text)
	}

	for i, p := range c.Nodes {
		p.Config, p.Wrapper = filepath.Join(c.Dir, p.Name, "cohort.ini"), []string{"env", fmt.Sprint("VALOR=", i+1)}
		if err := os.Mkdir(filepath.Dir(p.Config), 0o700); err != nil {
			t.Fatal(err)
		}
		WriteFile(t, p.Config, ini)
	}

	c.StartHealthy()
	return c
}

// Except returns all nodes but one.
func (c *Cluster) Except(not *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(p *Node) bool { return p == not })
}

// StartHealthy starts every node, and waits as WaitReady and WaitHealthy do.
func (c *Cluster) StartHealthy() {
	c.T.Helper()
	c.StartAll()
	c.WaitReady()
	c.WaitHealthy()
}

// WaitHealthy waits until every node in c.Nodes passes /readyz and reports a healthy cluster in which any minority of
// the voters may fail. Each legion must tolerate as many failures, so it needs enough candidates.
func (c *Cluster) WaitHealthy() {
	c.T.Helper()
	for _, p := range c.Nodes {
		WaitUntil(c.T, p.Name+" reports a healthy cluster", func() bool {
			time.Sleep(100 * time.Millisecond)
			s, err := p.Status()
			return err == nil && s.Health.State == api.Healthy && c.hasFullTolerance(s.Health) && p.Readyz() == http.StatusOK
		})
	}
}

// hasFullTolerance reports whether h covers all nodes, and tolerates the failure of any minority of the voters.
func (c *Cluster) hasFullTolerance(h api.Health) bool {
	const maxVoters = 7 // as in cachefsm
	voters := 0
	for _, n := range h.Nodes {
		if n.Role != "client" { // a joining node counts as the voter that it will be
			voters++
		}
	}

	minority := (min(voters, maxVoters) - 1) / 2
	return len(h.Nodes) >= len(c.Nodes) && h.FailureTolerance == minority
}

// StartNode starts a cluster of one node, with additional environment variables.
func StartNode(t *testing.T, ini string, env ...string) *Node {
	c := NewCluster(t, 1, ini, nil)
	c.Nodes[0].Wrapper = append([]string{"env"}, env...)
	c.StartAll()
	c.WaitReady()
	WaitUntil(t, "the node is ready", func() bool { return strings.Contains(c.Nodes[0].Log.String(), "node ready") })
	return c.Nodes[0]
}

// NewGatewayNode prepares a gateway node without starting it or adding it to the cluster's nodes. ini is appended to its
// configuration. The path /ping reports its readiness.
func (c *Cluster) NewGatewayNode(name, ini string) *Node {
	c.T.Helper()
	p := &Node{Name: name, Cluster: c}
	p.Data = filepath.Join(c.Dir, p.Name)
	p.Gossip = testenv.FreeAddr(c.T)
	p.HTTP = testenv.FreeAddr(c.T)
	p.Config = filepath.Join(c.Dir, p.Name+".ini")
	WriteFile(c.T, p.Config, "[cohort]\ncluster-role = client\ndisable-logging = true\nroute = ^/ping$ health:\n"+ini)
	return p
}

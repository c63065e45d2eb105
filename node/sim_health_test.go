// Simulation harness: health, notices and readiness.

package node

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/health/clusterhealth"
	"github.com/cohortd/cohort/internal/host"
)

// wantHealthyFor checks that the given machines report a healthy cluster for the given time.
func (c *simCluster) wantHealthyFor(during time.Duration, on ...*simMachine) {
	c.t.Helper()
	for until := time.Now().Add(during); time.Now().Before(until); time.Sleep(500 * time.Millisecond) {
		for _, b := range on {
			if h := b.clusterHealth(); h.State != api.Healthy {
				c.t.Fatalf("at %v: %s reports %+v", c.now(), b.name, h.Problems)
			}
		}
	}
}

// noticeOf returns the message of the notice of the given kind, or "".
func (m *simMachine) noticeOf(kind string) string {
	for _, n := range m.running().Status().Notices {
		if n.Kind == kind {
			return n.Message
		}
	}
	return ""
}

// reportOf returns the latest health report that m has received from another machine, as JSON.
func (m *simMachine) reportOf(from *simMachine) string {
	m.w.t.Helper()
	report, ok := m.running().clusterHealth.Reachable()[from.id]
	if !ok {
		m.w.t.Fatalf("%s has no report of %s", m.name, from.name)
	}

	encoded, err := json.Marshal(report)
	m.w.wantNoError(err)
	return string(encoded)
}

func (m *simMachine) reportsForeignCluster() bool {
	return slices.ContainsFunc(m.clusterHealth().Problems, func(p api.Problem) bool { return p.Kind == "foreign-cluster" && p.Node == m.name })
}

// detectionTime is the time within which every node must report a fault.
const detectionTime = 15 * time.Second

func (m *simMachine) clusterHealth() api.Health { return m.running().clusterHealth.Current() }

// awaitHealthy waits until all live nodes report a healthy cluster with the given failure tolerance.
func (c *simCluster) awaitHealthy(tolerance int) {
	c.t.Helper()
	c.awaitHealth(30*time.Second, c.live(), func(h api.Health) bool { return h.State == api.Healthy && h.FailureTolerance == tolerance })
}

func (c *simCluster) awaitHealth(within time.Duration, on []*simMachine, wanted func(api.Health) bool) {
	c.t.Helper()
	for until := time.Now().Add(within); ; time.Sleep(100 * time.Millisecond) {
		i := slices.IndexFunc(on, func(b *simMachine) bool { return !wanted(b.running().Status().Health) })
		if i < 0 {
			return
		}
		if h := on[i].clusterHealth(); time.Now().After(until) {
			c.t.Fatalf("at %v: after %v, %s reports %s with tolerance %d and problems %+v", c.now(), within, on[i].name, h.State, h.FailureTolerance, h.Problems)
		}
	}
}

// problemOfKind returns the first health problem of a kind that m reports, or the zero Problem.
func (m *simMachine) problemOfKind(kind string) api.Problem {
	all := m.running().clusterHealth.Current().Problems
	if i := slices.IndexFunc(all, func(p api.Problem) bool { return p.Kind == kind }); i >= 0 {
		return all[i]
	}
	return api.Problem{}
}

func (c *simCluster) awaitNotices(want ...api.Notice) {
	c.t.Helper()
	for _, b := range c.live() {
		c.eventually(10*time.Second, b.name+" has the expected notices", func() bool { return slices.Equal(b.running().Status().Notices, want) })
	}
}

// reportsDifference reports whether the health of m names the node at fault and the group.
func (m *simMachine) reportsDifference(faulty *simMachine, group string) bool {
	return slices.ContainsFunc(m.running().clusterHealth.Current().Problems, func(p api.Problem) bool {
		return p.Kind == string(clusterhealth.StateDiffers) && p.Node == faulty.name && p.Subject == group
	})
}

// problemNodes returns the nodes that the problems of one kind name in the status of b.
func problemNodes(b *simMachine, kind host.ProblemKind) (nodes []string) {
	for _, p := range b.running().clusterHealth.Current().Problems {
		if p.Kind == string(kind) {
			nodes = append(nodes, p.Node)
		}
	}
	return nodes
}

func (m *simMachine) readyz() (int, string) {
	got := httpGet(m.running().stats.httpHandler(), "/readyz")
	return got.Code, got.Body.String()
}

// wantReadyz waits until /readyz of b contains text.
func (c *simCluster) wantReadyz(within time.Duration, b *simMachine, code int, text string) {
	c.t.Helper()
	c.eventually(within, "/readyz of "+b.name+" returns "+text, func() bool {
		time.Sleep(100 * time.Millisecond)
		got, body := b.readyz()
		return got == code && strings.Contains(body, text)
	})
}

// wantStaysReady checks that the machines are ready throughout a period.
func (c *simCluster) wantStaysReady(during time.Duration, all ...*simMachine) {
	c.t.Helper()
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		for _, b := range all {
			if code, body := b.readyz(); code != http.StatusOK {
				c.t.Fatalf("at %v: /readyz of %s = %d %s", c.now(), b.name, code, body)
			}
		}
	}
}

package rollout

import (
	"cmp"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// fakeRecord is a cluster's record of unconfirmed changes.
type fakeRecord struct {
	record api.Unconfirmed
	err    error
}

func (f *fakeRecord) Unconfirmed(context.Context) (api.Unconfirmed, error) { return f.record, f.err }

func (f *fakeRecord) SetUnconfirmed(ctx context.Context, u api.Unconfirmed) error {
	if err := cmp.Or(f.err, ctx.Err()); err != nil {
		return err
	}
	f.record = u
	return nil
}

// faultyCluster is a modelCluster in which fault alters the status of n3 once that node has the files.
type faultyCluster struct {
	*modelCluster
	fault func(l *api.Legion, m *api.LegionMember)
	only  string // the files of the other nodes are unchanged
}

func (c *faultyCluster) reload(ctx context.Context, name string, checkOnly bool) (api.UpgradeAccepted, error) {
	if files := c.files; name != c.only {
		c.files = c.nodes[name].modelConfig
		defer func() { c.files = files }()
	}
	return c.modelCluster.reload(ctx, name, checkOnly)
}

func (c *faultyCluster) MemberStatus(ctx context.Context, name string) (api.Status, error) {
	s, err := c.modelCluster.MemberStatus(ctx, name)
	if c.fault != nil && name == "n3" && c.nodes[name].modelConfig == c.files {
		c.fault(&s.Legions[0], &s.Legions[0].Members[2])
	}
	return s, err
}

// try runs a rollout, and returns the error of the node that has failed, or else that of the rollout.
func (c *faultyCluster) try(ctx context.Context, settle time.Duration) string {
	r := rollout{client: c, start: c.reload, gate: settleGate{settle: settle}, report: func(NodeResult, int) {}}
	nodes, err := r.run(ctx)
	if failed := find(nodes, func(n NodeResult) bool { return n.State == StateFailed }); failed.Node != "" {
		return failed.Node + ": " + failed.Error
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// newOneNodeChange returns a cluster in which only one node gets new files.
func newOneNodeChange(name string, files modelConfig) *faultyCluster {
	c := &faultyCluster{modelCluster: newModelCluster(), only: name}
	c.files = files
	return c
}

// After the first rollout every node has the change, so the files no longer show what is new.
func TestRepeatedRolloutChecksAgainWhatFailed(t *testing.T) {
	const settle = 10 * time.Second
	job := modelConfig{job: "v2"}
	for name, tt := range map[string]struct {
		files modelConfig
		fault func(*api.Legion, *api.LegionMember)
		says  string
	}{
		"dead upstream":       {modelConfig{upstream: "dead"}, nil, "upstream dead accepts no connection"},
		"unhealthy daemon":    {modelConfig{wsgi: "fails"}, nil, "wsgi on n3 is not healthy"},
		"daemon that exits":   {modelConfig{wsgi: "exits"}, nil, "did not keep running"},
		"hung daemon":         {modelConfig{wsgi: "hangs"}, nil, "wsgi on n3 is not healthy: it is still starting"},
		"failed lord":         {modelConfig{job: "fails"}, nil, "n3 has failed as lord"},
		"hung lord":           {modelConfig{job: "hangs"}, nil, "n3 has failed as lord"},
		"legion-check":        {job, func(_ *api.Legion, m *api.LegionMember) { m.CheckFailing = true }, "still fails on n3"},
		"required check":      {job, func(_ *api.Legion, m *api.LegionMember) { m.RequiredCheck = api.CheckFailed }, "still fails on n3"},
		"legion without lord": {job, func(l *api.Legion, _ *api.LegionMember) { l.Lord = "" }, "still has no lord"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newOneNodeChange("n3", tt.files)
			c.fault = tt.fault

			if got := c.try(t.Context(), settle); !strings.HasPrefix(got, "n3: ") {
				t.Fatalf("%s: the first rollout reports %q, want a failure of n3", name, got)
			}
			for range 2 {
				if got := c.try(t.Context(), settle); !strings.Contains(got, tt.says) {
					t.Errorf("%s: the repetition reports %q, want %q", name, got, tt.says)
				}
			}

			c.files = modelConfig{}
			c.fault = nil
			if got := c.try(t.Context(), settle); got != "" || !isEmpty(c.record) {
				t.Errorf("%s: going back reports %q and leaves %+v, want a success and no record", name, got, c.record)
			}
		})
	}
}

func TestRepeatedRolloutSucceedsOnceCauseIsFixedOrAccepted(t *testing.T) {
	for _, fixed := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newOneNodeChange("n3", modelConfig{job: "v2"})
			c.fault = func(_ *api.Legion, m *api.LegionMember) { m.CheckFailing = true }
			if c.try(t.Context(), time.Second) == "" {
				t.Fatal("the first rollout has succeeded")
			}

			var settle time.Duration
			if fixed {
				c.fault = nil
				settle = time.Second
			}
			if got := c.try(t.Context(), settle) + c.try(t.Context(), time.Second); got != "" {
				t.Errorf("fixed %t: the next two rollouts report %q", fixed, got)
			}
		})
	}
}

func TestRepeatedRolloutDoesNotMoveLegionToNodeWithSameChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModelCluster()
		hung := modelConfig{job: "hangs"}
		m.nodes["n1"].modelConfig = hung
		m.nodes["n2"].modelConfig = hung
		m.nodes["n3"].modelConfig = hung
		m.record.Changes.Legions = []string{"web"}

		if order, messages := m.rollOut(hung, time.Second); order != "n3!" || m.lord != "n3" {
			t.Errorf("order %q, lord %s, messages %q; want a failure of n3, which stays lord", order, m.lord, messages)
		}
	})
}

func TestInterruptedRolloutIsCheckedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOneNodeChange("n1", modelConfig{upstream: "dead"})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		c.try(ctx, time.Minute)

		if got := c.try(t.Context(), time.Second); !strings.Contains(got, "upstream dead") {
			t.Errorf("the repetition reports %q, want the dead upstream", got)
		}
	})
}

func TestRolloutWorksThroughNodeThatKeepsNoRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModelCluster()
		m.err = api.Errorf(api.NotFound, "no such endpoint")
		if order, messages := m.rollOut(modelConfig{job: "v2"}, time.Second); order != "n3 n1 n2" || messages != "" {
			t.Errorf("order %q, messages %q; want all nodes", order, messages)
		}
	})
}

package rollout

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// modelCluster is a cluster of n1 (the local node), n2 and n3. The lord of the legion web runs the daemon job, and every
// node runs the application wsgi. The configuration of each names how it behaves; see modelDaemon.
type modelCluster struct {
	fakeRecord
	files      modelConfig
	nodes      map[string]*modelNode
	lord       string
	best       string // elected after a reconfigured lord, unless it is held down
	epoch      uint64
	epochStart time.Time
	stopped    bool
	preferred  string // by a step-down
}

type modelConfig struct{ job, wsgi, upstream string }

type modelNode struct {
	modelConfig
	started  time.Time // of wsgi
	upgrade  api.UpgradeStatus
	heldDown bool
}

var modelNames = []string{"n1", "n2", "n3"}

func newModelCluster() *modelCluster {
	m := &modelCluster{nodes: map[string]*modelNode{}, best: "n3"}
	m.elect("n3")
	for _, name := range modelNames {
		m.nodes[name] = &modelNode{started: time.Now()}
	}
	time.Sleep(time.Hour)
	return m
}

func (m *modelCluster) elect(lord string) {
	m.lord, m.epoch, m.epochStart = lord, m.epoch+1, time.Now()
}

func modelDaemon(name, behavior string, started time.Time) api.Daemon {
	age := time.Since(started)
	d := api.Daemon{Name: name, State: "running", Health: "healthy", PID: int(started.UnixMilli())}
	switch {
	case behavior == "fails" && age > 7*time.Second:
		d.Health, d.HealthError = "unhealthy", "boom"
	case behavior == "hangs", behavior == "slow" && age < time.Minute:
		d.Health = "starting"
	case behavior == "recovers" && age < time.Minute, behavior == "crashes":
		d.Health = "unhealthy"
		d.LastExit = "exit status 1"
		if behavior == "crashes" && age > 5*time.Second {
			d.State = "backoff"
		}
	case behavior == "very slow" && age < 140*time.Second:
		d.Health = "starting"
		d.StartTimeout = 3 * time.Minute
	case behavior == "exits":
		d.Restarts = int(age / (5 * time.Second))
	}
	return d
}

func (m *modelCluster) Status(context.Context) (api.Status, error) {
	return api.Status{Members: []api.Member{{Name: "n1", ID: "n1", Self: true}, {Name: "n2", ID: "n2"}, {Name: "n3", ID: "n3"}}}, nil
}

func (m *modelCluster) MemberStatus(_ context.Context, name string) (api.Status, error) {
	if lord := m.nodes[m.lord]; isUnhealthy(modelDaemon("job", lord.job, m.epochStart)) {
		lord.heldDown = true
		m.elect(find([]string{"n3", "n2", "n1"}, func(name string) bool { return !m.nodes[name].heldDown || name == "n1" }))
	}

	n := m.nodes[name]
	l := api.Legion{Name: "web", Lord: m.lord, Epoch: m.epoch, IsLord: name == m.lord, ValidFor: time.Duration(time.Now().UnixNano())}
	if m.stopped {
		l = api.Legion{Name: "web", Stopped: true}
	}

	for _, name := range modelNames {
		l.Members = append(l.Members, api.LegionMember{Node: name, HeldDown: m.nodes[name].heldDown, Preferred: name == m.preferred})
	}
	s := api.Status{Node: name, ID: name, Upgrade: new(n.upgrade), Legions: []api.Legion{l}, Daemons: []api.Daemon{modelDaemon("wsgi", n.wsgi, n.started)}}
	s.Health.Legions = []api.LegionHealth{{Name: "web", Lord: l.Lord, Candidates: modelNames}}
	if l.IsLord {
		s.Daemons = append(s.Daemons, modelDaemon("job", n.job, m.epochStart))
		s.Daemons[1].Legion = "web"
	}
	return s, nil
}

func (m *modelCluster) StepDown(_ context.Context, legion, to string) (api.StepDownResponse, error) {
	m.elect(to)
	m.preferred = to
	return api.StepDownResponse{Legion: legion}, nil
}

// CheckUpstream fails for the upstream "dead", and for "late" until 5 s after a slow wsgi has become healthy.
func (m *modelCluster) CheckUpstream(_ context.Context, name, addr string) (result api.UpstreamCheck, _ error) {
	n := m.nodes[name]
	refuses := addr == "dead" || (addr == "late" && time.Since(n.started) < 65*time.Second)
	if addr == n.upstream && refuses {
		result.Failure = "refused"
	}
	return result, nil
}

func (m *modelCluster) reload(_ context.Context, name string, checkOnly bool) (u api.UpgradeAccepted, _ error) {
	n := m.nodes[name]
	if n.job != m.files.job {
		u.Changes.Legions = []string{"web"}
	}
	if n.wsgi != m.files.wsgi {
		u.Changes.Daemons = []string{"wsgi"}
	}

	if n.upstream != m.files.upstream && m.files.upstream != "" {
		u.Changes.Upstreams = []string{m.files.upstream}
	}
	if checkOnly {
		return u, nil
	}

	time.Sleep(200 * time.Millisecond)
	n.modelConfig, n.upgrade = m.files, api.UpgradeStatus{Count: n.upgrade.Count + 1, Ready: true, ChangedDaemons: u.Changes.Daemons}
	if u.Changes.Daemons != nil {
		n.started = time.Now()
	}

	if u.Changes.Legions != nil && name == m.lord {
		n.upgrade.Changed = u.Changes.Legions
		m.elect(find([]string{m.best, name}, func(c string) bool { return !m.nodes[c].heldDown || c == name }))
	}
	return u, nil
}

// rollOut returns the nodes that were reloaded in order, with "!" after one that failed, and all messages.
func (m *modelCluster) rollOut(files modelConfig, settle time.Duration) (order, messages string) {
	m.files = files
	r := rollout{client: m, start: m.reload, gate: settleGate{settle: settle}, report: func(n NodeResult, _ int) {
		order += map[string]string{StateReloaded: n.Node + " ", StateFailed: n.Node + "! "}[n.State]
		messages += n.Error
	}}
	if _, err := r.run(context.Background()); err != nil {
		messages += "\n" + err.Error()
	}
	return strings.TrimSpace(order), messages
}

func TestRolloutStopsBadChangeAtOneNode(t *testing.T) {
	const s = time.Second
	badJob, badApp := modelConfig{job: "fails"}, modelConfig{wsgi: "fails"}
	after := func(files modelConfig) func(*modelCluster) { return func(m *modelCluster) { m.rollOut(files, 10*s) } }
	hungJob := modelConfig{job: "hangs"}
	hungApp := modelConfig{wsgi: "hangs"}
	recovers := modelConfig{wsgi: "recovers"}
	crashes := modelConfig{wsgi: "crashes"}
	dead := modelConfig{upstream: "dead"}

	on := func(files modelConfig, names ...string) func(*modelCluster) {
		return func(m *modelCluster) {
			for _, name := range names {
				m.nodes[name].modelConfig = files
			}
		}
	}

	steppedDown := func(m *modelCluster) {
		m.elect("n1")
		m.preferred = "n1"
		m.best = "n1"
	}

	retreated := func(m *modelCluster) {
		on(hungJob, "n3")(m)
		steppedDown(m)
	}

	brokenApp := func(m *modelCluster) { m.nodes["n2"].wsgi = "fails" }
	for name, tt := range map[string]struct {
		prepare       func(*modelCluster)
		files         modelConfig
		order, says   string
		lord          string
		atLeast, upTo time.Duration
	}{
		"no change":          {nil, modelConfig{}, "n1 n2 n3", "", "n3", 0, 2 * s},
		"good legion":        {nil, modelConfig{job: "v2"}, "n3 n1 n2", "", "n3", 10 * s, 12 * s},
		"good application":   {nil, modelConfig{wsgi: "v2"}, "n1 n2 n3", "", "n3", 30 * s, 32 * s},
		"slow start":         {nil, modelConfig{job: "slow"}, "n3 n1 n2", "", "n3", 70 * s, 72 * s},
		"long health-start":  {nil, modelConfig{job: "very slow"}, "n3 n1 n2", "", "n3", 150 * s, 152 * s},
		"lord moves":         {func(m *modelCluster) { m.elect("n2") }, modelConfig{job: "v2"}, "n2 n3 n1", "", "n3", 20 * s, 22 * s},
		"stopped legion":     {func(m *modelCluster) { m.stopped = true }, badJob, "n1 n2 n3", "", "n3", 0, 2 * s},
		"bad legion":         {nil, badJob, "n3!", "runs on n2, which has the old configuration\nto go back", "n2", 7 * s, 9 * s},
		"bad legion again":   {after(badJob), badJob, "", "n3 has failed as lord", "n2", 0, s},
		"bad legion undone":  {after(badJob), modelConfig{}, "n3 n1 n2", "", "n2", 10 * s, 22 * s},
		"bad legion fixed":   {after(badJob), modelConfig{job: "v2"}, "n3 n2 n1", "", "n2", 10 * s, 22 * s},
		"never healthy":      {nil, modelConfig{job: "hangs"}, "n3!", "runs on n1", "n1", 130 * s, 142 * s},
		"keeps exiting":      {nil, modelConfig{wsgi: "exits"}, "n1!", "did not keep running for 10s\n" + settleAdvice, "n3", 130 * s, 270 * s},
		"bad application":    {nil, badApp, "n1!", "daemon wsgi on n1 is not healthy: boom", "n3", 7 * s, 9 * s},
		"application again":  {after(badApp), badApp, "n1!", "boom", "n3", 0, s},
		"application repair": {brokenApp, modelConfig{}, "n2 n1 n3", "", "n3", 10 * s, 32 * s},
		"hung daemon again":  {on(hungApp, "n2"), hungApp, "n2!", "still starting", "n3", 130 * s, 132 * s},
		"hung daemon fixed":  {on(hungApp, "n2"), modelConfig{wsgi: "v2"}, "n2 n1 n3", "", "n3", 30 * s, 32 * s},
		"hung lord again":    {on(hungJob, "n3"), hungJob, "n3!", "still starting", "n1", 130 * s, 142 * s},
		"retreat repeated":   {after(hungJob), hungJob, "", "step-down web --to n3", "n1", 0, s},
		"retreat undone":     {after(hungJob), modelConfig{}, "n1 n2 n3", "", "n1", 10 * s, 12 * s},
		"second retreat":     {retreated, badJob, "n1!", "runs on n2", "n2", 137 * s, 150 * s},
		"after a step-down":  {steppedDown, badJob, "n1!", "runs on n3", "n3", 17 * s, 19 * s},
		"daemon recovers":    {after(recovers), recovers, "n1 n2!", "wsgi on n2", "n3", 69 * s, 72 * s},
		"next run fails too": {after(crashes), crashes, "n1!", "exit status 1", "n3", 4 * s, 6 * s},
		"good upstream":      {nil, modelConfig{upstream: "up"}, "n1 n2 n3", "", "n3", 0, 2 * s},
		"late upstream":      {nil, modelConfig{wsgi: "slow", upstream: "late"}, "n1 n2 n3", "", "n3", 210 * s, 213 * s},
		"dead upstream":      {nil, dead, "n1!", "upstream dead accepts no connection", "n3", 10 * s, 11 * s},
		"upstream again":     {on(dead, "n2"), dead, "n2!", "--force or --settle 0", "n3", 10 * s, 11 * s},
		"old dead upstream":  {on(dead, modelNames...), dead, "n1 n2 n3", "", "n3", 0, 2 * s},
		"unrelated fault": {
			func(m *modelCluster) {
				for _, n := range m.nodes {
					n.wsgi = "fails"
				}
			}, modelConfig{job: "v2", wsgi: "fails"}, "n3 n1 n2", "", "n3", 10 * s, 12 * s,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newModelCluster()
			if tt.prepare != nil {
				tt.prepare(m)
			}
			start := time.Now()
			order, messages := m.rollOut(tt.files, 10*s)
			if order != tt.order || m.lord != tt.lord || !strings.Contains(messages, tt.says) || (messages == "") != (tt.says == "") {
				t.Errorf("%s: order %q, lord %s, messages %q; want %q, %s, %q", name, order, m.lord, messages, tt.order, tt.lord, tt.says)
			}
			if took := time.Since(start); took < tt.atLeast || took > tt.upTo {
				t.Errorf("%s: took %v, want %v to %v", name, took, tt.atLeast, tt.upTo)
			}
		})
	}
}

// slowCheck is a node whose required check is undecided until a given time.
type slowCheck struct {
	until time.Time
	then  api.LegionMember
}

func (c slowCheck) MemberStatus(context.Context, string) (api.Status, error) {
	m := c.then
	if time.Now().Before(c.until) {
		m.RequiredCheck = api.CheckUndecided
	}
	l := api.Legion{Name: "web", Lord: "other", Members: []api.LegionMember{m}}
	return api.Status{Upgrade: &api.UpgradeStatus{}, Legions: []api.Legion{l}}, nil
}

func TestSettleGateWaitsForVerdictOfRequiredCheck(t *testing.T) {
	failed := api.LegionMember{CheckFailing: true, RequiredCheck: api.CheckFailed}
	formerLord := failed
	formerLord.WasHeldDown = true

	for name, tt := range map[string]struct {
		before, after api.LegionMember
		opens         bool
	}{
		"good check":       {opens: true},
		"broken check":     {after: failed},
		"newly required":   {before: api.LegionMember{CheckFailing: true}, after: failed},
		"fix":              {before: formerLord, opens: true},
		"wrong fix":        {before: formerLord, after: formerLord},
		"database replica": {before: failed, after: failed, opens: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			changes := api.Changes{Legions: []string{"web"}}
			before, _ := slowCheck{then: tt.before}.MemberStatus(t.Context(), "")
			g := settleGate{settle: time.Second, watched: changes, nodes: []changedNode{{before: before, changes: changes}}}

			node := slowCheck{until: time.Now().Add(3 * startTimeout), then: tt.after}
			err := g.wait(t.Context(), node)
			if early := time.Until(node.until); early > 0 || (err == nil) != tt.opens {
				t.Errorf("%s: wait = %v, %v before the verdict", name, err, early)
			}
		})
	}
}

// A lord steps down shortly after its role check has failed. A rollout that is repeated before that must not skip it.
func TestRepeatedRolloutStopsAtLordOrLastLordWithoutRole(t *testing.T) {
	for _, tt := range []struct {
		name     string
		lord     string
		member   api.LegionMember
		wantStop bool
	}{
		{"lord", "n1", api.LegionMember{Lord: true}, true},
		{"last lord", "", api.LegionMember{LastLord: true}, true},
		{"replica", "n2", api.LegionMember{}, false},
	} {
		tt.member.Node = "n1"
		tt.member.RoleCheck = api.CheckFailed
		l := api.Legion{Name: "db", Lord: tt.lord, IsLord: tt.member.Lord, Members: []api.LegionMember{tt.member}}
		s := api.Status{Node: "n1", Legions: []api.Legion{l}, Upgrade: &api.UpgradeStatus{}}
		r := rollout{gate: settleGate{watched: api.Changes{Legions: []string{"db"}}}}

		if first := r.failsGate(t.Context(), s); first != tt.wantStop {
			t.Errorf("%s: goes first: %t, want %t", tt.name, first, tt.wantStop)
		}
		_, faults := changedNode{before: s}.inspect(s, r.gate.watched)
		if stops := len(faults) > 0 && faults[0].final; stops != tt.wantStop {
			t.Errorf("%s: faults = %v, want a stop: %t", tt.name, faults, tt.wantStop)
		}
	}
}

func TestSettleGateWaitsForDaemonThatHasNoGuardianYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var node slowCheck // its status lists no daemon
		changes := api.Changes{Daemons: []string{"worker"}}
		before, _ := node.MemberStatus(t.Context(), "")
		g := settleGate{settle: time.Second, watched: changes, nodes: []changedNode{{before: before, changes: changes}}}

		if err := g.wait(t.Context(), node); err == nil || !strings.Contains(err.Error(), "has not been started") {
			t.Errorf("wait = %v, want a timeout", err)
		}
	})
}

func TestRolloutWithoutSettleTimeDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if order, messages := newModelCluster().rollOut(modelConfig{job: "hangs", upstream: "dead"}, 0); order != "n3 n1 n2" || messages != "" {
			t.Errorf("order %q, messages %q; want all nodes", order, messages)
		}
	})
}

func TestSettleGateDoesNotJudgePreviousProcess(t *testing.T) {
	changes := api.Changes{Daemons: []string{"app"}}
	for _, health := range []string{"healthy", "unhealthy"} {
		s := api.Status{Daemons: []api.Daemon{{Name: "app", PID: 7, State: "running", Health: health}}, Upgrade: &api.UpgradeStatus{ChangedDaemons: changes.Daemons}}
		_, faults := changedNode{before: s, changes: changes}.inspect(s, changes)
		if len(faults) == 0 || slices.ContainsFunc(faults, func(f *fault) bool { return f.final }) {
			t.Errorf("previous process is %s: faults = %v, want one that is not final", health, faults)
		}
	}
}

func TestInterruptedRolloutDoesNotBlameNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(100*time.Millisecond, cancel)
		f := &fakeMembers{t: t, start: time.Now(), reloaded: map[string]time.Time{}}
		r := rollout{client: f, start: f.ReloadMember, report: func(NodeResult, int) {}}

		nodes, err := r.run(ctx)
		if err == nil || !strings.Contains(nodes[0].Error, "the command was interrupted") {
			t.Errorf("run = %+v, %v; want an interruption at the first node", nodes, err)
		}
	})
}

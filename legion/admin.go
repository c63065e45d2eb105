package legion

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// Admin serves the admin API for the legions of a cluster, including those that this node is not a member of.
type Admin struct {
	Host       *host.Host
	Legions    []*Legion // those that this node is a member of
	Standalone bool      // the node has no cluster port
	Control    func(legion string) ControlGroup
	State      func(legion string) lord.State
	// CommittedState reads a legion's lease from the raft leader.
	CommittedState func(ctx context.Context, legion string) (lord.State, error)
	Clock          clock.Clock
	// Blocked returns why the control group cannot grant a lease, or "" if it can.
	Blocked     func() string
	Yields      func() bool // another cluster is running, so no lease is granted until an operator acts
	GateWarning string      // when a legion with a Gate can have two lords
}

// Register adds the commands on legions and their status to h.
func (a Admin) Register(h *host.Host) {
	h.AddRoutes([]host.Route{
		{Pattern: "GET /v1/legions/{name}/lord", Scope: host.ScopeRead, Public: true, Handle: host.Serve(http.HandlerFunc(a.serveLord))},
		{Pattern: "POST /v1/legions/{name}/clear", Scope: host.ScopeAdmin, Handle: func(r *host.Request) (any, error) {
			return api.ClearLegionResponse{Legion: r.Name()}, a.Clear(r.Context(), r.Name())
		}},
	})

	a.registerStepDown(h)
	a.registerMaintenance(h)
	h.AddStatus(func(s *api.Status) {
		s.Legions = []api.Legion{}
		for _, l := range a.Legions {
			if !s.StopRequested || !l.HasLeft() {
				status := a.Status(l)
				status.Addresses = addressesOf(s.Health, l.Name())
				s.Legions = append(s.Legions, status)
			}
		}
	})
}

// addressesOf returns the floating addresses of a legion. The configuration of an arbiter need not have them.
func addressesOf(h api.Health, legion string) []string {
	for _, l := range h.Legions {
		if l.Name == legion {
			return l.Addresses
		}
	}
	return nil
}

// member returns the named legion, or nil if this node is not a member of it.
func (a Admin) member(name string) *Legion {
	if i := slices.IndexFunc(a.Legions, func(l *Legion) bool { return l.Name() == name }); i >= 0 {
		return a.Legions[i]
	}
	return nil
}

// LongestStop is like [Config.LongestStop] for the current epoch of a legion, whichever node is its lord.
func (a Admin) LongestStop(name string) time.Duration {
	s := a.State(name)
	if s.UnlordTime == lord.Unlimited { // the lease does not record how long one attempt takes
		s.UnlordTime = Config{Unlord: []string{""}}.WithDefaults().unlordTime()
		if l := a.member(name); l != nil {
			s.UnlordTime = l.cfg.unlordTime()
		}
	}
	return Config{Timing: s.Timing}.LongestStop() + s.UnlordTime
}

// serveLord serves the health check of a load balancer. It needs no token, so an unknown legion gets the same response
// as one with another lord.
func (a Admin) serveLord(w http.ResponseWriter, r *http.Request) {
	status := http.StatusServiceUnavailable
	if l := a.member(r.PathValue("name")); l != nil && l.IsHealthyLord() {
		status = http.StatusOK
	}
	w.Header().Set("Cache-Control", "no-store")
	host.WriteJSON(w, status, api.LordResponse{HealthyLord: status == http.StatusOK})
}

// operator returns the operator of a legion that is configured on this node or has a replicated state.
func (a Admin) operator(name string) (Operator, error) {
	o := Operator{Legion: name, Control: a.Control(name), State: a.State, Member: a.member(name)}
	if s := a.State(name); o.Member == nil && s.Epoch == 0 && s.Maintenance.Seq == 0 {
		return o, api.Errorf(api.NotFound, "legion %q is not configured on this node and has never had a lord", name)
	}
	return o, nil
}

// Clear deletes a legion's hold-downs, its suspensions and the result of its last step-down.
func (a Admin) Clear(ctx context.Context, name string) error {
	operator, err := a.operator(name)
	if err != nil {
		return err
	}
	if operator.Member != nil {
		operator.Member.EndStepDown()
	}
	return host.QuorumError(operator.Clear(ctx))
}

// verdictNames has the values of api.LegionMember.RequiredCheck.
var verdictNames = map[Verdict]string{Undecided: api.CheckUndecided, Failed: api.CheckFailed}

// roleName returns the value of api.LegionMember.RoleCheck.
func roleName(h Health) string {
	if !h.HasRoleCheck {
		return ""
	}
	return cmp.Or(verdictNames[h.Role], api.CheckPassed)
}

// Status returns the state of l for an operator.
func (a Admin) Status(l *Legion) api.Legion {
	v := l.View()
	maintenance := l.Maintenance()
	out := api.Legion{
		Name: l.Name(), Phase: v.Phase.String(), IsLord: l.IsLord(), ValidFor: v.ValidFor(l.deps.Clock.Now()),
		Votes: v.Votes, Quorum: v.Quorum, Unhealthy: v.Unhealthy(), Members: []api.LegionMember{},
		Stopped: maintenance.Stopped, Paused: maintenance.Paused,
	}

	out.Lord, out.Epoch, out.Reason = a.Lord(l, v)
	if out.Lord != "" {
		out.Lord = a.Host.Name(out.Lord)
	}
	if out.Lord != "" && v.preemptionPostponed {
		out.Postponed = fmt.Sprintf("a running cron job postpones the preemption by %s, for at most %.0f minutes; see `cohort cron`",
			a.Host.Name(v.Best), maxJobWait.Minutes())
	}

	for _, m := range v.Members {
		vote := ""
		if m.Vote != "" {
			vote = a.Host.Name(m.Vote)
		}

		awaitsMove := ""
		if m.AwaitsMove {
			awaitsMove = m.Health.Reason
		}

		out.Members = append(out.Members, api.LegionMember{
			Node:          a.Host.Name(m.ID),
			Lord:          out.Lord != "" && m.ID == v.Lord,
			LastLord:      out.Lord == "" && m.ID == v.lastHolder,
			Valor:         m.Valor,
			Arbiter:       m.Arbiter(),
			Draining:      m.Draining,
			Vote:          vote,
			Scroll:        m.Scroll,
			CheckFailing:  m.Health.CheckFailing,
			RequiredCheck: verdictNames[m.Health.Required],
			RoleCheck:     roleName(m.Health),
			Barred:        m.Barred,
			Stuck:         m.Stuck,
			AwaitsMove:    awaitsMove,
			HeldDown:      m.HeldDown,
			WasHeldDown:   m.WasHeldDown,
			Preferred:     m.Preferred,
			SuspendedFor:  roundUp(v.suspendedFor[m.ID]),
		})
	}

	if l.deps.Gate != nil {
		a.addGateStatus(&out, v)
	}
	return out
}

// addGateStatus adds the state of uWSGI's election to the status of a legion.
func (a Admin) addGateStatus(out *api.Legion, v *View) {
	out.Election = api.ElectionUWSGIAndLease
	out.Warning = a.GateWarning
	if a.Standalone { // the votes for the lease say nothing, because this node is the only voter
		out.Election = api.ElectionUWSGI
		out.Votes = v.Gate.Votes
		out.Quorum = v.Gate.Quorum
		for i := range out.Members {
			out.Members[i].Vote = v.Gate.Vote
		}
	}
	if m, ok := v.ExternalLord(); ok && !out.IsLord {
		out.Lord = m.Name
		out.LordIsExternal = true
		out.Reason = ""
		for i := range out.Members {
			out.Members[i].Lord = false
		}
	}

	for _, m := range v.Gate.Members {
		out.Members = append(out.Members, api.LegionMember{
			Node: m.Name, Valor: m.Valor, Lord: m.Lord, Arbiter: m.Valor == 0, Vote: m.Vote, Scroll: m.Scroll, External: true,
		})
	}
}

// Lord returns the ID of the lord to show for the view v of l, and the latest epoch. If there is no lord, the ID is empty
// and reason explains that to the operator.
func (a Admin) Lord(l *Legion, v *View) (id string, epoch uint64, reason string) {
	if _, epoch, ok := l.Lordship(); ok { // the view may lag slightly
		return l.deps.ID, epoch, ""
	}
	if v.Blocked {
		return "", v.Epoch, fmt.Sprintf("on %s, %v", a.Host.Name(v.Lord), ErrBlocked)
	}

	// Without a raft leader, the expiry of a lease is never committed. In that case, show a lord only if it is alive
	// and still announces that it is lord.
	m, _ := v.Member(v.Lord)
	granted := v.Lord != "" && v.Phase != lord.Revoked
	current := l.deps.Control.Leader() != "" || (m.Alive && m.Lord)
	if granted && current {
		return v.Lord, v.Epoch, ""
	}

	awaited, awaitsCheck := v.AwaitedMember()
	switch reason = a.Blocked(); {
	case reason != "":
	case l.Maintenance().Stopped:
		reason = "it is stopped"
	case v.NextAttempt() > 0:
		reason = fmt.Sprintf("every candidate is suspended after a failure; the next attempt is in %v", v.NextAttempt())
		if v.lastFailure != "" {
			reason = fmt.Sprintf("on %s, %s; %s", a.Host.Name(v.lastHolder), v.lastFailure, reason)
		}
	case awaitsCheck && awaited.Health.Role != Passed && !awaited.AwaitsMove:
		reason = fmt.Sprintf("no available member has the role: on %s, %s", a.Host.Name(awaited.ID), awaited.Health.Reason)
	case awaitsCheck && awaited.Barred:
		reason = fmt.Sprintf("%s has the role, but is barred; if its data is current, run `cohort step-down %s --to %[1]s`",
			a.Host.Name(awaited.ID), l.Name())
	case awaitsCheck:
		reason = fmt.Sprintf("no member is eligible: on %s, %s", a.Host.Name(awaited.ID), awaited.Health.Reason)
	case v.Best == "":
		reason = "no member is eligible: all are arbiters, drained, suspended or unreachable"
	case !v.Quorate():
		reason = fmt.Sprintf("%s has %d of the %d required votes", a.Host.Name(v.Best), v.Votes, v.Quorum)
	case v.Phase == lord.Vacant:
		reason = cmp.Or(v.Gate.Reason, "a lord is being elected")
	default:
		reason = "the previous lord's lease has not expired yet"
	}
	return "", v.Epoch, reason
}

// WaitUntilNotLord returns once this node is not lord, or with ErrBlocked or the error of ctx. It does not start a
// handover; see Drain.
func (l *Legion) WaitUntilNotLord(ctx context.Context) error {
	for {
		changed := l.Changed()
		if l.View().Lord != l.View().Self && !l.IsLord() { // the view lags slightly behind IsLord
			return nil
		}
		if l.View().Blocked {
			return ErrBlocked
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

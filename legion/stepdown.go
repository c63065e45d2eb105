package legion

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// This file serves `cohort step-down`. It waives the bar of the chosen member (bar.go), moves the lease (operator.go), and
// waits for the hooks of the new lord (lordhooks.go).

const (
	// handoverMargin is the time for the work before and after the lord stops, such as an election.
	handoverMargin = 15 * time.Second
	// waiverLag is how long the announcement of a waiver may take to reach the lord.
	waiverLag = 5 * time.Second
)

// waiveBarMethod calls Legion.waiveBar on a node. It reports whether that node is barred, and returns a conflict if it is
// and could not be elected even without the bar.
var waiveBarMethod = host.Method[waiveBarRequest, bool]{Name: "legion.waive-bar", Timeout: 2 * time.Second}

type waiveBarRequest struct {
	Legion string        `json:"legion"`
	For    time.Duration `json:"for_ns"`
}

func (a Admin) registerStepDown(h *host.Host) {
	waiveBarMethod.Register(h, a.serveWaiveBar)
	lordHooksMethod.Register(h, a.serveLordHooks)
	h.AddRoutes([]host.Route{{
		Pattern: "POST /v1/legions/{name}/step-down", Scope: host.ScopeAdmin, Timeout: api.HandoverTimeout,
		StopTime: func(r *host.Request) time.Duration { return a.handoverTimeout(r.Name()) + maxHookWait },
		Handle:   func(r *host.Request) (any, error) { return a.stepDown(r.Context(), r.Name(), r.Query("to")) },
	}})
}

// handoverTimeout returns how long a step-down waits for the lease to move.
func (a Admin) handoverTimeout(name string) time.Duration {
	return max(api.HandoverTimeout, a.LongestStop(name)+handoverMargin)
}

// StepDown moves a legion to the node with the name or ID to, or to the best other member if to is "". It returns when the
// lord hooks of that node have succeeded.
func (a Admin) StepDown(ctx context.Context, name, to string) error {
	_, err := a.stepDown(ctx, name, to)
	return err
}

func (a Admin) stepDown(ctx context.Context, name, to string) (api.StepDownResponse, error) {
	response := api.StepDownResponse{Legion: name}
	s, err := a.moveLease(ctx, name, to)
	if err != nil || s.Holder == "" {
		return response, err
	}

	confirmed, err := a.awaitLordHooks(ctx, s)
	response.HooksUnconfirmed = !confirmed
	return response, err
}

// moveLease performs a step-down up to the new lord's hooks. It returns the lease of that node, or the zero State if the
// successor is an external member.
func (a Admin) moveLease(ctx context.Context, name, to string) (s lord.State, err error) {
	operator, err := a.operator(name)
	if err != nil {
		return s, err
	}

	ctx, cancel := context.WithTimeout(ctx, a.handoverTimeout(name))
	defer cancel()

	id := ""
	for _, m := range a.Host.LiveMembers() {
		if to != "" && (m.Name == to || m.ID == to) {
			id = m.ID
		}
	}

	l := operator.Member
	view := &View{}
	if l != nil {
		view = l.View()
	}

	switch external, externalIsLord := view.ExternalLord(); {
	case externalIsLord:
		return s, api.Errorf(api.Conflict, "the lord of %s is %s, which is not a node of this cluster; step down there, or stop it",
			name, external.Name)
	case a.Yields():
		return s, api.Errorf(api.Conflict, "legion %s cannot move: %s", name, a.Blocked())
	case to == "" && view.NeedsExternalSuccessor() && l.IsLord():
		err = l.StepDownTemporarily(ctx)
	case to == "":
		s, err = operator.handOver(ctx, "")
	case id == "":
		return s, api.Errorf(api.NotFound, "node %s is not a live member of the cluster", to)
	default:
		s, err = a.handOverTo(ctx, operator, id)
	}
	return s, a.explainStepDown(err, name, to, id)
}

// handOverTo is like Operator.handOver, but id may be barred. The legion then need not have a lord.
func (a Admin) handOverTo(ctx context.Context, o Operator, id string) (lord.State, error) {
	waive := func(d time.Duration) (bool, error) {
		return waiveBarMethod.Call(ctx, a.Host, id, waiveBarRequest{Legion: o.Legion, For: d})
	}

	// After another error the node runs an earlier version, or cannot be reached. The step-down then fails if it is barred.
	barred, err := waive(a.handoverTimeout(o.Legion))
	if reply, ok := errors.AsType[*api.Error](err); ok && reply.Kind == api.Conflict {
		return lord.State{}, err
	}
	if !barred {
		return o.handOver(ctx, id)
	}

	s, err := o.handOverAfterWaiver(ctx, id)
	if err != nil && ctx.Err() == nil { // an interrupted handover may continue
		_, _ = waive(0) // after an error, the waiver expires
	}
	return s, err
}

// handOver is like StepDown, and also returns the lease of the new lord. That is zero if the lord is an external member.
func (o Operator) handOver(ctx context.Context, to string) (lord.State, error) {
	from := o.State(o.Legion)
	if err := o.StepDown(ctx, to); err != nil {
		return lord.State{}, err
	}

	s := o.State(o.Legion)
	switch external, _ := o.externalLord(); {
	case external != "" && to == "":
		return lord.State{}, nil
	case s.Holder == to, to == "" && s.Holder != from.Holder:
		return s, nil
	}
	return lord.State{}, &OtherLordError{Lord: s.Holder} // the new lord has already failed
}

// handOverAfterWaiver repeats handOver until the waiver has taken effect. Without a lord, the members elect one. A lord
// rejects the choice until it has received the announcement of the waiver.
func (o Operator) handOverAfterWaiver(ctx context.Context, to string) (lord.State, error) {
	start := time.Now()
	for {
		s, err := o.handOver(ctx, to)
		current := o.State(o.Legion)
		mayElect := errors.Is(err, ErrNoLord) && !current.Maintenance.Stopped && !current.Blocked()
		mayAccept := errors.Is(err, ErrNoSuccessor) && time.Since(start) < waiverLag
		if (!mayElect && !mayAccept) || !clock.Sleep(ctx, reconcileInterval) {
			return s, err
		}
	}
}

// serveWaiveBar is the handler of waiveBarMethod.
func (a Admin) serveWaiveBar(_ context.Context, _ string, req waiveBarRequest) (bool, error) {
	l := a.member(req.Legion)
	if l == nil {
		return false, nil
	}

	v := l.View()
	self, _ := v.Member(v.Self)
	self.Barred = false
	if v.hasBar && req.For > 0 && !(exclusions{}).eligible(self) {
		return true, refusal(req.Legion, self.Name, refusalReason(self))
	}

	l.waiveBar(req.For)
	return v.hasBar, nil
}

// explainStepDown returns the result of a step-down as an error of the API. to is the chosen node as the operator named it,
// and id is its ID.
func (a Admin) explainStepDown(err error, name, to, id string) error {
	switch other, moved := errors.AsType[*OtherLordError](err); {
	case moved:
		return api.Errorf(api.Conflict, "the lord of %s stepped down, but %s did not take over; %s is lord now",
			name, cmp.Or(to, "another member"), a.Host.Name(other.Lord))
	case errors.Is(err, ErrBlocked), errors.Is(err, ErrNoLord) && a.State(name).Blocked():
		return api.Errorf(api.Conflict, "legion %s has no lord: on %s, %v", name, a.Host.Name(a.State(name).Holder), ErrBlocked)
	case errors.Is(err, ErrNoLord), errors.Is(err, ErrNotLord):
		return api.Errorf(api.Conflict, "legion %s has no lord, or its lord is already changing", name)
	case errors.Is(err, ErrNoSuccessor) && to != "":
		reason := genericRefusal
		if l := a.member(name); l != nil {
			m, _ := l.View().Member(id)
			reason = refusalReason(m)
		}
		return refusal(name, to, reason)
	case errors.Is(err, ErrNoSuccessor):
		return api.Errorf(api.Conflict, "no other member can become lord of %s; run `cohort legion` to list the members", name)
	}
	return host.QuorumError(err)
}

func refusal(legion, node, reason string) error {
	return api.Errorf(api.Conflict, "%s cannot become lord of %s: %s; run `cohort legion` to list the members", node, legion, reason)
}

const genericRefusal = "it is not an eligible and healthy member"

// refusalReason returns why a step-down to m was refused. m is zero if the node is not a member.
func refusalReason(m Member) string {
	switch {
	case m.ID == "":
		return "it is not a member"
	case m.Arbiter():
		return "it is an arbiter"
	case m.Draining:
		return "it is drained"
	case m.Unfit():
		return m.Health.Reason
	case m.Health.CheckFailing:
		return "its legion-check is failing"
	case m.HeldDown:
		return "it is held down"
	case m.Suspended:
		return "its lord hook failed recently"
	}
	return genericRefusal
}

package legion

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
)

var (
	// ErrNoLord is returned by StepDown when the legion has no lord, or its lord is already changing.
	ErrNoLord = errors.New("legion: no lord")
	// ErrNoSuccessor is returned by StepDown when the chosen member, or every other member, is ineligible or unhealthy.
	ErrNoSuccessor = errors.New("legion: no eligible and healthy successor")
)

// OtherLordError is returned by StepDown when the lord gave up the lease, but the intended successor did not take it.
// The result of any earlier step-down no longer holds.
type OtherLordError struct {
	Lord string // ID of the node that holds the lease now, or the name of an external lord
}

func (e *OtherLordError) Error() string {
	return "legion: the successor did not take over; " + e.Lord + " is lord"
}

// Operator performs an operator's commands on one legion. It uses only the control group, so it also works on a node
// that is not a member of the legion.
type Operator struct {
	Legion  string
	Control ControlGroup
	State   func(legion string) lord.State
	// Member is this node's member of the legion, or nil. With it, StepDown notices that an external member took over.
	Member *Legion
}

// StepDown moves the lease to the node with the ID to, or to the best other member if to is "", and waits until that
// node holds it. The new lord is not preempted until it fails, or until the next StepDown or Clear.
//
// If ctx is done first, StepDown returns the wrapped context error and the handover may continue.
func (o Operator) StepDown(ctx context.Context, to string) error {
	from := o.State(o.Legion)
	target := to
	if to == "" {
		target = lord.AnyMember
	}
	if err := o.commit(ctx, lord.Prefer(o.Legion, from.Epoch, target)); err != nil {
		return err
	}

	// The local replica may apply the command late, or apply it together with the lord's withdrawal of it.
	lagging, cancel := context.WithTimeout(ctx, replicaLag)
	defer cancel()
	for lag := lagging.Done(); ; {
		applied := o.Control.Applied()
		s := o.State(o.Legion)
		external, changed := o.externalLord()
		switch {
		case external != "" && s.Phase == lord.Vacant && to == "":
			return nil
		case external != "" && s.Phase == lord.Vacant:
			return &OtherLordError{Lord: external}
		case s.Blocked():
			return ErrBlocked
		case s.Phase != lord.Held:
		case s.Holder == to, to == "" && s.Holder != from.Holder:
			return nil
		case s.Epoch != from.Epoch:
			return &OtherLordError{Lord: s.Holder}
		case lag == nil && (s.Preferred() == "" || s.Preferred() == s.Holder):
			return ErrNoSuccessor
		}

		select {
		case <-applied:
		case <-changed:
		case <-lag:
			lag = nil
		case <-ctx.Done():
		}

		if err := ctx.Err(); err != nil {
			return fmt.Errorf("legion %s: step down: %w", o.Legion, err)
		}
	}
}

// externalLord returns the name of the external member that is lord, if any, and a channel that is closed when that may
// have changed.
func (o Operator) externalLord() (name string, changed <-chan struct{}) {
	if o.Member == nil {
		return "", nil
	}
	changed = o.Member.Changed()
	m, _ := o.Member.View().ExternalLord()
	return m.Name, changed
}

// replicaLag is how long StepDown allows the local replica to apply a committed command.
const replicaLag = 2 * time.Second

// Clear deletes the legion's hold-downs, its suspensions and the result of its last step-down, so that valor decides again.
func (o Operator) Clear(ctx context.Context) error {
	return o.commit(ctx, lord.ClearStanding(o.Legion, ""))
}

// commit has its own timeout, because ctx may allow minutes for the daemons to stop.
func (o Operator) commit(ctx context.Context, cmd []byte) error {
	ctx, cancel := context.WithTimeout(ctx, api.DefaultTimeout)
	defer cancel()
	res, err := o.Control.Do(ctx, cmd, "")
	switch {
	case err != nil:
		return fmt.Errorf("legion %s: %w", o.Legion, err)
	case res.Code == op.Refused:
		return ErrNoLord
	case res.Code != op.OK:
		return fmt.Errorf("legion %s: the control group rejected the command: %v", o.Legion, res.Code)
	}
	return nil
}

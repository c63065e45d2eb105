package events

import (
	"fmt"
	"slices"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/history"
)

func toAPI(e history.Event) api.Event {
	out := api.Event{
		Seq:      e.Seq,
		Time:     e.Time,
		Kind:     string(e.Kind),
		Message:  describe(e),
		Node:     e.Node,
		Legion:   e.Legion,
		Daemon:   e.Daemon,
		Epoch:    e.Epoch,
		OldLord:  e.OldLord,
		OldEpoch: e.OldEpoch,
		Cause:    string(e.Cause),
		Gap:      e.Gap,
		Count:    e.Count,
		Detail:   e.Detail,
		Lock:     e.Lock,
		Job:      e.Job,
	}

	if e.Kind == history.LordChanged {
		out.NewLord = e.Node
	}
	return out
}

// withHolderView adds to an expiry what the old lord saw. That is a separate event, which may be committed before the
// expiry, long after it, or never.
func withHolderView(e history.Event, all []history.Event) history.Event {
	if e.Cause != history.LeaseExpired {
		return e
	}
	i := slices.IndexFunc(all, func(o history.Event) bool {
		return o.Kind == history.RenewalFailed && o.Legion == e.Legion && o.Epoch == e.OldEpoch
	})
	if i < 0 {
		return e
	}

	if e.Detail != "" {
		e.Detail += "; "
	}
	e.Detail += e.OldLord + ": " + all[i].Detail
	return e
}

// describe returns one line of text for an operator.
func describe(e history.Event) string {
	text := e.Node
	switch e.Kind {
	case history.LordChanged:
		text = fmt.Sprintf("%s: %s, epoch %d, cause %s", e.Legion, e.Node, e.Epoch, e.Cause)
		if e.OldLord != "" {
			text = fmt.Sprintf("%s: %s -> %s, epoch %d, cause %s", e.Legion, e.OldLord, e.Node, e.Epoch, e.Cause)
		}
		if e.Gap > 0 {
			text += fmt.Sprintf(", gap %v", e.Gap)
		}
	case history.NoLord:
		text = fmt.Sprintf("%s: %s has no successor, cause %s", e.Legion, e.OldLord, e.Cause)
		if e.Cause == history.Outvoted {
			text = fmt.Sprintf("%s: %s has no successor in this cluster, cause %s", e.Legion, e.OldLord, e.Cause)
		}
	case history.ExternalLord:
		text = e.Legion + ": " + e.Node
	case history.LegionStopped, history.LegionStarted, history.LegionPaused, history.LegionResumed:
		text = e.Legion + ", requested on " + e.Node
	case history.RenewalFailed:
		text = fmt.Sprintf("%s on %s, epoch %d", e.Legion, e.Node, e.Epoch)
	case history.LockAcquired, history.LockLost:
		text = fmt.Sprintf("%s on %s, epoch %d", e.Lock, e.Node, e.Epoch)
	}

	if name := e.Daemon + e.Job; name != "" {
		text = name + " on " + e.Node
	}
	if e.Count > 1 {
		text += fmt.Sprintf(", %d times", e.Count)
	}
	if e.Detail != "" {
		text += " (" + e.Detail + ")"
	}
	return text
}

package legion

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
)

func TestLordChangeDuringReloadIsReportedOnce(t *testing.T) {
	c := changeReporter{known: &KnownLord{"a", 5}, target: &lord.State{Epoch: 9, Phase: lord.Held}}
	for _, step := range []struct {
		lord KnownLord
		want bool
	}{{KnownLord{"c", 2}, false}, {KnownLord{"a", 5}, false}, {KnownLord{"b", 9}, true}, {KnownLord{"b", 9}, false}} {
		if changed, first := c.observe(lord.State{Epoch: step.lord.Epoch, Phase: lord.Held}, step.lord); changed != step.want || first {
			t.Errorf("observe(%v) = %t, %t, want %t, false", step.lord, changed, first, step.want)
		}
	}
}

// The control group of this test has no event history, so a release cannot depend on a commit of it.
func TestReleaseCarriesItsCause(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w, _, b, c := newThreeNodes(t)
		w.wantLord(c, 3*time.Second)
		s := c.state("blue")
		c.stop()
		w.wantLord(b, time.Second)
		want := lord.WithCause(lord.Release("blue", s.Epoch, s.Incarnation, lord.Planned), string(history.Shutdown))
		if !slices.ContainsFunc(w.group.log(), func(cmd []byte) bool { return bytes.Equal(cmd, want) }) {
			t.Error("the log has no release with the cause shutdown")
		}
	})
}

func TestLossCountsSurviveReloadUnchanged(t *testing.T) {
	up, down := []Member{{ID: "b", Alive: true, Fresh: true}}, []Member{{ID: "b"}}
	c := lossCounter{members: map[string]*lossRecord{}}
	for i, members := range [][]Member{up, down, up} {
		c.observe(readingAt(time.Duration(i)*time.Second), members, "a", exclusions{}, true)
	}
	next := lossCounter{members: map[string]*lossRecord{}}
	next.resume(readingAt(3*time.Second), c.export())
	next.observe(readingAt(3*time.Second), down, "a", exclusions{}, false) // not rediscovered yet
	next.observe(readingAt(4*time.Second), up, "a", exclusions{}, true)
	if got := next.count("b"); got != 1 {
		t.Errorf("count = %d after the reload, want 1", got)
	}
}

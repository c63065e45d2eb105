package linger

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
)

const stopTime = time.Minute

// scene is a cluster of three voters as n1 sees it. n3 is stopping, and holds a lease.
type scene struct {
	members  []host.Member
	grant    lord.State
	stopping bool
	err      error // of n3's status
}

func TestWaitForStoppingHolderEnds(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*scene) // before each second after the first
		want   time.Duration
	}{
		"at its stop time": {func(s *scene) { s.grant.RenewIndex++ }, stopTime},
		"not because it is slow to respond": {func(s *scene) {
			s.grant.RenewIndex++
			s.err = host.ErrNoResponse
		}, stopTime},
		"when it no longer renews": {func(*scene) {}, lord.Defaults().Lease},
		"when it is down":          {func(s *scene) { s.members[2].Alive = false }, time.Second},
		"when its lease has moved": {func(s *scene) { s.grant.Holder = "n2" }, time.Second},
		"when it has started again": {func(s *scene) {
			s.members[2].Incarnation++
			s.stopping = false
		}, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			s := scene{grant: lord.State{Holder: "n3", Epoch: 1, Timing: lord.Defaults()}, stopping: true}
			for _, id := range []string{"n1", "n2", "n3"} {
				s.members = append(s.members, host.Member{ID: id, Self: id == "n1", Alive: true, Control: host.Voter})
			}

			began := time.Now()
			v := newView(began)
			now := began
			for s.poll(v, now) && now.Sub(began) < 2*stopTime {
				now = now.Add(time.Second)
				tt.change(&s)
			}
			if got := now.Sub(began); got != tt.want {
				t.Errorf("the wait took %v, want %v", got, tt.want)
			}
		})
	}
}

// poll updates v, and reports whether it has a holder to wait for.
func (s *scene) poll(v *view, now time.Time) bool {
	v.observe(now, s.members, []lord.State{s.grant})
	var replies []host.Reply[api.Status]
	for _, m := range v.peersToAsk() {
		r := host.Reply[api.Status]{From: m}
		if m.ID == "n3" {
			r.Value = api.Status{StopRequested: s.stopping, LongestStop: stopTime}
			r.Err = s.err
		}
		replies = append(replies, r)
	}

	v.record(now, replies)
	return len(v.stoppingHolders(now)) > 0
}

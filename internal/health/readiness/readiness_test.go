package readiness

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/cachefsm"
)

type fakeGroup struct{ signals cachefsm.Signals }

func (g fakeGroup) Signals() cachefsm.Signals    { return g.signals }
func (g fakeGroup) Disk() cachefsm.DiskSignals   { return g.signals.Disk }
func (g fakeGroup) WithoutLeader() time.Duration { return 0 }

// leaderSignals returns the signals of a leader whose voting followers n2, n3, ... are stalled for the given seconds.
func leaderSignals(stalled ...time.Duration) cachefsm.Signals {
	s := cachefsm.Signals{Term: 7, Leading: true, Voters: []string{"n1"}}
	for i, d := range stalled {
		id := fmt.Sprint("n", i+2)
		s.Voters = append(s.Voters, id)
		s.Followers = append(s.Followers, cachefsm.FollowerSignals{ID: id, Voter: true, Stalled: d * time.Second})
	}
	return s
}

func TestFollowerIsFaultyOnlyWhileMajorityReplicates(t *testing.T) {
	withClient := leaderSignals(9, 9)
	withClient.Followers = append(withClient.Followers, cachefsm.FollowerSignals{ID: "client"})
	for name, c := range map[string]struct {
		signals cachefsm.Signals
		want    []string
	}{
		"healthy":                      {leaderSignals(0, 0), nil},
		"briefly stalled":              {leaderSignals(4, 0), nil},
		"one of three":                 {leaderSignals(6, 0), []string{"n2"}},
		"two of three":                 {leaderSignals(6, 6), nil},
		"the second stalled later":     {leaderSignals(6, 3), nil},
		"one of two":                   {leaderSignals(6), nil},
		"two of five":                  {leaderSignals(6, 0, 0, 9), []string{"n2", "n5"}},
		"a client is not in the count": {withClient, nil},
	} {
		if got := faultyFollowers(c.signals); !slices.Equal(got, c.want) {
			t.Errorf("%s: faulty followers = %v, want %v", name, got, c.want)
		}
	}
}

const goldenNotice = `{"version":1,"to":"n2","group":"cache","term":7,"seq":1}`

func TestLeaderSendsNoticeInWireFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent []string
		m := New("n1", func(to string, payload []byte) error {
			sent = append(sent, to+" "+string(payload))
			return nil
		}, slog.New(slog.DiscardHandler))

		m.Add("cache", fakeGroup{leaderSignals(6, 0)})
		ctx, cancel := context.WithTimeout(t.Context(), noticeInterval*3/2)
		defer cancel()
		if err := m.Run(ctx, func() {}); err != nil || !slices.Equal(sent, []string{"n2 " + goldenNotice}) {
			t.Errorf("Run = %v and sent %q, want %s", err, sent, goldenNotice)
		}
	})
}

func TestNoticeExpiresAndCannotBeReplayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := New("n2", nil, nil)
		m.Add("cache", fakeGroup{cachefsm.Signals{Term: 7}})
		for _, c := range []struct {
			payload string
			faulty  bool
		}{
			{`{"version":1,"to":"n2","group":"cache","term":6,"seq":9}`, false},
			{`{"version":1,"to":"n3","group":"cache","term":7,"seq":1}`, false},
			{`{"version":2,"to":"n2","group":"cache","term":7,"seq":1}`, false},
			{`{"version":1,"to":"n2","group":"other","term":7,"seq":1}`, false},
			{`{`, false},
			{goldenNotice, true},
			{goldenNotice, false},
			{`{"version":1,"to":"n2","group":"cache","term":7,"seq":2}`, true},
			{`{"version":1,"to":"n2","group":"cache","term":8,"seq":1}`, true},
		} {
			m.Receive([]byte(c.payload))
			if got := m.Fault(); (got != "") != c.faulty {
				t.Errorf("fault after %s = %q, want a fault: %t", c.payload, got, c.faulty)
			}
			time.Sleep(noticeLifetime)
		}
	})
}

func FuzzReceive(f *testing.F) {
	f.Add([]byte(goldenNotice))
	f.Fuzz(func(t *testing.T, payload []byte) {
		m := New("n2", nil, nil)
		m.Add("cache", fakeGroup{cachefsm.Signals{Term: 7}})
		m.Receive(payload)
		if last := m.replicas[0].last; m.Fault() != "" && (last.To != "n2" || last.Term < 7) {
			t.Errorf("accepted %+v", last)
		}
	})
}

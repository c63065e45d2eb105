package monitor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/gateway"
)

func TestChangeDetectorReportsTransitions(t *testing.T) {
	led, leaderless := Snapshot{HasLeader: map[string]bool{"control": true}}, Snapshot{HasLeader: map[string]bool{"control": false}}
	among := func(names ...string) Snapshot {
		s := Snapshot{Nodes: map[string]string{}}
		for _, name := range names {
			s.Nodes["id-"+name] = name
		}
		return s
	}
	blue := func(gained, lost uint64, quorate bool, members ...string) Snapshot {
		s := LegionSnapshot{Gained: gained, Lost: lost, Epoch: gained, Quorate: quorate, Members: map[string]string{}}
		for _, name := range members {
			s.Members[name] = name
		}
		return Snapshot{Legions: map[string]LegionSnapshot{"blue": s}}
	}
	daemon := func(restarts int, state daemons.State) Snapshot {
		return Snapshot{Daemons: []daemons.Status{{Name: "app", State: state, Restarts: restarts, LastExit: "exit status 1", LastLines: []string{"a", "b", "c", "d"}}}}
	}
	queue := func(waiting int) Snapshot {
		return Snapshot{FullQueues: map[string]gateway.AcceptQueue{":80": {Waiting: waiting, Max: 100}}}
	}
	times := func(n int, s Snapshot) []Snapshot { return slices.Repeat([]Snapshot{s}, n) }
	for name, tt := range map[string]struct {
		polls   []Snapshot
		resumed bool
		want    string // space-separated "poll kind/hook" entries
	}{
		"nothing happens":           {polls: times(5, led)},
		"cluster still forming":     {polls: times(50, leaderless)},
		"an election":               {polls: slices.Concat(times(2, led), times(9, leaderless), times(2, led), times(9, leaderless))},
		"a quorum is lost":          {polls: slices.Concat(times(2, led), times(50, leaderless)), want: "11 quorum-lost"},
		"quorum lost twice":         {polls: slices.Concat(times(1, led), times(20, leaderless), times(1, led), times(20, leaderless)), want: "10 quorum-lost 31 quorum-lost"},
		"nodes come and go":         {polls: []Snapshot{among(), among("b", "a"), among("b"), among("b", "c")}, want: "1 node-joined 1 node-joined 2 node-left 3 node-joined"},
		"a lord":                    {polls: []Snapshot{blue(0, 0, false), blue(0, 0, true), blue(1, 0, true), blue(1, 0, false), blue(1, 1, true)}, want: "1 /join 2 lord/lord 4 unlord/unlord"},
		"a short lordship":          {polls: []Snapshot{blue(0, 0, false), blue(1, 1, false)}, want: "1 lord/lord 1 unlord/unlord"},
		"lord again":                {polls: []Snapshot{blue(1, 0, false), blue(2, 1, false)}, want: "0 lord/lord 1 unlord/unlord 1 lord/lord"},
		"members":                   {polls: []Snapshot{blue(0, 0, false, "a"), blue(0, 0, false, "b")}, want: "0 /node-joined 1 /node-joined 1 /node-left"},
		"a crash":                   {polls: []Snapshot{daemon(0, daemons.Running), daemon(0, daemons.Backoff), daemon(1, daemons.Running), daemon(1, daemons.Running)}, want: "1 daemon-crash"},
		"a crash between two polls": {polls: []Snapshot{daemon(0, daemons.Running), daemon(1, daemons.Running)}, want: "1 daemon-crash"},
		"a daemon that is stopped":  {polls: []Snapshot{daemon(1, daemons.Running), daemon(1, daemons.Stopping), daemon(1, daemons.Stopped)}, want: "0 daemon-crash"},
		"crashes before an upgrade": {polls: []Snapshot{daemon(7, daemons.Running), daemon(7, daemons.Running), daemon(8, daemons.Running)}, resumed: true, want: "2 daemon-crash"},
		"after an upgrade":          {polls: slices.Concat(times(1, among()), times(9, among("a")), times(1, among("a", "b"))), resumed: true, want: "10 node-joined"},
		"members after an upgrade":  {polls: times(12, blue(0, 0, true, "a")), resumed: true},
		"upstream down":             {polls: []Snapshot{{}, {DownUpstreams: map[string]bool{"a": true}}, {DownUpstreams: map[string]bool{"a": true, "b": true}}, {}}, want: "1 upstream-down 2 upstream-down"},
		"listen queue full":         {polls: []Snapshot{{}, queue(100), queue(101), {}, queue(100)}, want: "1 backlog 4 backlog"},
		"a crash loop": {
			polls: []Snapshot{daemon(0, daemons.Running), daemon(2, daemons.Running), daemon(4, daemons.Backoff), daemon(5, daemons.Backoff), daemon(9, daemons.Running)},
			want:  "1 daemon-crash 2 daemon-crashloop",
		},
		"a crash loop that ended": {
			polls: slices.Concat(times(1, daemon(9, daemons.Running)), times(60, daemon(9, daemons.Running)), times(1, daemon(10, daemons.Running))),
			want:  "0 daemon-crashloop 61 daemon-crash",
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := &changeDetector{resumed: tt.resumed}
			var got []string
			for i, s := range tt.polls {
				for _, c := range l.changes(s) {
					what := c.event.Kind
					if c.hook != "" {
						what += "/" + c.hook
					}
					got = append(got, fmt.Sprint(i, " ", what))
					if c.event.Kind != "" && (c.event.Text == "" || !slices.Contains(alarm.Kinds(), c.event.Kind)) {
						t.Errorf("event has no text or an unknown kind: %+v", c.event)
					}
					if c.event.Tags != nil && c.event.Tags["output_3"] != "d" {
						t.Errorf("%v lack the last line of the daemon", c.event.Tags)
					}
				}
			}
			if s := strings.Join(got, " "); s != tt.want {
				t.Errorf("changes %s, want %s", cmp.Or(s, "none"), cmp.Or(tt.want, "none"))
			}
		})
	}
}

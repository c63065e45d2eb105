package monitor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/telemetry/alarm"
)

func TestChangeDetectorReportsTransitions(t *testing.T) {
	blue := func(gained, lost uint64, quorate bool, members ...string) Snapshot {
		s := LegionSnapshot{Gained: gained, Lost: lost, Epoch: gained, Quorate: quorate, Members: map[string]string{}}
		for _, name := range members {
			s.Members[name] = name
		}
		return Snapshot{Legions: map[string]LegionSnapshot{"blue": s}}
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
		"nothing happens":          {polls: times(5, Snapshot{})},
		"a lord":                   {polls: []Snapshot{blue(0, 0, false), blue(0, 0, true), blue(1, 0, true), blue(1, 0, false), blue(1, 1, true)}, want: "1 /join 2 lord/lord 4 unlord/unlord"},
		"a short lordship":         {polls: []Snapshot{blue(0, 0, false), blue(1, 1, false)}, want: "1 lord/lord 1 unlord/unlord"},
		"lord again":               {polls: []Snapshot{blue(1, 0, false), blue(2, 1, false)}, want: "0 lord/lord 1 unlord/unlord 1 lord/lord"},
		"members":                  {polls: []Snapshot{blue(0, 0, false, "a"), blue(0, 0, false, "b")}, want: "0 /node-joined 1 /node-joined 1 /node-left"},
		"members after an upgrade": {polls: times(12, blue(0, 0, true, "a")), resumed: true},
		"upstream down":            {polls: []Snapshot{{}, {DownUpstreams: map[string]bool{"a": true}}, {DownUpstreams: map[string]bool{"a": true, "b": true}}, {}}, want: "1 upstream-down 2 upstream-down"},
		"listen queue full":        {polls: []Snapshot{{}, queue(100), queue(101), {}, queue(100)}, want: "1 backlog 4 backlog"},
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
				}
			}

			if s := strings.Join(got, " "); s != tt.want {
				t.Errorf("changes %s, want %s", cmp.Or(s, "none"), cmp.Or(tt.want, "none"))
			}
		})
	}
}

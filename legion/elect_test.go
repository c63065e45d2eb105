package legion

import (
	"fmt"
	"testing"
)

func TestElectPicksBestEligibleMember(t *testing.T) {
	m := func(id string, valor int64, change ...func(*Member)) Member {
		x := Member{ID: id, Incarnation: 1, Valor: valor, Vote: "c", Alive: true, Fresh: true}
		for _, f := range change {
			f(&x)
		}
		return x
	}

	vote := func(v string) func(*Member) { return func(m *Member) { m.Vote = v } }
	drain := func(m *Member) { m.Draining = true }
	step := func(m *Member) { m.SteppedDown = true }
	stale := func(m *Member) { m.Fresh = false }
	gone := func(m *Member) { m.Alive = false }
	suspended := func(m *Member) { m.Suspended = true }

	for name, tt := range map[string]struct {
		members []Member
		bars    exclusions
		best    string
		votes   int
	}{
		"no members":                       {nil, exclusions{}, "", 0},
		"greatest valor":                   {[]Member{m("a", 10), m("b", 20), m("c", 30)}, exclusions{}, "c", 3},
		"equal valor: greater hash":        {[]Member{m("a", 30), m("c", 30), m("b", 30)}, exclusions{}, "c", 3},
		"arbiter votes but is not elected": {[]Member{m("b", 5, vote("b")), m("z", 0, vote("b"))}, exclusions{}, "b", 2},
		"only arbiters":                    {[]Member{m("a", 0), m("b", 0)}, exclusions{}, "", 0},
		"dissenting vote is not counted":   {[]Member{m("a", 10), m("b", 20, vote("b")), m("c", 30)}, exclusions{}, "c", 2},
		"own vote always counts":           {[]Member{m("a", 10, vote("x")), m("c", 30)}, exclusions{}, "c", 2},
		"draining is not eligible":         {[]Member{m("b", 20, vote("b")), m("c", 30, drain, vote("b"))}, exclusions{}, "b", 2},
		"suspended is not eligible":        {[]Member{m("b", 20), m("c", 30, suspended)}, exclusions{}, "b", 0},
		"suspended in replicated state":    {[]Member{m("b", 20), m("c", 30)}, exclusions{suspended: map[string]bool{"c": true}}, "b", 0},
		"R26 dead incarnation":             {[]Member{m("b", 20), m("c", 30)}, exclusions{dead: map[string]uint64{"c": 1}}, "b", 0},
		"R26 other incarnation is dead":    {[]Member{m("b", 20), m("c", 30)}, exclusions{dead: map[string]uint64{"c": 7}}, "c", 2},
		"R26 missed offer":                 {[]Member{m("b", 20), m("c", 30)}, exclusions{missed: map[string]bool{"c": true}}, "b", 0},
		"stale member is ignored":          {[]Member{m("a", 1), m("b", 2), m("c", 3, stale)}, exclusions{}, "b", 1},
		"unreachable member is ignored":    {[]Member{m("a", 1), m("b", 2), m("c", 3, gone)}, exclusions{}, "b", 1},
		"stepped down comes last":          {[]Member{m("a", 10), m("b", 20), m("c", 30, step)}, exclusions{}, "b", 1},
		"stepped down, only candidate":     {[]Member{m("z", 0), m("c", 30, step)}, exclusions{}, "c", 2},
		"all stepped down: greatest first": {[]Member{m("b", 20, step), m("c", 30, step)}, exclusions{}, "c", 2},
	} {
		t.Run(name, func(t *testing.T) {
			self := "a"
			if _, ok := findMember(tt.members, "a"); !ok {
				self = ""
			}
			best, votes := elect("blue", tt.members, self, tt.bars)
			if best != tt.best || votes != tt.votes {
				t.Errorf("elect = %q with %d votes, want %q with %d", best, votes, tt.best, tt.votes)
			}
		})
	}
}

// The expected winners are fixed, because nodes of different versions must break a tie alike.
func TestTieBreakDependsOnLegionAndNode(t *testing.T) {
	var members []Member
	for i := range 3 {
		members = append(members, liveMember(fmt.Sprintf("00000000-0000-4000-8000-%012d", i+1), 100))
	}
	got := ""
	for i := range 20 {
		best, _ := elect(fmt.Sprint("l", i), members, "", exclusions{})
		got += best[len(best)-1:]
	}
	if want := "32211132132122333121"; got != want {
		t.Errorf("winners of 20 legions = %s, want %s", got, want)
	}
}

package moves

import (
	"slices"
	"testing"
)

func TestConflictsDistinguishMovesFromOtherLayouts(t *testing.T) {
	type legions = map[string]legionReport
	var (
		job     = []string{"job"}
		idle    = legionReport{Candidate: true, Cleared: true}
		waits   = legionReport{Candidate: true, Singletons: job}
		runs    = legionReport{Candidate: true, Singletons: job, Cleared: true}
		knowsMe = legionReport{Candidate: true, Singletons: job, Cleared: true, KnowsCaller: true}
		left    = legionReport{Candidate: true, Singletons: job, Cleared: true, Left: true}
		arbiter = legionReport{Singletons: job}
	)

	// n2 decides for legion b.
	for name, tt := range map[string]struct {
		n1, n2, n3 legions
		want       []string
	}{
		"move":                {legions{"a": runs, "b": idle}, legions{"a": idle, "b": waits}, legions{"a": runs, "b": idle}, []string{"n1", "n3"}},
		"a is removed":        {legions{"a": runs, "b": idle}, legions{"b": waits}, nil, []string{"n1"}},
		"b is new":            {legions{"a": runs}, legions{"a": idle, "b": waits}, nil, []string{"n1"}},
		"a is renamed":        {legions{"a": knowsMe}, legions{"b": waits}, nil, []string{"n1"}},
		"simultaneous starts": {legions{"a": waits}, legions{"a": idle, "b": waits}, legions{"a": waits}, []string{"n1"}},

		"both legions on every node": {legions{"a": runs, "b": runs}, legions{"a": waits, "b": waits}, nil, nil},
		"b gets a second copy":       {legions{"a": runs, "b": idle}, legions{"a": waits, "b": waits}, nil, nil},
		"a loses its second copy":    {legions{"a": runs, "b": waits}, legions{"a": idle, "b": waits}, nil, nil},
		"one legion for each site":   {legions{"a": runs, "b": {}}, legions{"a": {}, "b": waits}, nil, nil},
		"a node changes its site":    {legions{"a": knowsMe}, legions{"b": waits}, legions{"b": runs}, nil},
		"outdated witness":           {legions{"a": arbiter, "b": {}}, legions{"a": idle, "b": waits}, nil, nil},
		"the peer has left a":        {legions{"a": left, "b": idle}, legions{"a": idle, "b": waits}, nil, nil},
	} {
		peers := map[instance]report{{id: "n1"}: {Legions: tt.n1}, {id: "n3"}: {Legions: tt.n3}}
		var got []string
		for _, c := range conflicts("n2", report{Legions: tt.n2}, peers, "b") {
			got = append(got, c.node.id)
		}

		slices.Sort(got)
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: conflicts with %v, want %v", name, got, tt.want)
		}
	}
}
